package testkit

import (
	"fmt"
	"os"
	"os/exec"
)

// SelfCommand returns a command that runs the test program again, with one more environment variable
// that tells its TestMain what to do. On Linux the process is killed when the test program ends.
func SelfCommand(variable, value string) (*exec.Cmd, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find the test program: %w", err)
	}

	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), variable+"="+value)
	killWithParent(cmd)

	return cmd, nil
}
