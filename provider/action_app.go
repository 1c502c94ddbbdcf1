package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-framework/action"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newRestartAction returns the action clusterd_restart.
func newRestartAction() action.Action {
	return &kindAction[*api.App]{
		name: "restart",
		doc: "Replaces all pods of an app by a rollout, like `clusterd restart`. " +
			"It waits until the rollout has ended, and fails with its cause if it failed.",
		resource: &appResource{kind: api.Apps},
		run:      restartApp,
	}
}

// newPromoteAction returns the action clusterd_promote.
func newPromoteAction() action.Action {
	return &kindAction[*api.App]{
		name: "promote",
		doc: "Promotes the canary of an app once it is healthy, like `clusterd rollout promote`. " +
			"It waits until the rollout has ended, and fails with its cause if it failed. " +
			"It does nothing if the rollout completes without a canary.",
		resource: &appResource{kind: api.Apps},
		run:      promoteApp,
	}
}

func restartApp(ctx context.Context, r *appResource, app *api.App) *failure {
	at := api.Now()
	app.Status.Intent.Restart = at

	app, f := requestAction(ctx, r, app, "restart")
	if f != nil {
		return f
	}

	_, f = awaitRollout(ctx, r, app, "the restart", func(now *api.App) (bool, *api.Rollout) {
		rollout := now.Status.RolloutOfRestart(at)
		if rollout == nil {
			return !now.Status.Intent.Restart.Equal(at), nil
		}

		return isSettled(rollout), rollout
	})

	return f
}

func promoteApp(ctx context.Context, r *appResource, app *api.App) *failure {
	generation := app.Meta.Generation

	app, f := awaitRollout(ctx, r, app, "the canary", func(now *api.App) (bool, *api.Rollout) {
		if now.Status.HasRolledBack() && now.Status.Rollout.IsRollback() {
			return now.Status.ObservedGeneration >= generation, &now.Status.History[0] // the canary may have failed
		}

		return findOutcome(now, generation)
	})

	switch {
	case f == nil:
		r.reportProgress("no canary is waiting for promotion")
		return nil
	case !f.awaitsPromotion:
		return f
	}

	number := app.Status.Rollout.Number
	app.Status.Intent.Promote = number

	app, f = requestAction(ctx, r, app, "promote")
	if f != nil {
		return f
	}

	_, f = awaitRollout(ctx, r, app, "the rollout", func(now *api.App) (bool, *api.Rollout) {
		rollout := now.Status.RolloutOfNumber(number)
		return rollout == nil || rollout.Phase.Terminal(), rollout
	})

	return f
}

// awaitRollout waits for the rollout of an action. It returns the last state of the app, and a failure unless the
// rollout is complete and served. find works like findOutcome.
func awaitRollout(
	ctx context.Context, r *appResource, app *api.App, name string, find func(*api.App) (bool, *api.Rollout),
) (*api.App, *failure) {
	last, f := awaitEnd(ctx, r, app, process[*api.App]{
		name:     name,
		progress: formatProgress,
		hasEnded: func(now *api.App) bool {
			ended, _ := find(now)
			return ended
		},
		advice: actionAdvice,
	})
	if f != nil {
		return last, f
	}

	switch _, rollout := find(last); {
	case rollout == nil || rollout.Phase == api.RolloutSuperseded:
		return last, newSupersededActionFailure(r, last, name)
	case rollout.Phase == api.RolloutComplete:
		return last, awaitServed(ctx, r, last)
	case isAwaitingPromotion(rollout):
		return last, newPromotionNotice(last)
	default:
		return last, explainRollout(last, rollout)
	}
}
