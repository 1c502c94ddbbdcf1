package objects

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"strconv"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ServeWatch streams changes as lines of JSON. With ?from=R it starts after revision R. Otherwise it
// first sends a put event for each existing object. A delete event has the last version of the
// object. A bookmark means that all events up to its revision were sent. A client that reads too
// slowly gets an error event with code 410 Gone, and has to list again.
func (h *Handler) ServeWatch(w http.ResponseWriter, r *httpapi.Request, sel *state.Selector) error {
	encode, err := chooseEncoder(r)
	if err != nil {
		return err
	}

	from, err := parseFrom(r)
	if err != nil {
		return err
	}

	snap, err := r.Latest(h.Cache)
	if err != nil {
		return err
	}

	if from > snap.Revision { // the revision is from before the cluster was restored from a snapshot
		return api.Errorf(api.Gone, "revision %d is newer than the store, which is at revision %d: list again",
			from, snap.Revision)
	}

	var existing []state.Event
	if from == 0 {
		from = snap.Revision
		existing = listAsEvents(snap, sel)
	}

	watcher, ok := h.Cache.Watch(*sel, from)
	if !ok {
		return api.Errorf(api.Gone, "changes since revision %d are no longer available: list again", from)
	}

	defer watcher.Close()

	r, stop := r.WithRevocation(h.Connections, auth.ReadAction(sel, r.By.Identity))
	defer stop()

	header := w.Header()
	header.Set("Content-Type", "application/x-ndjson")
	header.Set("Cache-Control", "no-store")
	header.Set("X-Accel-Buffering", "no")
	header.Set(api.HeaderRevision, strconv.FormatInt(snap.Revision, 10))

	h.streamEvents(r.Context(), watcher, existing, httpapi.NewBoundedWriter(w), encode)

	return nil
}

// parseFrom returns the revision after which a watch starts, or 0.
func parseFrom(r *httpapi.Request) (int64, error) {
	text := r.URL.Query().Get("from")
	if text == "" {
		return 0, nil
	}

	from, err := strconv.ParseInt(text, 10, 64)
	if err != nil || from < 0 {
		return 0, api.Errorf(api.BadRequest, "from must be the revision of a list, got %q", text)
	}

	return from, nil
}

// listAsEvents returns a put event for each selected object.
func listAsEvents(snap *state.Snapshot, sel *state.Selector) (events []state.Event) {
	snap.Each(sel.Kind.Prefix(sel.Namespace), "", func(o *state.Object) bool {
		if sel.Matches(o) {
			events = append(events, state.Event{Kind: api.EventPut, Revision: o.Meta.Revision, Object: o})
		}

		return true
	})

	return events
}

// streamEvents sends first, and then the events of watcher, until the watch or the server ends.
func (h *Handler) streamEvents(
	ctx context.Context, watcher *state.Watcher, first []state.Event, to *httpapi.BoundedWriter, encode encoder,
) {
	for {
		events, revision, isExpired := watcher.Take()
		events = append(first, events...)
		first = nil

		if isExpired {
			tooSlow := api.Errorf(api.Gone, "the client reads events too slowly: list again")
			_ = writeEvents(to, events, encode, revision, tooSlow) // the watch ends in any case

			return
		}

		if len(events) > 0 {
			if err := writeEvents(to, events, encode, revision, nil); err != nil {
				return // the client disconnected or does not read
			}
		}

		select {
		case <-watcher.Ready:
		case <-ctx.Done():
			return
		case <-h.Ended:
			return
		}
	}
}

// writeEvents writes events as lines of JSON, in chunks: the first events of a watch can be all
// objects of a kind, which should not be in memory twice.
func writeEvents(
	to *httpapi.BoundedWriter,
	events []state.Event,
	encode encoder,
	revision int64,
	failed *api.Error,
) error {
	var b bytes.Buffer
	for _, event := range events {
		b.WriteString(`{"type":"`)
		b.WriteString(string(event.Kind))
		b.WriteString(`","revision":`)
		b.WriteString(strconv.FormatInt(event.Revision, 10))

		if event.Object != nil {
			b.WriteString(`,"object":`)
			b.Write(encode(event.Object, nil))
		}

		b.WriteString("}\n")

		if b.Len() >= httpapi.MaxChunk {
			if _, err := to.Write(b.Bytes()); err != nil {
				return err
			}

			b.Reset()
		}
	}

	if failed != nil {
		failed.Title = http.StatusText(int(failed.Code))

		event := map[string]any{"type": api.EventError, "revision": revision, "error": failed}
		if err := json.NewEncoder(&b).Encode(event); err != nil {
			return err
		}
	}

	if _, err := to.Write(b.Bytes()); err != nil {
		return err
	}

	return to.Flush()
}
