package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) rollout() *cobra.Command {
	cmd := &cobra.Command{Use: "rollout", Short: "Follow, promote, abort and undo rollouts of apps"}
	cmd.AddCommand(c.rolloutStatus(), c.rolloutHistory(), c.rolloutPromote(), c.rolloutAbort(), c.rolloutUndo())

	return cmd
}

func (c commands) rolloutStatus() *cobra.Command {
	cmd := c.newAppCommand("status", "Follow the rollout of an app until it has ended", func(ctx context.Context, a *appCommand) error {
		generation := a.app.Meta.Generation

		return a.followRollout(ctx, func(app *api.App) *api.Rollout {
			if app.Status.ObservedGeneration < generation {
				return nil
			}

			if ro := &app.Status.Rollout; ro.Phase == api.RolloutInProgress {
				return ro
			}

			return app.Status.RolloutOf(generation)
		})
	})
	cmd.Long = `Follow the rollout of an app until it has ended. The exit code is 1 if it failed.

The command also ends when a canary is healthy and waits for clusterd rollout promote
or clusterd rollout abort.`
	cmd.Example = "  clusterd rollout status web"

	return cmd
}

func (c commands) rolloutHistory() *cobra.Command {
	cmd := c.newAppCommand("history", "List the rollouts of an app, and the changes of each", func(_ context.Context, a *appCommand) error {
		rollouts := append([]api.Rollout{a.app.Status.Rollout}, a.app.Status.History...)
		out := output.EscapeControls(a.Out)
		for i, r := range rollouts {
			if r.Generation == 0 {
				continue
			}

			line := fmt.Sprintf("#%d generation %d revision %s %s",
				r.Number, r.Generation, r.Revision, formatPhase(r.Phase))
			if r.Reason != "" {
				line += " (" + r.Reason + ")"
			}

			fmt.Fprintf(out, "%s, started %s\n", line, output.FormatAge(r.StartedAt))

			if r.Cause != nil {
				fmt.Fprintf(out, "    %s: %s\n", r.Cause.Reason, r.Cause.Message)
			}

			if i+1 < len(rollouts) && rollouts[i+1].Generation > 0 {
				previous := rollouts[i+1]
				for _, l := range slices.Concat(
					output.DiffSpecs(previous.Spec, r.Spec),
					output.DiffMaps("digest", previous.Images, r.Images),
					output.DiffMaps("contents", previous.Contents, r.Contents)) {
					fmt.Fprintf(out, "  %s\n", l)
				}
			}
		}

		return nil
	})
	cmd.Example = "  clusterd rollout history web"

	return cmd
}

func (c commands) rolloutPromote() *cobra.Command {
	cmd := c.newAppCommand("promote", "Promote a healthy canary: replace all other pods, too", func(ctx context.Context, a *appCommand) error {
		ro := a.app.Status.Rollout
		if ro.HeldSince.IsZero() {
			return fmt.Errorf("%s: no canary waits for a promotion: the rollout of generation %d is %s",
				a.app.Ref(), ro.Generation, formatPhase(ro.Phase))
		}

		if err := a.setIntent(ctx, func(in *api.Intent) { in.Promote = ro.Number }); err != nil {
			return err
		}

		return a.followRollout(ctx, func(app *api.App) *api.Rollout {
			for _, r := range append([]api.Rollout{app.Status.Rollout}, app.Status.History...) {
				if r.Number == ro.Number {
					r.HeldSince = time.Time{} // the leader has not processed the promotion yet
					return &r
				}
			}

			return nil
		})
	})
	cmd.Example = "  clusterd rollout promote web"

	return cmd
}

func (c commands) rolloutAbort() *cobra.Command {
	cmd := c.newAppCommand("abort", "Abort the current rollout and restore the last healthy generation", func(ctx context.Context, a *appCommand) error {
		ro := a.app.Status.Rollout
		if ro.Phase != api.RolloutInProgress {
			return fmt.Errorf("%s: no rollout to abort: the rollout of generation %d is %s",
				a.app.Ref(), ro.Generation, formatPhase(ro.Phase))
		}

		if err := a.setIntent(ctx, func(in *api.Intent) { in.Abort = ro.Number }); err != nil {
			return err
		}

		fmt.Fprintf(a.Out, "%s: aborted the rollout of generation %d\n", a.app.Ref(), ro.Generation)

		return nil
	})
	cmd.Example = "  clusterd rollout abort web"

	return cmd
}

