// Package release contains the scripts of `make release`, and their tests.
package release
