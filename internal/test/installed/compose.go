//go:build linux

package installed

import (
	"errors"
	"os"
	"os/exec"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func findCompose() string { return testkit.Path(".cache/compose/usr/bin/docker-compose") }

// Compose is the testkit.Requirement of Docker.ComposeCommand.
func Compose() error {
	if _, err := os.Stat(findCompose()); err != nil {
		return errors.New("needs Debian's Docker Compose: run make .cache/compose")
	}

	return nil
}

// ComposeCommand returns a command of Docker Compose for this daemon.
func (d *Docker) ComposeCommand(args ...string) *exec.Cmd {
	cmd := Command("", findCompose(), args...)
	cmd.Env = append(cmd.Env, "DOCKER_HOST=unix://"+d.Address)

	return cmd
}