func (c commands) rolloutUndo() *cobra.Command {
	var generation int64
	cmd := c.newAppCommand("undo", "Restore an earlier healthy generation of an app", func(ctx context.Context, a *appCommand) error {
		return a.undo(ctx, generation)
	})
	cmd.Long = `Restore an earlier healthy generation of an app, as a new generation.

By default this is the last healthy generation that differs from the current one in
more than the number of pods. The current number of pods is kept. With --to, the
generation is restored exactly, including its number of pods.`
	cmd.Example = `  clusterd rollout undo web
  clusterd rollout undo web --to 4`
	cmd.Flags().Int64Var(&generation, "to", 0, "generation to restore; see clusterd rollout history")

	return cmd
}

// undo restores a generation, or for 0 the last healthy one that differs.
func (a *appCommand) undo(ctx context.Context, generation int64) error {
	current := a.app.Status.Rollout
	history := a.app.Status.History
	i := slices.IndexFunc(history, func(r api.Rollout) bool {
		if generation > 0 {
			return r.Generation == generation && r.Phase == api.RolloutComplete
		}

		return r.Phase == api.RolloutComplete &&
			(len(output.DiffSpecs(keepReplicas(r.Spec, current.Spec), current.Spec)) > 0 ||
				!maps.Equal(r.Images, current.Images))
	})
	switch {
	case i < 0 && generation > 0:
		return fmt.Errorf(
			"%s: generation %d is not a healthy generation in its history; to list them: clusterd rollout history app/%s",
			a.app.Ref(), generation, a.app.Meta.Name,
		)
	case i < 0:
		return fmt.Errorf("%s: its history has no other healthy generation to restore", a.app.Ref())
	}

	earlier := history[i]
	if generation == 0 {
		earlier.Spec = keepReplicas(earlier.Spec, current.Spec)
	}

	fmt.Fprintf(a.Err, "%s: restoring generation %d\n", a.app.Ref(), earlier.Generation)

	for _, l := range append(output.DiffSpecs(current.Spec, earlier.Spec),
		output.DiffMaps("digest", current.Images, earlier.Images)...) {
		fmt.Fprintf(output.EscapeControls(a.Err), "  %s\n", l)
	}

	if err := a.restore(ctx, earlier); err != nil {
		return err
	}

	_ = a.client.RecordEvent(ctx, a.app.Ref(), api.Event{
		Reason:  "undone",
		By:      "clusterd rollout undo",
		Message: fmt.Sprintf("a user restored generation %d", earlier.Generation),
	})

	return nil
}

// restore writes the spec of an earlier rollout, with the image digests that it ran, and
// follows the new rollout.
func (a *appCommand) restore(ctx context.Context, earlier api.Rollout) error {
	apps := client.Of(a.client, api.Apps)

	declared, err := apps.GetDeclared(ctx, a.app.Meta.Namespace, a.app.Meta.Name)
	if err != nil {
		return err
	}

	generation := declared.Meta.Generation
	declared.Spec = earlier.Spec

	written, err := apps.RestoreRollout(ctx, declared, generation, earlier.Number)
	if err != nil {
		return err
	}

	return a.followSpecChange(ctx, generation, written)
}

// keepReplicas returns an earlier spec with the number of pods or the autoscaling of the
// current one: these are rarely the reason for an undo. It returns the spec unchanged if
// either app runs a pod on each node.
func keepReplicas(earlier, current json.RawMessage) json.RawMessage {
	var spec, currentSpec map[string]json.RawMessage
	if json.Unmarshal(earlier, &spec) != nil || json.Unmarshal(current, &currentSpec) != nil ||
		spec["per_node"] != nil || currentSpec["per_node"] != nil {
		return earlier
	}

	for _, field := range []string{"replicas", "scale"} {
		delete(spec, field)

		if currentSpec[field] != nil {
			spec[field] = currentSpec[field]
		}
	}

	out, err := json.Marshal(spec)
	if err != nil {
		return earlier
	}

	return out
}
