package volume

import (
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) newRefreshCommand() *cobra.Command {
	var at string

	cmd := &cobra.Command{
		Use:   "refresh <volume>",
		Short: "Give a copy the newest data of its origin",
		Long: `Replace the data of a volume by the newest backup of the origin that its attribute from
names, whatever from.at says. Its pods are replaced, and wait for the new data. For the
volume's own backups, use clusterd volume restore.

A protected volume needs clusterd unprotect first. The current data is kept until the next
refresh, and counts towards the quota. clusterd volume adopt goes back to it.`,
		Example:           "  clusterd volume refresh db-data-0 -n staging",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			v, err := c.callVolume(ctx, cl, args, "refresh", url.Values{"at": {at}})
			if err != nil {
				return err
			}

			c.printReplacement(ctx, cl, v)
			fmt.Fprintf(c.Err, "The new data has the schema of its origin. To migrate it afterwards: "+
				"clusterd job run NAME -n %s\n", v.Meta.Namespace)

			return c.followRestore(ctx, cl, v, "refresh")
		}),
	}

	cmd.Flags().StringVar(&at, "at", "", "ID of the origin's backup, or a time up to which the last one is taken")

	return c.WithNoWait(cmd)
}

// printReplacement says what a user must know after the request to replace the data of a volume.
func (c commands) printReplacement(ctx context.Context, cl *client.Client, v *api.Volume) {
	if id := v.Status.Replaced.ID; id != "" {
		adopt := api.VolumeCommand("adopt", v) + " --id " + id
		if api.HasDeletionProtection(v) {
			adopt = fmt.Sprintf("clusterd unprotect volume/%s -n %s && %s", v.Meta.Name, v.Meta.Namespace, adopt)
		}

		fmt.Fprintf(c.Err, "The data that it had until %s is kept. To go back to it: %s\n",
			v.Status.Replaced.At.UTC().Format(time.RFC3339), adopt)
	}

	c.warnOtherMembers(ctx, cl, v)
}

func (c commands) newDeleteReplacedCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "delete-replaced <volume>",
		Short: "Delete the data that a restore or refresh has replaced",
		Long: `Delete the data that the last restore or refresh of a volume has replaced, and free its
quota. This cannot be undone. A protected volume needs clusterd unprotect first.`,
		Example:           "  clusterd volume delete-replaced data-0",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			v, err := c.callVolume(ctx, cl, args, "delete-replaced", nil)
			if err != nil {
				return err
			}

			fmt.Fprintf(c.Out, "the replaced data of %s is deleted as soon as its node answers\n", v.Ref())

			return nil
		}),
	}
}
