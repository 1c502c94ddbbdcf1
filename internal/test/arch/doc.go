// Package arch contains tests of the architecture: which packages may import which others,
// and that no decision reads messages.
package arch
