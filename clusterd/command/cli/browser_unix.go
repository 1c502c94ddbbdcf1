//go:build unix

package cli

import (
	"os/exec"
	"syscall"
)

// ignoreInterrupts starts the command in a new session, which Ctrl+C in the terminal does not reach.
func ignoreInterrupts(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} }
