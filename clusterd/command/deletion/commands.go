// Package deletion has the commands delete, undelete and unprotect, and the checks that an object is
// not in use.
package deletion

import (
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
)

// commands creates the commands of this package, which share the environment.
type commands struct{ *cli.Env }

// Commands returns the commands of this package.
func Commands(env *cli.Env) []*cobra.Command {
	c := commands{env}
	return cli.InGroup(cli.GroupChange, c.newDeleteCommand(), c.newUndeleteCommand(), c.newUnprotectCommand())
}
