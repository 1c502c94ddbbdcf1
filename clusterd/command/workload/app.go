package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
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
// The command takes up to two arguments, because the app can also be written as "app NAME".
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
	apps := client.Edit(a.client, api.Apps)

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

	if written.Meta.Generation == generation {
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

	return a.followGeneration(ctx, written)
}

// followGeneration follows the rollout of a written app.
func (a *appCommand) followGeneration(ctx context.Context, written *api.App) error {
	return a.followRollout(ctx, written, follow.OfGeneration(written.Meta.Generation))
}

// followRollout prints the progress of the selected rollout until it has an outcome, and reports that.
func (a *appCommand) followRollout(ctx context.Context, app *api.App, selected follow.RolloutSelector) error {
	if a.NoWait {
		fmt.Fprintf(a.result, "%s: the rollout is requested; to follow it: clusterd rollout status app/%s -n %s\n",
			app.Ref(), app.Meta.Name, app.Meta.Namespace)

		return nil
	}

	end := newFollower(a.Env, a.client).Rollout(ctx, app, selected, a.newProgressPrinter())

	// Without contact to the cluster there is no result.
	if a.IsJSON() && end.Outcome != follow.Unknown && end.Outcome != follow.Interrupted {
		a.result = io.Discard

		if err := a.PrintJSON(rolloutResult{end.Outcome, end.Rollout}); err != nil {
			return err
		}
	}

	return a.reportResult(end)
}

// rolloutResult is the JSON of rollout status.
type rolloutResult struct {
	Outcome follow.Outcome `json:"outcome"`
	Rollout *api.Rollout   `json:"rollout,omitempty"`
}

func newFollower(env *cli.Env, cl *client.Client) follow.Follower {
	return follow.Follower{Client: cl, NewBackoff: env.NewBackoff}
}

// newProgressPrinter returns a function that prints each new message of the app, or else what the command waits for.
func (a *appCommand) newProgressPrinter() func(follow.RolloutState) {
	printed := ""

	return func(s follow.RolloutState) {
		a.SetWaiting(formatRolloutWait(s))

		message := s.App.Status.Message

		// A canary that promotes itself is never the result, so its warnings are progress.
		if ro := api.Deref(s.Rollout); !ro.HeldSince.IsZero() {
			message = strings.Join(append([]string{message}, explain.ListRolloutWarnings(&ro)...), "\n")
		}

		// The last message would repeat the result.
		if s.Outcome == follow.Ongoing && message != "" && message != printed {
			fmt.Fprintln(output.EscapeControls(a.Err), message)
			printed = message
		}
	}
}

// formatRolloutWait returns what the command waits for, or "" if the app's message contains that.
func formatRolloutWait(s follow.RolloutState) string {
	switch app := s.App; {
	case s.Outcome == follow.Done:
		// After the rollout is done, the follower still waits until the new pods get requests.
		return "the nodes to route to the pods of " + app.Ref().String()
	case s.Rollout == nil && len(app.Status.SecretWaits) > 0:
		return fmt.Sprintf("%s, which %s", app.Ref(), app.Status.SecretWaits.List()[0].Describe())
	case s.Rollout == nil:
		return cli.LeadingServer + " to start the rollout of " + app.Ref().String()
	case app.Status.Message == "":
		return fmt.Sprintf("the rollout of %s: %d of %d pods are ready", app.Ref(), app.Status.Ready, api.Desired(app))
	default:
		return ""
	}
}

// reportResult ends the wait for a rollout. It prints the result, or returns it as an error.
func (a *appCommand) reportResult(end follow.RolloutState) error {
	a.SetWaiting("")

	app := end.App
	out := output.EscapeControls(a.result)
	warnings := output.EscapeControls(a.Err)

	switch end.Outcome {
	case follow.Done, follow.NeedsAttention:
		fmt.Fprintf(out, "%s: generation %d is complete, %d of %d pods are ready\n",
			app.Ref(), end.Rollout.Generation, app.Status.Ready, api.Desired(app))

		a.printChecks(end)

		if app.Status.IsPaused() {
			fmt.Fprintf(out, "%s is %s\n", app.Ref(), app.Status.Message)
		}

		if missing := app.Status.Missing; missing != nil {
			fmt.Fprintf(warnings, "%s: %s\n", app.Ref(), missing.Message)
		}

		// With these outcomes, Err is only the warning behind NeedsAttention.
		if end.Err != nil {
			fmt.Fprintf(warnings, "%s: %v\n", app.Ref(), end.Err)
		}
	case follow.AwaitsPromotion:
		fmt.Fprintln(out, app.Status.Message)
		a.printChecks(end)
	case follow.Paused:
		fmt.Fprintf(out, "%s: the rollout waits, because the app is %s\n", app.Ref(), app.Status.Message)
	case follow.Failed, follow.RolledBack:
		return errors.New(formatFailure(app, end.Rollout))
	default:
		return explainEarlyEnd(app.Ref(), "the rollout", end.Outcome, end.Err)
	}

	return nil
}

// printChecks prints what the gate has checked in a rollout, and its warnings.
func (a *appCommand) printChecks(end follow.RolloutState) {
	if checks := end.Rollout.Checks; checks != nil {
		fmt.Fprintf(output.EscapeControls(a.result), "%s: checked %s\n", end.App.Ref(), checks.Summary())
	}

	for _, warning := range explain.ListRolloutWarnings(end.Rollout) {
		fmt.Fprintf(output.EscapeControls(a.Err), "Warning: %s: %s\n", end.App.Ref(), warning)
	}
}

// explainEarlyEnd returns the error of a wait that has ended without the result of a process, such as "the run".
func explainEarlyEnd(object api.Ref, process string, outcome follow.Outcome, err error) error {
	switch outcome {
	case follow.Deleted:
		return fmt.Errorf("%s was deleted", object)
	case follow.Paused:
		return fmt.Errorf("%s: %s waits, because the app is %s", object, process, api.DescribePause(object.Namespace))
	case follow.Superseded:
		return fmt.Errorf("%s: %s was superseded by a newer change or request", object, process)
	default:
		return err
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
		lines = append(lines, explain.FailureLines(ro.Cause, app.Ref())...)
	}

	return strings.Join(append(lines, listLeftovers(app, ro)...), "\n")
}

// listLeftovers returns what the end of a failed or aborted rollout has not taken back.
func listLeftovers(app *api.App, ro *api.Rollout) []string {
	lines := []string{
		explain.OutdatedSecrets(app, ro),
		explain.RestoredSettings(app, ro),
		explain.UpgradedData(app, ro).Fix,
	}

	return slices.DeleteFunc(lines, func(line string) bool { return line == "" })
}

func formatPhase(p api.RolloutPhase) string { return strings.ReplaceAll(string(p), "_", " ") }
