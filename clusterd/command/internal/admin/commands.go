// Package admin has the commands for operators of a cluster: its servers and nodes, images,
// access, keys and snapshots.
package admin

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/fleet"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/helper"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
)

// commands creates the commands of this package, which share the environment.
type commands struct{ *cli.Env }

// Commands returns the commands of this package.
func Commands(env *cli.Env) []*cobra.Command {
	c := commands{env}

	return slices.Concat(
		cli.InGroup(cli.GroupChange,
			c.newNodeCommand(),
			c.newVolumeCommand(),
			c.newRebalanceCommand(),
			c.newImageCommand(),
			c.newKeysCommand(),
			c.newIdentityCommand(),
			c.newRoleCommand(),
			c.newTokenCommand(),
		),
		cli.InGroup(cli.GroupOperate,
			newServerCommand(env),
			fleet.NewUpgradeCommand(env),
			c.newSnapshotCommand(),
			c.newActivateCommand(),
			c.newRecoverCommand(),
			helper.NewCommand(maintenance.Server, provision.ServerDataDir),
		),
	)
}
