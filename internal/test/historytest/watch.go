package historytest

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Watch watches all objects of the history, and fails the test if a change is missing. A
// watch that cannot continue where it stopped must return an error.
func (h *History) Watch(ctx context.Context, t testing.TB, cl *client.Client) {
	// The objects of a history are tokens. Answers during a simulated power failure are ignored, see SetPower.
	tokens := client.Of(cl, api.Tokens)

	last := map[string]api.Meta{}
	from := int64(0)               // revision at which the watch resumes; 0: list first
	reported := map[string]int64{} // revision of the last event by name
	for ctx.Err() == nil {
		if from == 0 {
			items, rev, err := tokens.List(ctx, "", nil)
			if err != nil || h.powerOff.Load() {
				_ = wait.Sleep(ctx, 20*time.Millisecond) // the loop checks the context
				continue
			}

			clear(last)

			for _, o := range items {
				last[o.Meta.Name] = o.Meta
			}

			from = rev
		}

		for event, err := range client.Watch(ctx, tokens, "", nil, from) {
			if api.Is(err, api.Gone) {
				from = 0
			}

			if err != nil || h.powerOff.Load() {
				break
			}

			if event.Revision < from {
				t.Errorf("a watch from revision %d returned an event of revision %d", from, event.Revision)
			}

			from = max(from, event.ResumeFrom())
			if event.Type == api.EventBookmark || !isHistoryToken(event.Object.Meta.Name) {
				continue
			}

			meta := event.Object.Meta
			if event.Revision <= reported[meta.Name] {
				continue // after an interruption, the events of the last revision are repeated
			}

			reported[meta.Name] = event.Revision

			if event.Type == api.EventDelete {
				checkDeletion(t, last, meta)
				delete(last, meta.Name)
			} else {
				checkGeneration(t, last, meta)
				last[meta.Name] = meta
			}
		}
	}
}

// checkDeletion fails the test unless the deleted object is the last one with its name.
func checkDeletion(t testing.TB, last map[string]api.Meta, deleted api.Meta) {
	if previous, existed := last[deleted.Name]; !existed || previous.UID != deleted.UID {
		t.Errorf("got the deletion of %s without its creation", deleted.Name)
	}
}

// checkGeneration fails the test unless a written object is new, or the next generation of the last one.
func checkGeneration(t testing.TB, last map[string]api.Meta, written api.Meta) {
	previous, existed := last[written.Name]
	isOtherObject := existed && previous.UID != written.UID

	if isOtherObject || written.Generation != previous.Generation+1 {
		t.Errorf("%s is at generation %d after %d (uid %s, %s)",
			written.Name, written.Generation, previous.Generation, written.UID, previous.UID)
	}
}

// isHistoryToken reports whether a token belongs to a history.
// Its clients compete for the names tr<round>-<n>, and create each keep-<client>-<n> only once.
func isHistoryToken(name string) bool {
	return strings.HasPrefix(name, "tr") || strings.HasPrefix(name, "keep-")
}
