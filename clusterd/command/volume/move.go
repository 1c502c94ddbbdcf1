package volume

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) newMoveCommand() *cobra.Command {
	var now bool

	cmd := &cobra.Command{
		Use:   "move <volume>",
		Short: "Follow the move of a volume, or accept its downtime",
		Long: `Show the progress of a volume's move until it has ended. A change of node in
Terraform starts a move, and so does a drain.

A move waits before it stops the pods if they would be down for long, if their app
would fall below its min_available, or if a job has the volume. --now ends that wait. In a
drain, only its --force takes a stateful app below min_available.`,
		Example:           "  clusterd volume move data --now",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			return c.moveVolume(ctx, cl, args, now)
		}),
	}

	cmd.Flags().BoolVar(&now, "now", false, "stop the pods as soon as the copy is ready, whatever the downtime")

	return cmd
}

func (c commands) moveVolume(ctx context.Context, cl *client.Client, args []string, now bool) error {
	v, err := c.getVolume(ctx, cl, args)
	if err != nil {
		return err
	}

	// Without a step, no move has begun. A misplaced volume declares another node than it is on, so its move is due.
	if v.Status.Move.Step == "" && !api.IsMisplaced(v) {
		return fmt.Errorf("%s does not move: change its node in Terraform, or drain its node", v.Ref())
	}

	return c.followMove(ctx, client.Of(cl, api.Volumes), v, now)
}

// followMove prints the progress of a move until it has ended. With now, it accepts any downtime.
func (c commands) followMove(ctx context.Context, volumes *client.Kind[*api.Volume], v *api.Volume, now bool) error {
	defer c.SetWaiting("")

	var (
		result  error
		printed string
	)

	// The callback gets each new version of the volume, and returns true to stop following.
	err := client.Follow(ctx, volumes, v, c.NewBackoff(), func(current *api.Volume) bool {
		switch {
		case current == nil || current.Meta.UID != v.Meta.UID:
			result = fmt.Errorf("%s was deleted during its move", v.Ref())
			return true
		case current.Status.Move.Step == api.MoveMismatch: // the copy differs from its source
			result = fmt.Errorf("%s %s", v.Ref(), api.DescribeMove(current))
			return true
		case current.Status.Move.Step == "" && api.IsMisplaced(current):
			c.SetWaiting(cli.LeadingServer + " to start the move of " + v.Ref().String())
			return false
		case current.Status.Move.Step == "":
			fmt.Fprintf(c.Out, "%s is on node %s\n", v.Ref(), current.Status.Node)
			return true
		}

		c.SetWaiting("")

		if progress := api.DescribeMove(current); progress != printed {
			fmt.Fprintln(output.EscapeControls(c.Err), v.Ref(), progress)
			printed = progress
		}

		// The consent to the downtime names the move by its start, so that it cannot apply to a later move.
		if now && !current.Status.HasConsent() {
			consented := *current
			consented.Status.Consent.StartedAt = current.Status.Move.StartedAt
			_, result = volumes.PutPart(ctx, &consented, "consent")
		}

		return result != nil
	})

	return cmp.Or(err, result)
}
