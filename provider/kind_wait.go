package provider

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-log/tflog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// failure describes why an object does not run as declared.
type failure struct {
	object  api.Ref // for commands that show more; may be empty
	summary string
	detail  string
	// deleted means that the object no longer exists.
	deleted bool
	// reverted means that the cluster has restored the previous declaration.
	reverted bool
	// pending means that the object has no error, but needs a decision or more time. It is
	// reported as a warning, because Terraform replaces objects whose creation had an error.
	pending bool
	// awaitsPromotion means that a canary is waiting for a user to promote it.
	awaitsPromotion bool
	// superseded means that a newer write replaced this one before it was rolled out.
	superseded bool
	// unfinished means that the next apply has to retry or wait.
	unfinished bool
	// unknownOutcome means that the cluster stopped responding before the end.
	unknownOutcome bool
	// hasNoData means that the object is a volume with nothing to protect, so a failed creation deletes it.
	hasNoData bool
}

// addTo adds the failure to diags as an error, or as a warning if it is pending.
func (f *failure) addTo(diags *diag.Diagnostics) {
	if f.pending {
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

	if f.object.Kind == api.Apps.Name || f.object.Kind == api.Jobs.Name || f.object.Kind == api.Routes.Name {
		return f.detail + "\n\nMore:\n  clusterd why " + object + "\n  clusterd logs " + object
	}

	return f.detail + "\n\nMore:\n  clusterd describe " + object
}

// outageLimit is how long apply waits for a cluster that does not respond. A restart of its
// servers is shorter.
const outageLimit = 5 * time.Minute

// watch calls handle with each state of o until handle returns true. The first state is o
// itself, and nil means that the object no longer exists. watch reconnects after a restart of
// the cluster. It returns an error if ctx ends, or if the cluster rejects the request, for
// example because the token has expired.
func (r *kindResource[O]) watch(ctx context.Context, o O, handle func(O) (done bool)) error {
	defer r.cluster.waiter.BeginWork()()

	return client.Follow(ctx, r.objects, o, r.newBackoff(ctx, o), handle)
}

// newBackoff returns how a wait for o continues while the cluster does not respond.
func (r *kindResource[O]) newBackoff(ctx context.Context, o O) *client.Backoff {
	return &client.Backoff{
		GiveUpAfter: outageLimit,
		Report: func(why error) {
			tflog.Warn(ctx, "cluster is not responding", map[string]any{
				"waits_for": r.formatObject(o.GetMeta()),
				"error":     why.Error(),
			})
			r.reportProgress("the cluster is not responding: " + why.Error())
		},
	}
}

// reportProgress shows a message to the user, if Terraform can do that.
func (r *kindResource[O]) reportProgress(message string) {
	if r.sendProgress != nil {
		r.sendProgress(message)
	}
}

// process is what apply waits for, such as a rollout.
type process[O api.Any] struct {
	name     string         // for messages, such as "the rollout"
	progress func(O) string // current state in a few words
	hasEnded func(O) bool
	advice   string // what to do if the process takes too long
}

// awaitEnd waits until a process has ended, and logs its progress. It returns the last state
// of the object, and a failure if the wait ended early.
func awaitEnd[O api.Any](ctx context.Context, r *kindResource[O], o O, p process[O]) (last O, f *failure) {
	last = o
	logged := ""
	deleted := false

	err := r.watch(ctx, o, func(now O) bool {
		deleted = now.IsNil() || now.GetMeta().UID != o.GetMeta().UID || now.GetMeta().IsDeleting()
		if deleted {
			return true
		}

		last = now
		if progress := p.progress(now); progress != logged {
			tflog.Info(ctx, "waiting for object", map[string]any{
				"ref":      r.getRef(o.GetMeta()).String(),
				"progress": progress,
			})

			r.reportProgress(progress)
			logged = progress
		}

		return p.hasEnded(now)
	})

	object := capitalize(r.formatObject(o.GetMeta()))
	switch {
	case deleted:
		return last, &failure{
			deleted: true,
			summary: object + ": deleted during " + p.name,
			detail:  "Another client deleted it. Plan again to see its current state.",
		}
	case errors.Is(err, context.DeadlineExceeded):
		return last, &failure{
			object:  r.getRef(o.GetMeta()),
			summary: object + ": " + p.name + " has not ended in time",
			detail:  "It continues in the cluster: " + p.progress(last) + ".\n\n" + p.advice,
		}
	case err != nil:
		f = newWatchFailure(object, p.name, err)
		f.object = r.getRef(o.GetMeta())
		f.detail += " Last known state: " + p.progress(last) + "."
	}

	return last, f
}

// newWatchFailure returns the failure of a wait that was interrupted, or that lost contact with
// the cluster.
func newWatchFailure(object, process string, err error) *failure {
	const continues = "It continues in the cluster, and the Terraform state has the new configuration."
	if errors.Is(err, context.Canceled) {
		return &failure{
			pending: true,
			summary: object + ": interrupted while waiting for " + process,
			detail:  continues,
		}
	}

	return &failure{
		unknownOutcome: true,
		summary:        object + ": cannot follow " + process,
		detail:         toSentence(err.Error()) + "\n\n" + continues,
	}
}

// newSupersededFailure returns the failure of a write that another one replaced too early. now
// is the current object.
func newSupersededFailure(object string, generation int64, now *api.Meta) *failure {
	return &failure{
		summary: object + ": superseded by another change",
		detail: fmt.Sprintf(
			"%s wrote generation %d at %s, before generation %d was complete. Plan again to see the current state.",
			now.WrittenBy, now.Generation, formatTime(now.WrittenAt), generation,
		),
	}
}

// writeIntent writes the intent in the status of next, such as a restart. It returns the
// object once the controllers have started to act on it.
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
