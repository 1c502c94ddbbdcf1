package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

func (c commands) newRefreshCommand() *cobra.Command {
	var at string

	cmd := &cobra.Command{
		Use:   "refresh <volume>",
		Short: "Give a copy the newest data of its origin",
		Long: `Replace the data of a volume by the newest backup of the origin that its attribute from
names, whatever from.at says. Its pods are replaced, and the command ends when they are
ready on the new data. For the volume's own backups, use clusterd volume restore.

If the origin is in another namespace, each job without a schedule that names the host of
the volume's app then runs again, such as a migration. The command fails if one of them does.

A protected volume needs clusterd unprotect first. The current data is kept until the next
refresh, and counts towards the quota. clusterd volume adopt goes back to it. But if the
owner of the origin has changed share since it was copied, a successful refresh deletes it.`,
		Example:           "  clusterd volume refresh db-data-0 -n staging",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			v, err := c.callVolume(ctx, cl, args, "refresh", url.Values{"at": {at}})
			if err != nil {
				return err
			}

			c.printReplacement(v)

			if err := c.followRestore(ctx, cl, v, "refresh"); err != nil || c.NoWait {
				return err
			}

			return c.followRefreshed(ctx, cl, v)
		}),
	}

	cmd.Flags().StringVar(&at, "at", "", "ID of the origin's backup, or a time up to which the last one is taken")

	return c.WithNoWait(cmd)
}

// followRefreshed waits for the apps and jobs of a volume that has got its new data. requested is the volume as the
// request has left it.
func (c commands) followRefreshed(ctx context.Context, cl *client.Client, requested *api.Volume) error {
	v, err := client.Of(cl, api.Volumes).Get(ctx, requested.Meta.Namespace, requested.Meta.Name)
	if err != nil {
		return err
	}

	if requested.Status.Replaced.ID != "" && v.Status.Replaced.ID == "" {
		fmt.Fprintln(c.Err, "The previous data is deleted, because the share of its origin has changed.")
	}

	apps, _, _ := client.Of(cl, api.Apps).List(ctx, v.Meta.Namespace, nil) // the token may not read apps
	if err := c.followApps(ctx, cl, v, apps); err != nil {
		return err
	}

	return c.followReruns(ctx, cl, v)
}

// followApps waits until those of the apps that mount a volume are ready on its new data, so that the next line of a
// script can use them. Each has its update.deadline for that.
func (c commands) followApps(ctx context.Context, cl *client.Client, v *api.Volume, apps []*api.App) error {
	defer c.SetWaiting("")

	follower := follow.Follower{Client: cl, NewBackoff: c.NewBackoff}

	for _, app := range apps {
		if !slices.Contains(app.Effective.VolumeNames(api.DesiredAwake(app)), v.Meta.Name) {
			continue
		}

		c.SetWaiting(app.Ref().String() + " to be ready on the new data")

		if err := awaitReady(ctx, follower, app); err != nil {
			return fmt.Errorf("%s has its new data, but %s is not ready (%w): for the cause, run "+
				"clusterd why app/%s -n %s", v.Ref(), app.Ref(), err, app.Meta.Name, app.Meta.Namespace)
		}
	}

	return nil
}

func awaitReady(ctx context.Context, follower follow.Follower, app *api.App) error {
	ctx, cancel := context.WithTimeout(ctx, api.Deref(app.Effective.Update).Deadline.D())
	defer cancel()

	// The status in app may be from before its pods were stopped.
	app, err := client.Of(follower.Client, api.Apps).Get(ctx, app.Meta.Namespace, app.Meta.Name)
	if err != nil {
		return err
	}

	_, _, err = follow.Until(ctx, follower, api.Apps, app, func(now *api.App) follow.Outcome {
		if now.Status.Ready < api.Desired(now) {
			return follow.Ongoing
		}

		return follow.Done
	})

	return err
}

// followReruns waits for the jobs that run again after a refresh.
func (c commands) followReruns(ctx context.Context, cl *client.Client, v *api.Volume) error {
	ends, err := follow.Follower{Client: cl, NewBackoff: c.NewBackoff}.Reruns(ctx, v, func(s follow.RunState) {
		c.SetWaiting(s.Job.Ref().String() + " to run on the new data: " +
			cmp.Or(s.Job.Status.Message, "its database is not ready"))
	})
	c.SetWaiting("")

	switch {
	case api.Is(err, api.Denied): // a token that may only refresh must not fail each time
		fmt.Fprintf(c.Err, "The data is refreshed, and %v\n", err)
	case err != nil:
		return fmt.Errorf("the data is refreshed, and %w", err)
	case len(ends) == 0:
		fmt.Fprintf(c.Err, "No job runs on the new data, which has the schema of its origin. To migrate it: "+
			"clusterd job run NAME -n %s\n", v.Meta.Namespace)
	}

	var failures []error

	for _, end := range ends {
		switch job := end.Job.Ref(); end.Outcome {
		case follow.Done:
			fmt.Fprintf(c.Out, "%s has run on the new data\n", job)
		case follow.Paused:
			fmt.Fprintf(c.Out, "%s runs on the new data as soon as its database starts\n", job)
		default:
			failures = append(failures, fmt.Errorf("%s has not succeeded on the new data: for the cause, run "+
				"clusterd status -n %s", job, job.Namespace))
		}
	}

	return errors.Join(failures...)
}

// printReplacement says what a user must know after the request to replace the data of a volume.
func (c commands) printReplacement(v *api.Volume) {
	if id := v.Status.Replaced.ID; id != "" {
		adopt := api.VolumeCommand("adopt", v) + " --id " + id
		if api.HasDeletionProtection(v) {
			adopt = fmt.Sprintf("clusterd unprotect volume/%s -n %s && %s", v.Meta.Name, v.Meta.Namespace, adopt)
		}

		fmt.Fprintf(c.Err, "The volume keeps the data that it had until %s. To go back to that: %s\n",
			v.Status.Replaced.At.UTC().Format(time.RFC3339), adopt)

		if origin := v.Status.Replaced.Origin.Volume; origin != "" && api.IsPendingCopy(v) {
			fmt.Fprintf(
				c.Err,
				"If the share of %s has changed since that copy, a successful refresh deletes it.\n",
				origin,
			)
		}
	}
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
