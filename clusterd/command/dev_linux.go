package command

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/dev"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// openMachines returns the cluster with real nodes. That needs root, so it may run the command again with sudo.
func (c *devCommands) openMachines() (machineCluster, error) {
	cfg, err := c.newConfig()
	if err != nil {
		return nil, err
	}

	if os.Geteuid() != 0 {
		return nil, runWithSudo(cfg.Exe, c.name)
	}

	syscall.Umask(0o022) // the users of pods must pass through the run directory

	return dev.Open(cfg)
}

// runWithSudo replaces this process by the same command, run by sudo.
func runWithSudo(exe, name string) error {
	args := os.Args[1:]
	if os.Getenv(client.EnvDevCluster) != "" {
		args = append(args, "--name="+name) // sudo drops the variable
	}

	sudo, err := exec.LookPath("sudo")
	if err != nil {
		return fmt.Errorf(
			"a local cluster with real nodes needs root, and sudo is not installed: run as root: clusterd %s; "+
				"or start one without containers: clusterd dev up --simulated",
			strings.Join(args, " "),
		)
	}

	err = syscall.Exec(sudo, append([]string{"sudo", "--", exe}, args...), os.Environ())

	return fmt.Errorf("run sudo: %w", err)
}
