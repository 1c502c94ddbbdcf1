//go:build !unix

package cli

import "os/exec"

// ignoreInterrupts does nothing: on Windows, Ctrl+C only reaches programs of the console window.
func ignoreInterrupts(*exec.Cmd) {}
