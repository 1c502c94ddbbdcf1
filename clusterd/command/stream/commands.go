// Package stream has the commands that exchange data with the containers of a pod: logs,
// exec, cp and port-forward.
package stream

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/console"
)

// commands creates the commands of this package, which share the environment.
type commands struct{ *cli.Env }

// Commands returns the commands of this package. undoApp is for the console; its package imports this one.
func Commands(env *cli.Env, undoApp console.UndoApp) []*cobra.Command {
	c := commands{env}

	return slices.Concat(
		cli.InGroup(cli.GroupInspect, c.newLogsCommand(), c.newUICommand(undoApp)),
		cli.InGroup(cli.GroupChange, c.newExecCommand(), c.newCopyCommand(), c.newPortForwardCommand()),
	)
}
