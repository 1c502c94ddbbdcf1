package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-log/tflog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/notice"
)

// failure describes why an object does not run as declared.
type failure struct {
	outcome follow.Outcome
	object  api.Ref // for commands that show more; may be empty
	summary string
	detail  string
	logs    string // command for the log of the pod that has failed; may be empty
	// noDataCause is the detail without advice, if the object is a volume that got no data. That has nothing to
	// protect, so a failed creation deletes it.
	noDataCause string
}

func newFailure(outcome follow.Outcome, object api.Ref, summary, detail string) *failure {
	return &failure{outcome: outcome, object: object, summary: summary, detail: detail}
}

// newWarning returns a failure that fails no apply, and that suggests no commands.
func newWarning(summary, detail string) *failure {
	return newFailure(follow.NeedsAttention, api.Ref{}, summary, detail)
}

// withLogOf makes the failure suggest the log of the pod in a cause, which may be nil. After a rollback, the log of
// the app is that of the previous version.
func (f *failure) withLogOf(cause *api.Cause) *failure {
	f.logs = explain.LogsCommand(cause, f.object.Namespace)
	return f
}

// isWarning reports whether the failure is shown as a warning, because the object itself is not broken. An error during
// a creation would make Terraform replace the object. After a failure that is no warning, the next apply has to retry
// or wait.
func (f *failure) isWarning() bool {
	return f.outcome == follow.NeedsAttention || f.outcome == follow.AwaitsPromotion || f.outcome == follow.Interrupted
}

// addTo adds the failure to diags as an error or a warning.
func (f *failure) addTo(diags *diag.Diagnostics) {
	if f.isWarning() {
		f.addWarning(diags)
	} else {
		diags.AddError(f.summary, f.formatDetail())
	}
}

func (f *failure) addWarning(diags *diag.Diagnostics) {
	diags.AddWarning(f.summary, f.formatDetail())
}

// formatDetail returns the detail with commands that show more about the object.
func (f *failure) formatDetail() string {
	if f.object.Name == "" {
		return f.detail
	}

	object := strings.ToLower(f.object.Kind) + "/" + f.object.Name
	if f.object.Namespace != "" {
		object += " -n " + f.object.Namespace
	}

	// Only these kinds of resources are supported by both why and logs.
	switch {
	case f.object.Kind != api.Apps.Name && f.object.Kind != api.Jobs.Name && f.object.Kind != api.Routes.Name:
		return f.detail + "\n\nMore:\n  clusterd describe " + object
	case f.logs != "" && strings.Contains(f.detail, f.logs): // the fix has the command
		return f.detail + "\n\nMore:\n  clusterd why " + object
	}

	return f.detail + "\n\nMore:\n  clusterd why " + object + "\n  " + cmp.Or(f.logs, "clusterd logs "+object)
}

// watch calls handle with each state of o until handle returns true. The first state is o
// itself, and nil means that the object no longer exists. watch reconnects after a restart of
// the cluster. It returns an error if ctx ends, or if the cluster rejects the request, for
// example because the token has expired.
func (r *kindResource[O]) watch(ctx context.Context, o O, handle func(O) (done bool)) error {
	// Other resources of this apply may be retrying a rejected write. BeginWork keeps them from timing out meanwhile.
	defer r.cluster.waiter.BeginWork()()

	return client.Follow(ctx, &r.objects.Kind, o, r.newBackoff(ctx, o), handle)
}

// newBackoff returns how a wait for o continues while the cluster does not respond.
func (r *kindResource[O]) newBackoff(ctx context.Context, o O) *client.Backoff {
	return &client.Backoff{
		GiveUpAfter: client.OutageLimit,
		Report: func(why error) {
			tflog.Warn(ctx, "cluster is not responding", map[string]any{
				"waits_for": r.formatObject(o.GetMeta()),
				"error":     why.Error(),
			})
			r.reportProgress("the cluster is not responding: " + why.Error())
		},
	}
}

// newFollower returns the follower for a wait for o.
func (r *kindResource[O]) newFollower(ctx context.Context, o O) follow.Follower {
	return follow.Follower{
		Client:     r.cluster.client,
		NewBackoff: func() *client.Backoff { return r.newBackoff(ctx, o) },
	}
}

// reportProgress shows a message to the user, if Terraform can do that.
func (r *kindResource[O]) reportProgress(message string) {
	if r.sendProgress != nil {
		r.sendProgress(message)
	}
}

// newProgressLog returns a function that logs and shows the progress of a wait for o whenever it changes.
func (r *kindResource[O]) newProgressLog(ctx context.Context, o O) func(progress string) {
	ref := r.getRef(o.GetMeta()).String()
	logged := ""

	return func(progress string) {
		if progress != logged {
			notice.SetWaitFunc(ctx, func(ctx context.Context) string { return r.describeWait(ctx, o, progress) })
			tflog.Info(ctx, "waiting for object", map[string]any{"ref": ref, "progress": progress})
			r.reportProgress(progress)
			logged = progress
		}
	}
}

// describeWait returns what clusterd why says about an object for which apply waits, or else its progress.
func (r *kindResource[O]) describeWait(ctx context.Context, o O, progress string) string {
	if explain.IsSupported(r.kind.Name) {
		x, err := r.cluster.client.Explain(ctx, r.getRef(o.GetMeta()), nil)
		if err == nil && x.State != api.StateHealthy {
			return explain.DescribeWait(x)
		}
	}

	return r.formatObject(o.GetMeta()) + ": " + progress
}

