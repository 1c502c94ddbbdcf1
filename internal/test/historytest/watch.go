package historytest

import (
	"context"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// Watch watches all objects of a history, and fails the test if a change is missing. A
// watch that cannot continue where it stopped must return an error.
func Watch(ctx context.Context, t testing.TB, cl *client.Client) {
	tokens := client.Of(cl, api.Tokens)

	last := map[string]api.Meta{}
	from := int64(0)
	reported := map[string]int64{} // revision of the last event by name
	for ctx.Err() == nil {
		if from == 0 {
			items, rev, err := tokens.List(ctx, "", nil)
			if err != nil {
				continue
			}

			clear(last)

			for _, o := range items {
				last[o.Meta.Name] = o.Meta
			}

			from = rev
		}

		for ev, err := range tokens.Watch(ctx, "", nil, from) {
			if api.Is(err, api.Gone) {
				from = 0
			}

			if err != nil {
				break
			}

			if ev.Revision < from {
				t.Errorf("a watch from revision %d returned an event of revision %d", from, ev.Revision)
			}

			from = max(from, ev.ResumeFrom())
			if ev.Type == api.EventBookmark || !isHistoryToken(ev.Object.Meta.Name) {
				continue
			}

			is := ev.Object.Meta
			if ev.Revision <= reported[is.Name] {
				continue // after an interruption, the events of the last revision are repeated
			}

			reported[is.Name] = ev.Revision
			was, had := last[is.Name]
			switch {
			case ev.Type == api.EventDelete:
				if !had || was.UID != is.UID {
					t.Errorf("got the deletion of %s without its creation", is.Name)
				}

				delete(last, is.Name)
				continue
			case had && was.UID == is.UID && is.Generation != was.Generation+1,
				had && was.UID != is.UID, !had && is.Generation != 1:
				t.Errorf("%s is at generation %d after %d (uid %s, %s)",
					is.Name, is.Generation, was.Generation, is.UID, was.UID)
			}

			last[is.Name] = is
		}
	}
}

// isHistoryToken reports whether a token belongs to a history.
func isHistoryToken(name string) bool {
	return strings.HasPrefix(name, "tr") || strings.HasPrefix(name, "keep-")
}
