// Package inspect has the commands that show the state of a cluster and change nothing:
// get, describe, why, events, changes, whoami, top, plan, diff and export.
package inspect

import (
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
)

// commands creates the commands of this package, which share the environment.
type commands struct{ *cli.Env }

// Commands returns the commands of this package.
func Commands(env *cli.Env) []*cobra.Command {
	c := commands{env}

	return cli.InGroup(cli.GroupInspect,
		c.get(), c.describe(), c.why(), c.events(), c.changes(), c.whoami(), c.top(), c.plan(), c.diff(), c.export())
}
