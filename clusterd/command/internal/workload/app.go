package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// appCommand is the state of a command that works on one app.
type appCommand struct {
	*cli.Env
	client *client.Client
	app    *api.App  // as read when the command started
	result io.Writer // gets the result of a rollout
}

// appAction is a method of appCommand, such as (*appCommand).promote.
type appAction func(*appCommand, context.Context) error

// newAppCommand returns a command that reads an app and calls run for it.
func (c commands) newAppCommand(use, short string, run appAction) *cobra.Command {
	return &cobra.Command{
		Use:               use + " <app>",
		Short:             short,
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: c.CompleteObjects(api.Apps),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.runForApp(cmd.Context(), args, run)
		},
	}
}

// runForApp calls run for the app that args name.
func (c commands) runForApp(ctx context.Context, args []string, run appAction) error {
	_, name, err := c.FindObject(ctx, args, api.Apps)
	if err != nil {
		return err
	}

	cl, err := c.Cluster.NewClient()
	if err != nil {
		return err
	}
	defer cl.Close()

	app, err := client.Of(cl, api.Apps).Get(ctx, c.Cluster.Namespace(), name)
	if err != nil {
		return err
	}

	return run(&appCommand{Env: c.Env, client: cl, app: app, result: c.Out}, ctx)
}

// setIntent changes the app's intent: requests for its rollouts that leave the declared
// spec unchanged.
func (a *appCommand) setIntent(ctx context.Context, change func(*api.Intent)) (*api.App, error) {
	next := *a.app
	change(&next.Status.Intent)

	return client.Of(a.client, api.Apps).PutPart(ctx, &next, "intent")
}

// replaceSpec writes the spec that change returns for the declared one, and follows the
// rollout. It fails if somebody else has changed the app in the meantime.
func (a *appCommand) replaceSpec(ctx context.Context, change func(json.RawMessage) (json.RawMessage, error)) error {
	apps := client.Of(a.client, api.Apps)

	declared, err := apps.GetDeclared(ctx, a.app.Meta.Namespace, a.app.Meta.Name)
	if err != nil {
		return err
	}

	generation := declared.Meta.Generation
	if declared.Spec, err = change(declared.Spec); err != nil {
		return err
	}

	written, err := apps.ReplaceDeclared(ctx, declared, generation)
	if err != nil {
		return err
	}

	return a.followSpecChange(ctx, generation, written)
}

// followSpecChange warns about the difference from the Terraform configuration, and
// follows the rollout of a written spec.
func (a *appCommand) followSpecChange(ctx context.Context, previousGeneration int64, written *api.App) error {
	if written.Meta.Generation == previousGeneration {
		fmt.Fprintf(a.Out, "%s: no change, this is already declared\n", a.app.Ref())
		return nil
	}

	fmt.Fprintf(
		a.Err,
		"%s: wrote generation %d. Make the same change in your Terraform configuration: "+
			"otherwise the next terraform apply reverts it\n",
		a.app.Ref(),
		written.Meta.Generation,
	)

	return a.followGeneration(ctx, written.Meta.Generation)
}

// followGeneration follows the rollout of a generation.
func (a *appCommand) followGeneration(ctx context.Context, generation int64) error {
	return a.followRollout(ctx, func(app *api.App) *api.Rollout {
		if app.Status.ObservedGeneration < generation {
			return nil
		}

		// The controller skips a generation that was replaced before it saw it.
		skipped := &api.Rollout{Generation: generation, Phase: api.RolloutSuperseded}
		if app.Status.ObservedGeneration > generation {
			return cmp.Or(app.Status.RolloutOf(generation), skipped)
		}

		return app.Status.RolloutOf(generation)
	})
}

// followRollout prints the progress of a rollout until it has ended, or until its canary
// waits for a promotion. find returns the rollout, or nil if it has not started.
func (a *appCommand) followRollout(ctx context.Context, find func(*api.App) *api.Rollout) error {
	defer a.SetWaiting("")

	var (
		printed string // the last message of the app
		result  error
	)

	err := client.Follow(ctx, client.Of(a.client, api.Apps), a.app, a.NewBackoff(), func(app *api.App) bool {
		if app == nil || app.Meta.UID != a.app.Meta.UID {
			result = fmt.Errorf("%s was deleted", a.app.Ref())
			return true
		}

		rollout := find(app)
		if rollout != nil && isSettled(rollout) {
			result = a.reportResult(app, rollout)
			return true
		}

		a.SetWaiting(formatRolloutWait(app, rollout))

		if message := app.Status.Message; message != "" && message != printed {
			fmt.Fprintln(output.EscapeControls(a.Err), message)
			printed = message
		}

		return false
	})

	return cmp.Or(err, result)
}

// isSettled reports whether a rollout has ended, or waits for a promotion.
func isSettled(rollout *api.Rollout) bool {
	return rollout.Phase.Terminal() || !rollout.HeldSince.IsZero()
}

// reportResult prints the result of a settled rollout, or returns it as an error.
func (a *appCommand) reportResult(app *api.App, rollout *api.Rollout) error {
	out := output.EscapeControls(a.result)

	switch {
	case rollout.Phase == api.RolloutComplete:
		fmt.Fprintf(out, "%s: generation %d is complete, %d of %d pods are ready\n",
			app.Ref(), rollout.Generation, app.Status.Ready, api.Desired(app))

		if missing := app.Status.Missing; missing != nil {
			fmt.Fprintf(output.EscapeControls(a.Err), "%s: %s\n", app.Ref(), missing.Message)
		}
	case rollout.Phase == api.RolloutSuperseded:
		return fmt.Errorf("%s: the rollout of generation %d was superseded by a newer one",
			app.Ref(), rollout.Generation)
	case rollout.Phase.Terminal():
		return errors.New(formatFailure(app, rollout))
	default: // a canary waits for its promotion
		fmt.Fprintln(out, app.Status.Message)
	}

	return nil
}

// formatRolloutWait returns what the command waits for, or "" if the app's message contains that.
// rollout is nil if it has not started.
func formatRolloutWait(app *api.App, rollout *api.Rollout) string {
	switch {
	case rollout == nil:
		return cli.LeadingServer + " to start the rollout of " + app.Ref().String()
	case app.Status.Message == "":
		return fmt.Sprintf("the rollout of %s: %d of %d pods are ready", app.Ref(), app.Status.Ready, api.Desired(app))
	default:
		return ""
	}
}

// formatFailure returns how a rollout failed, and the cause.
func formatFailure(app *api.App, ro *api.Rollout) string {
	first := fmt.Sprintf("%s: rollout of generation %d %s", app.Ref(), ro.Generation, formatPhase(ro.Phase))
	if ro.Phase == api.RolloutRolledBack {
		first = fmt.Sprintf("%s: rollout of generation %d failed and was rolled back", app.Ref(), ro.Generation)
	}

	lines := []string{first}
	if ro.Cause != nil {
		lines = append(lines, explain.CauseLines(ro.Cause)...)
	}

	return strings.Join(lines, "\n")
}

func formatPhase(p api.RolloutPhase) string { return strings.ReplaceAll(string(p), "_", " ") }
