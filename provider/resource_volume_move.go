package provider

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

const (
	// moveStallTimeout is how long apply waits for a move that makes no progress. The same apply may yet add the
	// target, or change the other volumes of its pods.
	moveStallTimeout = 20 * time.Second
	// maxMoveFailures is after how many failed attempts apply counts a move as stalled.
	maxMoveFailures = 3
	// startAfterMove is what apply waits for last, in messages about an app.
	startAfterMove = "the start after the move of its volume"
)

// volumeTimeouts are the timeouts of a volume.
type volumeTimeouts struct {
	Create api.Duration `json:"create,omitempty" doc:"Timeout until a volume with from and node is restored." default:"30m"`
	Update api.Duration `json:"update,omitempty" doc:"Timeout until the volume has grown, or has moved to its new node and its pods are ready there." default:"30m"`
	deleteTimeouts
}

// hasMoved reports whether a volume is on its declared node, and nothing is left to wait for.
func hasMoved(v *api.Volume) bool {
	// Without a declared node, the move was not requested by this configuration, so apply does not wait for it.
	isVerifying := v.Effective.Node != "" && v.Status.Move.Step == api.MoveVerifying
	return !api.IsMisplaced(v) && !isVerifying
}

// isMoveStalled reports whether a move needs a person, as far as one can tell.
func isMoveStalled(v *api.Volume) bool {
	switch move := v.Status.Move; move.Reason {
	case api.ReasonMoveNoTarget, api.ReasonMoveBlocked, api.ReasonMoveNeedsConsent:
		return true
	case api.ReasonMoveFailed:
		return move.Failures >= maxMoveFailures
	default:
		return move.Step == api.MoveMismatch
	}
}

func formatMoveProgress(v *api.Volume) string {
	return "it " + cmp.Or(api.DescribeMove(v), "waits for the cluster to start its move")
}

// newMoveFailure returns that a volume is not yet on its declared node.
func newMoveFailure(v *api.Volume) *failure {
	return newFailure(follow.Ongoing, v.Ref(),
		"Volume "+formatID(&v.Meta)+" has not moved to node "+v.Effective.Node,
		toSentence(formatMoveProgress(v))+" The move continues in the cluster.")
}

// followMove waits until a volume is on its declared node, and the apps that mount it have recovered.
func followMove(ctx context.Context, r *kindResource[*api.Volume], v *api.Volume) *failure {
	if hasMoved(v) {
		return nil
	}

	apps := &appResource{kind: api.Apps, cluster: r.cluster, objects: client.Edit(r.cluster.client, api.Apps)}

	// Read the apps before the move stops their pods, to know how many must become ready again.
	before, _, _ := apps.objects.List(ctx, v.Meta.Namespace, nil) // the token may not read apps

	if f := awaitMoved(ctx, r, v); f != nil {
		return f
	}

	var first *failure

	for _, app := range before {
		if slices.Contains(app.Effective.VolumeNames(api.DesiredAwake(app)), v.Meta.Name) {
			first = cmp.Or(first, awaitRecovered(ctx, apps, app))
		}
	}

	return first
}

// awaitRecovered waits until an app has as many ready pods as before a move, for at most its update.deadline. A
// failure is only a warning, because the same apply may change the app next.
func awaitRecovered(ctx context.Context, apps *appResource, before *api.App) *failure {
	ctx, cancel := context.WithTimeout(ctx, api.Deref(before.Effective.Update).Deadline.D())
	defer cancel()

	app, err := apps.objects.Get(ctx, before.Meta.Namespace, before.Meta.Name)
	if api.Is(err, api.NotFound) {
		return nil
	}

	var f *failure

	if err != nil {
		f = newWatchFailure("App "+formatID(&before.Meta), startAfterMove, err)
	} else {
		_, f = awaitEnd(ctx, apps, app, process[*api.App]{
			name:     startAfterMove,
			progress: formatProgress,
			advice:   "The volume has moved.",
		}, func(now *api.App) bool {
			return now.Status.Ready >= min(before.Status.Ready, now.Status.Desired)
		})
	}

	if f == nil || f.outcome == follow.Deleted {
		return nil
	}

	f.outcome = follow.NeedsAttention

	return f
}

// awaitMoved waits until a volume is on its declared node.
func awaitMoved(ctx context.Context, r *kindResource[*api.Volume], v *api.Volume) *failure {
	move := process[*api.Volume]{
		name:     "the move",
		progress: formatMoveProgress,
		advice:   "To continue waiting, apply again, or increase timeouts.update.",
	}

	v, f := awaitUnlessStalled(ctx, r, v, move, hasMoved, isMoveStalled, moveStallTimeout)

	switch {
	case f != nil:
		return f
	case !hasMoved(v):
		return newMoveFailure(v)
	case v.Status.Move.Step == api.MoveMismatch:
		return newFailure(follow.Failed, v.Ref(),
			"Volume "+formatID(&v.Meta)+": the final comparison of its move has failed",
			toSentence(formatMoveProgress(v)))
	}

	return nil
}
