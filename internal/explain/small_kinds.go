package explain

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// This file has the diagnoses of the kinds that depend on no other object.

const (
	day = 24 * time.Hour

	tokenWarning = 14 * day // before a token expires; at most a quarter of its life
	tokenInUse   = 35 * day // after its last use, which covers a monthly pipeline
)

func (d *diagnosis) diagnoseNamespace(ns *api.Namespace) {
	st := &ns.Status

	// It keeps its data, and its apps keep running.
	if st.Reason == api.ReasonExpiryBlocked {
		d.addProblem(api.Finding{
			Reason:  st.Reason,
			Since:   st.ExpiresAt,
			Message: "still exists after its expiry",
			Detail:  "it " + st.Message,
		})
	}

	if st.Pause.Phase == "" {
		return
	}

	note := api.Finding{Reason: api.ReasonPaused, Since: st.Pause.Since, Detail: st.Pause.Message}
	note.Message = "is " + string(st.Pause.Phase)
	d.activity = api.ObjectState{State: api.StateProgressing, Reason: api.Reason(st.Pause.Phase), Since: note.Since}

	if st.Pause.Phase == api.Paused {
		note.Advice = advise("To resume it: %s", act("resume", d.object))
		d.activity = api.ObjectState{State: api.StatePaused, Since: note.Since}
	}

	d.addNote(note)
}

func (d *diagnosis) diagnoseNotification(n *api.Notification) {
	// A passive cluster sends none, so it could not clear a failure from before the restore.
	failure := n.Status.Failure()
	if failure == nil || d.cluster.IsPassive {
		return
	}

	message := "cannot call its webhook"

	switch {
	case n.Status.URLFailure == nil:
		message = "cannot call its heartbeat"
	case failure.Reason == api.ReasonMessageRefused:
		message = "could send only a summary to its webhook"
	}

	d.addProblem(api.Finding{
		Reason:    api.ReasonNotificationFailing,
		RootCause: failure.Reason,
		Since:     failure.Since,
		Message:   message,
		Detail:    failure.Message,
	})
}

// diagnoseToken warns that a token which is in use expires soon. Logins and runs of Terraform get a new token by
// themselves, and one for at most a day is meant to end.
func (d *diagnosis) diagnoseToken(t *api.Token) {
	now := d.cluster.Now
	life := t.Spec.ExpiresAt.Sub(t.Meta.CreatedAt)
	warnAt := t.Spec.ExpiresAt.Add(-min(tokenWarning, life/4))

	isLasting := t.Spec.Login == nil && !t.Spec.Joins() && life > day
	isEnding := now.After(warnAt) && now.Before(t.Spec.ExpiresAt)

	if isLasting && isEnding && now.Sub(t.Status.LastUsed) <= tokenInUse {
		d.addProblem(newCause(d.object, api.ReasonExpiring,
			"is in use, and expires at "+t.Spec.ExpiresAt.UTC().Format(time.RFC3339),
			"To keep the access, set a later expires_at in its clusterd_token, "+
				"or give its user a new token and delete this one."))
	}
}

func (d *diagnosis) diagnoseImage(i *api.Image) {
	if i.Status.IsLost() {
		d.addProblem(newCause(d.object, api.ReasonImageLost, "is in use, but no live node has it",
			"Start a node that had "+api.ShortImage(i.Spec.Reference())+", or run clusterd image load again."))
	}
}
