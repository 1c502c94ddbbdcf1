package follow

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// RolloutState is the state of a followed rollout.
type RolloutState struct {
	App     *api.App
	Rollout *api.Rollout // nil if it has not started, or the app has no record of it
	Outcome Outcome
	Err     error // explains NeedsAttention, TimedOut, Interrupted and Unknown
}

// RolloutSelector finds one rollout in the status of an app, and returns it with its outcome so far.
type RolloutSelector func(*api.App) (*api.Rollout, Outcome)

// Rollout waits until the selected rollout has an outcome, and calls report with each state. A complete rollout is
// Done once the nodes route to its pods, and NeedsAttention if they are late.
func (f Follower) Rollout(
	ctx context.Context, app *api.App, selected RolloutSelector, report func(RolloutState),
) RolloutState {
	return confirmServed(ctx, &f, f.awaitOutcome(ctx, app, selected, report))
}

func (f Follower) awaitOutcome(
	ctx context.Context, app *api.App, selected RolloutSelector, report func(RolloutState),
) (s RolloutState) {
	s.App, s.Outcome, s.Err = Until(ctx, f, api.Apps, app, func(now *api.App) Outcome {
		s.App = now
		s.Rollout, s.Outcome = selected(now)
		report(s)

		return s.Outcome
	})

	return s
}

// confirmServed waits until the nodes route to the pods of a complete rollout. If they are late, f skips this wait for
// further apps, so that a node that hangs costs the time only once.
func confirmServed(ctx context.Context, f *Follower, s RolloutState) RolloutState {
	if s.Outcome == Done && !f.skipsServed {
		s.Outcome, s.Err = f.Served(ctx, api.Apps.Info(), &s.App.Meta)
		f.skipsServed = s.Outcome == NeedsAttention
	}

	return s
}

// Version is Follower.Rollout for an app's rollout of a written config or secret. Use one follower for all its apps.
func Version[O api.Any](
	ctx context.Context, f *Follower, kind *api.Kind[O], written O, app *api.App, report func(RolloutState),
) RolloutState {
	meta := written.GetMeta()
	selected := ofVersion(strings.ToLower(kind.Name)+"/"+meta.Name, api.VersionOf(written), meta.WrittenAt)

	current, done := client.WhileCurrent(ctx, client.Of(f.Client, kind), written, f.NewBackoff())
	defer done()

	s := f.awaitOutcome(current, app, selected, report)
	if s.Err == nil || !errors.Is(context.Cause(current), client.ErrSuperseded) {
		return confirmServed(ctx, f, s)
	}

	// The config or secret has got another version. That may be the rollback of this very rollout, which restores the
	// previous one. The watch may not have shown that failure yet, so read the app again.
	if now, err := client.Of(f.Client, api.Apps).Get(ctx, app.Meta.Namespace, app.Meta.Name); err == nil {
		if rollout, outcome := selected(now); outcome != Ongoing {
			return confirmServed(ctx, f, RolloutState{App: now, Rollout: rollout, Outcome: outcome})
		}
	}

	return RolloutState{App: s.App, Outcome: Superseded}
}

// ofVersion selects the rollout of a version of a content, such as config/web.
func ofVersion(content, hash string, writtenAt time.Time) RolloutSelector {
	return func(app *api.App) (*api.Rollout, Outcome) {
		if len(app.Effective.FollowedUses(content)) == 0 {
			return nil, Unused
		}

		if app.Status.SecretWaits[content].Version == hash {
			return nil, Held
		}

		return judgeRollout(app, app.Status.RolloutOfVersion(content, hash, writtenAt))
	}
}

// OfGeneration selects the rollout of a generation.
func OfGeneration(generation int64) RolloutSelector {
	return func(app *api.App) (*api.Rollout, Outcome) {
		rollout := app.Status.RolloutOf(generation)

		switch observed := app.Status.ObservedGeneration; {
		case observed < generation:
			return judgeRollout(app, nil)
		case observed > generation && rollout == nil: // it was replaced before the controller saw it
			return nil, Superseded
		}

		return judgeRollout(app, rollout)
	}
}

