package explain

import (
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// rollbackNote is how long a rollback that has ended well is mentioned.
const rollbackNote = 24 * time.Hour

// ListNotes returns what teams should know, although nothing is broken. clusterd status prints it below the problems.
func ListNotes(objects []api.Any, now time.Time) (notes []api.Note) {
	for _, o := range objects {
		if a, isApp := o.(*api.App); isApp && !a.Meta.IsDeleting() {
			for _, message := range listAppNotes(a, now) {
				notes = append(notes, api.Note{Object: a.Ref(), Message: message})
			}
		}

		if ns, isNamespace := o.(*api.Namespace); isNamespace && ns.Status.Pause.Phase != "" {
			notes = append(notes, api.Note{Object: ns.Ref(), Message: describePause(ns)})
		}
	}

	return notes
}

func describePause(ns *api.Namespace) string {
	pause := ns.Status.Pause

	message := fmt.Sprintf("is %s since %s", pause.Phase, pause.Since.UTC().Format(time.RFC3339))
	if pause.Message != "" {
		message += ": " + pause.Message
	}

	if pause.Phase == api.Paused {
		message += ". To resume it: " + api.ResumeCommand(ns.Meta.Name)
	}

	return message
}

func listAppNotes(a *api.App, now time.Time) (notes []string) {
	st := &a.Status

	if st.HasRolledBack() && clock.Since(st.History[0].EndedAt, now) < rollbackNote {
		failed := &st.History[0]

		if api.Deref(failed.Cause).Reason != api.ReasonAborted && !isBehindAfterRollback(st) {
			notes = append(notes, fmt.Sprintf("was rolled back, because generation %d has failed. "+
				"If your configuration still has that change, the next apply tries it again. Otherwise nothing is "+
				"left to do. This note ends with the next rollout, or after a day. For the cause: %s",
				failed.Generation, whyCommand(a.Ref())))
		}
	}

	if container := st.KilledAtStop; container != "" {
		// The kernel gives process 1 no default action for a signal, so a program without a handler never ends.
		fix := "If it has no handler for the signal, set init_process = true. " +
			"If it needs more time, raise stop.grace_period."
		if api.Deref(a.Effective.All()[container].InitProcess) {
			fix = "Let the program exit on the signal, or raise stop.grace_period."
		}

		notes = append(notes, fmt.Sprintf("stops slowly: container %s still ran at the end of the grace period "+
			"after its stop signal, and was killed. %s", container, fix))
	}

	return notes
}
