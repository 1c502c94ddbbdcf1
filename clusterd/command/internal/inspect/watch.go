package inspect

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strconv"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// change is one line of a watch stream, with the object as the server encoded it.
type change struct {
	Type     api.EventType   `json:"type"`
	Revision int64           `json:"revision,omitempty"`
	Object   json.RawMessage `json:"object,omitempty"`
	Error    *api.Error      `json:"error,omitempty"`
}

// resumeFrom returns the revision from which to continue if the watch breaks after this
// change: see api.WatchEvent.
func (ch change) resumeFrom() int64 {
	return api.WatchEvent[api.Any]{Type: ch.Type, Revision: ch.Revision}.ResumeFrom()
}

// watcher prints the objects of a query, and then each change.
type watcher struct {
	env      *cli.Env
	client   *client.Client
	query    cli.Query
	known    map[api.Ref]json.RawMessage // objects as last printed
	revision int64                       // all changes up to this revision are printed
	print    func(...change) error       // gets all objects of a list in one call
	backoff  *client.Backoff
}

func newWatcher(env *cli.Env, cl *client.Client, q cli.Query, show func(...change) error) *watcher {
	return &watcher{
		env:     env,
		client:  cl,
		query:   q,
		known:   map[api.Ref]json.RawMessage{},
		print:   show,
		backoff: env.NewBackoff(),
	}
}

// run lists and then watches until ctx ends. It resumes a broken watch at the last
// revision. If that revision is compacted, it lists again and prints the differences.
func (w *watcher) run(ctx context.Context) error {
	if err := w.list(ctx); err != nil {
		return err
	}

	for {
		err := w.watch(ctx)
		if api.Is(err, api.Gone) {
			err = w.list(ctx)
		}

		if ctx.Err() != nil {
			return nil
		}

		if err != nil {
			err = w.backoff.Wait(ctx, err)
		}

		if err != nil && ctx.Err() == nil {
			return err
		}
	}
}

// list lists the objects and prints the differences from the known ones.
func (w *watcher) list(ctx context.Context) error {
	all := w.query
	all.Name = "" // an object that does not exist yet can be watched, but not read

	objects, revision, err := all.List(ctx, w.client)
	if err != nil {
		return err
	}

	deleted := maps.Clone(w.known)
	var changes []change

	add := func(ch change) error {
		ref, isNew, err := w.record(ch)
		if isNew {
			changes = append(changes, ch)
		}

		delete(deleted, ref)

		return err
	}
	for _, raw := range objects {
		if err := add(change{Type: api.EventPut, Object: raw}); err != nil {
			return err
		}
	}

	for _, raw := range deleted {
		if err := add(change{Type: api.EventDelete, Object: raw}); err != nil {
			return err
		}
	}

	w.revision = revision
	w.updateProgress()

	return w.print(changes...)
}

// record updates the known objects. It reports false for changes that are not to be
// printed: those of other objects, and those that a resumed watch repeats.
func (w *watcher) record(ch change) (ref api.Ref, isNew bool, err error) {
	o := w.query.Kind.New()
	if err := json.Unmarshal(ch.Object, o); err != nil {
		return ref, false, fmt.Errorf("decode %s: %w", w.query.Kind.Info().Name, err)
	}

	ref = o.Ref()
	known, isKnown := w.known[ref]
	switch {
	case w.query.Name != "" && ref.Name != w.query.Name,
		ch.Type == api.EventPut && bytes.Equal(known, ch.Object),
		ch.Type == api.EventDelete && !isKnown:
		return ref, false, nil
	case ch.Type == api.EventDelete:
		delete(w.known, ref)
	default:
		w.known[ref] = ch.Object
	}

	return ref, true, nil
}

// watch prints changes until the stream ends.
func (w *watcher) watch(ctx context.Context) error {
	params := url.Values{"watch": {"true"}, "from": {strconv.FormatInt(w.revision, 10)}}
	for k, v := range w.query.Filter {
		params[k] = v
	}

	resp, err := w.client.Do(ctx, client.Request{
		Method: http.MethodGet,
		Path:   client.Path(w.query.Kind.Info(), w.query.Namespace, ""),
		Query:  params,
	})
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	w.backoff.Reset()

	for d := json.NewDecoder(resp.Body); ; {
		var ch change
		if err := d.Decode(&ch); err != nil {
			return api.Errorf(api.Unready, "watch of %s: %s", w.query.Kind.Info().Plural, err)
		}

		switch ch.Type {
		case api.EventError:
			return ch.Error
		case api.EventPut, api.EventDelete:
			_, isNew, err := w.record(ch)
			w.updateProgress()

			if err == nil && isNew {
				err = w.print(ch)
			}

			if err != nil {
				return err
			}
		}

		w.revision = max(w.revision, ch.resumeFrom())
	}
}

// updateProgress reports that the command waits, as long as there is no object.
func (w *watcher) updateProgress() {
	reason := ""
	if len(w.known) == 0 {
		reason = w.query.String() + ": there are none yet"
	}

	w.env.SetWaiting(reason)
}

// newChangePrinter returns a function that prints changes as rows of a table, or for the
// format json as one JSON object per line.
func (c commands) newChangePrinter(q cli.Query, format string) func(...change) error {
	if format == "json" {
		enc := json.NewEncoder(c.Out)

		return func(changes ...change) error {
			for _, ch := range changes {
				if err := enc.Encode(change{Type: ch.Type, Object: ch.Object}); err != nil {
					return err
				}
			}

			return nil
		}
	}

	var widths []int // of the columns, which grow but never shrink

	return func(changes ...change) error {
		if len(changes) == 0 {
			return nil
		}

		var objects []json.RawMessage
		for _, ch := range changes {
			objects = append(objects, ch.Object)
		}

		t, err := newTable(q, objects, format)
		if err != nil {
			return err
		}

		for i, ch := range changes {
			if last := len(t.Rows[i]) - 1; ch.Type == api.EventDelete {
				t.Rows[i][last] += " (deleted)"
			}
		}

		if widths != nil {
			t.Header = nil
		}

		widths = t.Widths(widths)

		return t.PrintWidths(output.EscapeControls(c.Out), widths)
	}
}
