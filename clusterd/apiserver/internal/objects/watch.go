package objects

import (
	"bytes"
	"encoding/json"
	"net/http"
	"strconv"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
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

	var from int64
	if f := r.URL.Query().Get("from"); f != "" {
		if from, err = strconv.ParseInt(f, 10, 64); err != nil || from < 0 {
			return api.Errorf(api.BadRequest, "from must be the revision of a list, got %q", f)
		}
	}

	snap, err := r.Latest(h.Cache)
	if err != nil {
		return err
	}

	var first []state.Event
	if from == 0 {
		from = snap.Revision
		snap.Each(sel.Kind.Prefix(sel.Namespace), "", func(o *state.Object) bool {
			if sel.Matches(o) {
				first = append(first, state.Event{Kind: api.EventPut, Revision: o.Meta.Revision, Object: o})
			}

			return true
		})
	} else if from > snap.Revision { // the revision is from before the cluster was restored from a snapshot
		return api.Errorf(api.Gone, "revision %d is newer than the store, which is at revision %d: list again",
			from, snap.Revision)
	}

	eventWriter, inProcess := w.(client.EventWriter)
	inProcess = inProcess && r.Header.Get("Accept") == client.MediaTypeObjects

	watch, ok := h.Cache.Watch(*sel, from, inProcess)
	if !ok {
		return api.Errorf(api.Gone, "changes since revision %d are no longer available: list again", from)
	}

	defer watch.Close()
	r, stop := r.WithRevocation(h.Connections, auth.ReadAction(sel, r.By.Identity))
	defer stop()
	header := w.Header()
	header.Set("Content-Type", "application/x-ndjson")
	header.Set("Cache-Control", "no-store")
	header.Set("X-Accel-Buffering", "no")
	header.Set(api.HeaderRevision, strconv.FormatInt(snap.Revision, 10))

	out := httpapi.NewBoundedWriter(w)
	for {
		events, revision, isExpired := watch.Take()
		events = append(first, events...)
		first = nil

		var failed *api.Error
		if isExpired {
			failed = api.Errorf(api.Gone, "the client reads events too slowly: list again")
		}

		if inProcess {
			shared, err := convertEvents(events, revision, failed)
			if err != nil {
				h.Log.Error("in-process watch failed", "kind", sel.Kind.Info.Plural, "error", err)
				return nil
			}

			if len(shared) > 0 && eventWriter.WriteEvents(shared) != nil {
				return nil
			}
		} else if (len(events) > 0 || failed != nil) && writeEvents(out, events, encode, revision, failed) != nil {
			return nil // the client disconnected or does not read
		}

		if isExpired {
			return nil
		}

		select {
		case <-watch.Ready:
		case <-r.Context().Done():
			return nil
		case <-h.Ended:
			return nil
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
	for _, ev := range events {
		b.WriteString(`{"type":"`)
		b.WriteString(string(ev.Kind))
		b.WriteString(`","revision":`)
		b.WriteString(strconv.FormatInt(ev.Revision, 10))

		if ev.Object != nil {
			b.WriteString(`,"object":`)
			b.Write(encode(ev.Object, nil))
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
		json.NewEncoder(&b).Encode(map[string]any{"type": api.EventError, "revision": revision, "error": failed})
	}

	if _, err := to.Write(b.Bytes()); err != nil {
		return err
	}

	return to.Flush()
}

// convertEvents converts events for a client in the same process. The cache has most of their
// objects in decoded form already.
func convertEvents(events []state.Event, revision int64, failed *api.Error) ([]client.SharedEvent, error) {
	out := make([]client.SharedEvent, 0, len(events)+1)
	for _, ev := range events {
		s := client.SharedEvent{Type: ev.Kind, Revision: ev.Revision}
		if ev.Object != nil {
			var err error
			if s.Object, err = ev.Object.Shared(); err != nil {
				return nil, err
			}
		}

		out = append(out, s)
	}

	if failed != nil {
		out = append(out, client.SharedEvent{Type: api.EventError, Revision: revision, Error: failed})
	}

	return out, nil
}
