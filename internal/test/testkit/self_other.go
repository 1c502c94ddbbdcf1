//go:build !linux

package testkit

import "os/exec"

// killWithParent does nothing: only Linux can do that.
func killWithParent(*exec.Cmd) {}
