// Package volume has the commands that back up, restore, move and adopt the data of volumes.
package volume

import (
	"context"
	"fmt"
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// commands creates the commands of this package, which share the environment.
type commands struct{ *cli.Env }

// Commands returns the commands of this package.
func Commands(env *cli.Env) []*cobra.Command {
	return cli.InGroup(cli.GroupChange, commands{env}.newVolumeCommand())
}

func (c commands) newVolumeCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "volume", Short: "Back up, restore and move volumes, and choose their data"}
	cmd.AddCommand(c.newBackupCommand(), c.newBackupsCommand(), c.newRestoreCommand(), c.newTestRestoreCommand())
	cmd.AddCommand(c.newAcceptEmptyCommand(), c.newAdoptCommand(), c.newDeleteOrphanCommand(), c.newKeepCommand())
	cmd.AddCommand(c.newMoveCommand(), c.newRefreshCommand(), c.newDeleteReplacedCommand())

	return cmd
}

func (c commands) newAcceptEmptyCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "accept-empty <volume>",
		Short: "Let a lost volume start empty",
		Long: `Let a lost volume start empty, once. Its pods are replaced. A stateful pod on a dead or
deleted node may still run, so by default it also needs clusterd node confirm-off.

No data is deleted. If the previous data comes back, it is an orphaned volume, which
you can adopt or delete.`,
		Example:           "  clusterd volume accept-empty data-0",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE:              c.RunWithClient(c.acceptEmptyVolume),
	}
}

// callVolume posts an action to the volume that args name, and returns the changed volume.
func (c commands) callVolume(
	ctx context.Context, cl *client.Client, args []string, action string, query url.Values,
) (*api.Volume, error) {
	_, name, err := c.FindObject(ctx, args, api.Volumes)
	if err != nil {
		return nil, err
	}

	path := client.Path(api.Volumes.Info(), c.Cluster.Namespace(), name)

	var v api.Volume
	if err := cl.Call(ctx, http.MethodPost, path+"/"+action, query, nil, &v); err != nil {
		return nil, err
	}

	if v.Status.Hold.State == api.HoldAwaitingBackups && v.Effective.Backup.IsEnabled() {
		fmt.Fprintln(c.Err, "Pods start unless the repository has a newer backup, which clusterd status would name.")
	}

	return &v, nil
}

func (c commands) acceptEmptyVolume(ctx context.Context, cl *client.Client, args []string) error {
	v, err := c.callVolume(ctx, cl, args, "accept-empty", nil)
	if err != nil {
		return err
	}

	fmt.Fprintf(c.Out, "%s starts empty with its next pod\n", v.Ref())

	return nil
}

func (c commands) newAdoptCommand() *cobra.Command {
	var node, id string

	cmd := &cobra.Command{
		Use:   "adopt <volume>",
		Short: "Give a volume its replaced data back, or the orphaned data that has its name",
		Long: `Go back to the data that the last restore or refresh has replaced. The current data is
then kept in its place. The pods are replaced, and a protected volume that has data needs
clusterd unprotect first.

The command also gives a volume orphaned data: data that a node has under its name, and
that the cluster does not know, such as after the restore of a snapshot. clusterd get
volumes lists such data. Declare the volume first. If it has data already, that is kept as
an orphaned volume. For this, you need the right to write volumes in all namespaces.`,
		Example:           "  clusterd volume adopt data-0 --node w1",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			return c.adoptVolume(ctx, cl, args, url.Values{"node": {node}, "id": {id}})
		}),
	}

	cmd.Flags().StringVar(&node, "node", "", "node of the data; required unless the volume is on that node")
	cmd.Flags().StringVar(&id, "id", "", "ID of the data, if several have the name")

	return cmd
}

func (c commands) adoptVolume(ctx context.Context, cl *client.Client, args []string, choice url.Values) error {
	v, err := c.callVolume(ctx, cl, args, "adopt", choice)
	if api.Is(err, api.NotFound) {
		return fmt.Errorf(
			"%w; declare it first, such as with terraform apply: its pods wait until you adopt the data",
			err,
		)
	}

	if err != nil {
		return err
	}

	fmt.Fprintf(c.Out, "%s has the data %s on node %s\n", v.Ref(), v.Status.DataID, v.Status.Node)

	return nil
}

func (c commands) newKeepCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "keep <volume>",
		Short: "Confirm the data that a volume has, after a restore or an alarm",
		Long: `Let pods start on the data that a volume has in the restored snapshot, although a node
has other data with its name or has not reported yet, or its repository has newer backups.
A new volume gets the backup that its from names, although it has backups of its own.

If a volume has changed without a write, the command accepts its current data. The next
backup then removes old backups again.

No data is deleted. Other data stays an orphaned volume, which you can adopt or delete.`,
		Example:           "  clusterd volume keep data-0",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE:              c.RunWithClient(c.keepVolume),
	}
}

func (c commands) keepVolume(ctx context.Context, cl *client.Client, args []string) error {
	v, err := c.callVolume(ctx, cl, args, "keep", nil)
	if err != nil {
		return err
	}

	fmt.Fprintf(c.Out, "%s keeps the data %s on node %s\n", v.Ref(), api.VolumeDataID(v), v.Status.Node)

	return nil
}

func (c commands) newDeleteOrphanCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "delete-orphan <node> <id>",
		Short: "Delete the data of an orphaned volume",
		Long: `Delete data on a node that belongs to no volume of the cluster. This cannot be undone.
clusterd get volumes lists such data with its node and ID.`,
		Example:           "  clusterd volume delete-orphan w1 k3vq7hz2m5xw4ty6rb2nd7fjca",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: c.CompleteNode,
		RunE:              c.RunWithClient(c.deleteOrphan),
	}
}

func (c commands) deleteOrphan(ctx context.Context, cl *client.Client, args []string) error {
	_, node, err := c.FindObject(ctx, args[:1], api.Nodes)
	if err != nil {
		return err
	}

	path := client.Path(api.Nodes.Info(), "", node) + "/volumes"
	if err := cl.Call(ctx, http.MethodDelete, path, url.Values{"id": {args[1]}}, nil, nil); err != nil {
		return err
	}

	fmt.Fprintf(c.Out, "node %s deletes the data %s\n", node, args[1])

	return nil
}