// OfLastChange selects the rollout of the last change of an app. If that has been reverted, it follows the rollback
// to its end, and then selects the rollout that failed.
func OfLastChange(read *api.App) RolloutSelector {
	return func(app *api.App) (*api.Rollout, Outcome) {
		rollout, outcome := OfGeneration(read.Meta.Generation)(app)

		switch st := &app.Status; {
		case rollout == nil || outcome == Superseded || !st.Rollout.IsRollback():
			// There is no rollback of this change to follow.
		case st.Rollout.Phase == api.RolloutInProgress:
			return judgeRollout(app, &st.Rollout)
		case st.HasRolledBack():
			// The newest entry of the history is the rollout that failed.
			return judgeRollout(app, &st.History[0])
		}

		return rollout, outcome
	}
}

// AfterHolds is like selected, but a complete rollout does not count while the app has yet to get a held secret.
// A new version of a secret is held back from an app until a job or stateful app has run with it, see api.ReleasedKey.
func AfterHolds(selected RolloutSelector) RolloutSelector {
	return func(app *api.App) (*api.Rollout, Outcome) {
		rollout, outcome := selected(app)
		if outcome == Done && len(app.Status.SecretWaits) > 0 {
			return judgeRollout(app, nil)
		}

		return rollout, outcome
	}
}

// OfRestart selects the rollout of the restart that a written intent requests.
func OfRestart(intent api.Intent) RolloutSelector {
	return func(app *api.App) (*api.Rollout, Outcome) {
		rollout := app.Status.RolloutOfRestart(intent.Restart)

		// An app stores only the newest request. One that was overwritten before its rollout began never gets one.
		if rollout == nil && !app.Status.Intent.Restart.Equal(intent.Restart) {
			return nil, Superseded
		}

		return judgeRollout(app, rollout)
	}
}

// OfNumber selects a rollout that may not have started yet.
func OfNumber(number int64) RolloutSelector {
	return func(app *api.App) (*api.Rollout, Outcome) {
		rollout := app.Status.RolloutOfNumber(number)
		if rollout == nil && app.Status.Rollout.Number > number {
			return nil, Superseded
		}

		return judgeRollout(app, rollout)
	}
}

// judgeRollout returns a rollout of an app with its outcome. rollout is nil if it has not started.
func judgeRollout(app *api.App, rollout *api.Rollout) (*api.Rollout, Outcome) {
	if app.Status.IsPaused() && !api.Deref(rollout).Phase.Terminal() {
		return rollout, Paused
	}

	switch api.Deref(rollout).Phase {
	case api.RolloutComplete:
		return rollout, Done
	case api.RolloutRolledBack:
		return rollout, RolledBack
	case api.RolloutFailed, api.RolloutPaused:
		return rollout, Failed
	case api.RolloutSuperseded:
		return rollout, Superseded
	case api.RolloutInProgress:
		if needsPromotion(app, rollout) {
			return rollout, AwaitsPromotion
		}
	}

	return rollout, Ongoing
}

// needsPromotion reports whether a rollout is held until a person acts.
func needsPromotion(app *api.App, rollout *api.Rollout) bool {
	// Until the controller has seen a decision or a newer spec, the status still shows the canary as held.
	st := &app.Status
	isDecided := st.Intent.Promote == rollout.Number || st.Intent.Abort == rollout.Number
	isReplaced := st.ObservedGeneration < app.Meta.Generation

	return !rollout.HeldSince.IsZero() && PromotionDelay(app) == 0 && !isDecided && !isReplaced
}

// PromotionDelay returns after how long a healthy canary of an app promotes itself, or 0 if it does not.
func PromotionDelay(app *api.App) time.Duration {
	return api.Deref(app.Effective.Update).AutoPromote.D()
}
