package namespace

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	// maxWarning is how long before its expiry a namespace has a warning. It is at most a quarter of its life.
	maxWarning = 24 * time.Hour
	// expiryInterval is the longest time between two checks of an expiry. No event tells that the protection of
	// an object was lifted.
	expiryInterval = time.Minute
)

// expiry is the next step for a namespace that is not being deleted.
type expiry struct {
	at           time.Time // zero: never
	warnedAt     time.Time // zero: it is too early for the warning
	isDue        bool
	requeueAfter time.Duration
}

// computeExpiry returns when a namespace expires. warnedAt is when this leader began to warn of it, or zero.
// The time between warnedAt and now is measured with the monotonic clock.
func computeExpiry(ns *api.Namespace, warnedAt, now time.Time) expiry {
	life := ns.Effective.ExpiresAfter.D()
	if life == 0 {
		return expiry{}
	}

	deadline := ns.Meta.WrittenAt.Add(life)
	warning := min(life/4, maxWarning)

	if left := deadline.Sub(now) - warning; left > 0 {
		return expiry{at: deadline, requeueAfter: min(left, expiryInterval)}
	}

	if warnedAt.IsZero() {
		warnedAt = now
	}

	e := expiry{at: deadline, warnedAt: warnedAt, requeueAfter: expiryInterval}

	// This leader must have warned before it deletes, also after the cluster was off or restored. The notice is shorter
	// than the warning, so that a warning that began on time does not postpone the deletion.
	notice := clock.Notice(life)
	if earliest := warnedAt.Add(notice).UTC().Truncate(time.Millisecond); earliest.After(deadline) {
		e.at = earliest
	}

	left := max(deadline.Sub(now), notice-now.Sub(warnedAt))
	e.isDue = left <= 0

	if !e.isDue {
		e.requeueAfter = min(left, expiryInterval)
	}

	return e
}

// status returns the part of a namespace's status that reports the expiry.
func (e expiry) status() api.NamespaceStatus {
	status := api.NamespaceStatus{ExpiresAt: e.at}
	if !e.warnedAt.IsZero() {
		status.Reason = api.ReasonExpiring
		status.Message = fmt.Sprintf("expires at %s, and is then deleted with all its objects: "+
			"to extend it, apply a change of the namespace, such as of its description", e.at.Format(time.RFC3339))
	}

	return status
}

// planExpiry returns the expiry of a namespace, and remembers when its warning began.
func (c *controller) planExpiry(ns *api.Namespace, doubt clock.Doubt) expiry {
	e := computeExpiry(ns, c.warnedAt[ns.Meta.Name], clock.Now())
	c.warnedAt[ns.Meta.Name] = e.warnedAt

	// The clock may have jumped past the deadline during the warning.
	e.isDue = e.isDue && doubt.Delay(ns.Effective.ExpiresAfter.D()) == 0

	return e
}

// expire deletes a namespace whose expiry is due. It returns why the API refuses that, or "".
func expire(ctx context.Context, r *reconcile.Request, ns *api.Namespace) (refusal string, err error) {
	deletion := &api.BatchDelete{Ref: r.Ref, UID: ns.Meta.UID, Force: true} // Force lifts no deletion protection

	err = r.Commit(ctx, []api.BatchWrite{{Delete: deletion}})
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code == api.Conflict && len(e.Fields) > 0 {
		// The refusal goes into the namespace's own status, so it need not repeat the name.
		return strings.TrimPrefix(e.Fields[0].Message, r.Ref.String()+": "), nil
	}

	if err != nil {
		return "", fmt.Errorf("delete the expired %s: %w", r.Ref, err)
	}

	r.Log.Info("namespace expired", "ref", r.Ref, "expires_after", ns.Effective.ExpiresAfter)

	return "", nil
}