// readCauses returns what explain.FailureLines needs from the server for the cause of a failure, which may be nil.
func (r *kindResource[O]) readCauses(ctx context.Context, o O, cause *api.Cause) []api.Finding {
	if !explain.NeedsServer(cause) {
		return nil
	}

	// Without the explanation, the fix is only less specific.
	x, _ := r.cluster.client.Explain(ctx, r.getRef(o.GetMeta()), nil)

	return x.Causes
}

// process describes what apply waits for, such as a rollout.
type process[O api.Any] struct {
	name     string         // for messages, such as "the rollout"
	progress func(O) string // current state in a few words
	advice   string         // what to do if the process takes too long
}

// awaitEnd waits until a process has ended, and logs its progress. It returns the last state
// of the object, and a failure if the wait ended early.
func awaitEnd[O api.Any](
	ctx context.Context, r *kindResource[O], o O, p process[O], hasEnded func(O) bool,
) (O, *failure) {
	// As in watch, other resources must not time out during this wait.
	defer r.cluster.waiter.BeginWork()()

	log := r.newProgressLog(ctx, o)

	last, outcome, err := follow.Until(ctx, r.newFollower(ctx, o), r.kind, o, func(now O) follow.Outcome {
		log(p.progress(now))

		if hasEnded(now) {
			return follow.Done
		}

		return follow.Ongoing
	})

	return last, p.explain(r, last, outcome, err)
}

// awaitServed waits until the nodes route to the ready pods of o. The result is only a warning.
func awaitServed[O api.Any](ctx context.Context, r *kindResource[O], o O) *failure {
	defer r.cluster.waiter.BeginWork()()

	outcome, err := r.newFollower(ctx, o).Served(ctx, r.kind.Info(), o.GetMeta())
	update := process[O]{name: "the update of the nodes", progress: func(O) string { return "it was written" }}

	return update.explain(r, o, outcome, err)
}

// explain describes the outcomes that all processes have in common. It returns nil for Done.
func (p process[O]) explain(r *kindResource[O], last O, outcome follow.Outcome, err error) *failure {
	m := last.GetMeta()
	object := human.Capitalize(r.formatObject(m))

	switch outcome {
	case follow.Done:
		return nil
	case follow.NeedsAttention:
		// Only awaitServed has this outcome, and it always comes with an error.
		return newWarning(object+" is not served by all nodes yet", toSentence(err.Error()))
	case follow.Deleted:
		// The Ref is empty because no command could show more about a deleted object.
		return newFailure(outcome, api.Ref{}, object+": deleted during "+p.name,
			"Another client deleted it. Plan again to see its current state.")
	case follow.Superseded:
		return newFailure(outcome, r.getRef(m), object+": "+p.name+" was superseded",
			"Another client made a newer change or request before it had ended. "+
				describeLastWrite(m)+" Plan again to see the current state.")
	case follow.TimedOut:
		return newFailure(outcome, r.getRef(m), object+": "+p.name+" has not ended in time",
			"It continues in the cluster: "+p.progress(last)+".\n\n"+p.advice)
	}

	f := newWatchFailure(object, p.name, err)
	f.object = r.getRef(m)
	f.detail += " Last known state: " + p.progress(last) + "."

	return f
}

// newWatchFailure returns the failure of a wait that was interrupted, or that lost contact with
// the cluster.
func newWatchFailure(object, process string, err error) *failure {
	const continues = "It continues in the cluster, and the Terraform state has the new configuration."
	if errors.Is(err, context.Canceled) {
		return newFailure(follow.Interrupted, api.Ref{}, object+": interrupted while waiting for "+process, continues)
	}

	return newFailure(follow.Unknown, api.Ref{}, object+": cannot follow "+process,
		toSentence(err.Error())+"\n\n"+continues)
}

// writeIntent writes status.intent of next, which is a request to the controllers, such as for a restart. It returns
// the object once they have started to act on it.
func writeIntent[O api.Any](ctx context.Context, r *kindResource[O], next O, hasStarted func(O) bool) (O, error) {
	last, err := completeWrite(ctx, func(ctx context.Context) (O, error) {
		return r.objects.PutPart(ctx, next, "intent")
	})
	if err != nil {
		return last, err
	}

	err = r.watch(ctx, last, func(now O) bool {
		if now.IsNil() {
			return true // the caller reports the deletion
		}

		last = now

		return hasStarted(now)
	})
	if err != nil {
		return last, fmt.Errorf("the cluster has not started the retry: %w", err)
	}

	return last, nil
}

// awaitUnlessStalled is awaitEnd, but also returns without a failure once the process has been stalled for limit.
func awaitUnlessStalled[O api.Any](
	ctx context.Context, r *kindResource[O], o O, p process[O], hasEnded, isStalled func(O) bool, limit time.Duration,
) (_ O, f *failure) {
	// Each round waits until the process ends, stalls or resumes. Only a round that begins stalled has a time limit.
	for f == nil && !hasEnded(o) {
		wasStalled := isStalled(o)
		hasChanged := func(now O) bool { return hasEnded(now) || isStalled(now) != wasStalled }

		limited, cancel := context.WithCancel(ctx)
		if wasStalled {
			time.AfterFunc(limit, cancel)
		}

		o, f = awaitEnd(limited, r, o, p, hasChanged)
		hasReachedLimit := limited.Err() != nil && ctx.Err() == nil

		cancel()

		if f != nil && hasReachedLimit {
			return o, nil
		}
	}

	return o, f
}
