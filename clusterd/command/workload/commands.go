// Package workload has the commands that change apps and run jobs: run, rollout, restart,
// scale, pause, resume, set, secret, job and route.
package workload

import (
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
)

// commands creates the commands of this package, which share the environment.
type commands struct{ *cli.Env }

// formatNamespaceFlag returns " -n NAME" if the user has set the flag, for the commands that hints suggest.
func (c commands) formatNamespaceFlag() string {
	if namespace := c.Cluster.NamespaceFlag(); namespace != "" {
		return " -n " + namespace
	}

	return ""
}

// Commands returns the commands of this package.
func Commands(env *cli.Env) []*cobra.Command {
	c := commands{env}

	return cli.InGroup(cli.GroupChange,
		c.newRunCommand(),
		c.newRolloutCommand(),
		c.newRollbackCommand(),
		c.newRestartCommand(),
		c.newScaleCommand(),
		c.newPauseCommand(),
		c.newResumeCommand(),
		c.newSetCommand(),
		c.newSecretCommand(),
		c.newJobCommand(),
		c.newRouteCommand(),
	)
}
