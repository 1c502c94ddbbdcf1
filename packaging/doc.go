// Package packaging contains the systemd units, example settings and Debian packages, and the scripts of a release.
package packaging
