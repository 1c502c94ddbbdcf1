package restic

import (
	"os/exec"
	"syscall"
)

// killWithParent keeps the restic of a killed daemon from running beside that of the next one.
func killWithParent(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
