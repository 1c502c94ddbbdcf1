// Package inspect has the commands that show the state of a cluster and change nothing:
// status, get, describe, why, events, changes, whoami, top and export.
package inspect

import (
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
)

// commands creates the commands of this package, which share the environment.
type commands struct{ *cli.Env }

// Commands returns the commands of this package.
func Commands(env *cli.Env) []*cobra.Command {
	c := commands{env}

	return cli.InGroup(cli.GroupInspect,
		c.newStatusCommand(),
		c.newGetCommand(),
		c.newDescribeCommand(),
		c.newWhyCommand(),
		c.newEventsCommand(),
		c.newChangesCommand(),
		c.newWhoamiCommand(),
		c.newTopCommand(),
		c.newExportCommand(),
	)
}
