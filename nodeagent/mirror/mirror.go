// Package mirror keeps a copy of all objects of a kind on a node, in memory and on disk. So a
// node that restarts while no server answers continues with the last known state.
//
// Mirror works for any kind, and publishes snapshots. Services publishes single events, and Nodes
// saves what the agent watches. All of them write in the background, and retry failed writes.
package mirror

import (
	"cmp"
	"context"
	"iter"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// saveInterval is the shortest time between two writes of the file.
const saveInterval = time.Second

// Snapshot has all objects of a kind at one revision. Receivers must not change it.
type Snapshot[O api.Any] struct {
	Objects  []O   // sorted by namespace and name; an unchanged object keeps its pointer until the next list
	Revision int64 // 0 until a server has answered
	IsKnown  bool  // false until a server has answered, unless there was a saved copy
}

// Mirror is the copy of one kind.
type Mirror[O api.Any] struct {
	client *client.Client
	kind   *api.Kind[O]
	path   string
	log    hclog.Logger

	saved       Snapshot[O] // read by Open
	subscribers []func(Snapshot[O])
}

// Open reads the copy that was saved in dir. A missing or damaged file counts as unknown.
func Open[O api.Any](c *client.Client, kind *api.Kind[O], dir string, log hclog.Logger) *Mirror[O] {
	m := &Mirror[O]{
		client: c,
		kind:   kind,
		path:   filepath.Join(dir, kind.Plural+".json"),
		log:    log.With("kind", kind.Plural),
	}
	m.saved.Objects, m.saved.IsKnown = readSaved[[]O](m.path, m.log)

	return m
}

// readSaved decodes a file. ok is false if the file is missing or damaged.
func readSaved[T any](path string, log hclog.Logger) (saved T, ok bool) {
	saved, ok, err := statefile.Read[T](path)
	if err != nil {
		log.Warn("saved objects not read; waiting for a server", "error", err)
	}

	return saved, ok
}

// Saved returns the copy that Open has read. Call it before Run.
func (m *Mirror[O]) Saved() Snapshot[O] { return m.saved }

// Subscribe calls f with the saved copy now, and with a new snapshot after each change.
// Call it before Run. Calls of f do not overlap, and f must not block.
func (m *Mirror[O]) Subscribe(f func(Snapshot[O])) {
	m.subscribers = append(m.subscribers, f)
	f(m.saved)
}

// Run follows the objects until ctx ends.
func (m *Mirror[O]) Run(ctx context.Context) error {
	m.saved = Snapshot[O]{}

	saver := statefile.StartSaver[content](m.path, saveInterval, m.log)
	defer saver.Close()

	var encoder listEncoder[O]
	var objects []O // sorted
	changed := false
	publish := func(revision int64) {
		changed = false
		all := slices.Clone(objects)
		encode := func() ([]byte, error) { return encoder.encode(all) }
		saver.Save(func() content { return encode })

		for _, f := range m.subscribers {
			f(Snapshot[O]{Objects: all, Revision: revision, IsKnown: true})
		}
	}

	return client.ListAndWatch(ctx, client.Of(m.client, m.kind), "", nil, client.Handlers[O]{
		Listed: func(all []O, revision int64) {
			objects = sortByName(all)
			publish(revision)
		},
		Changed: func(event api.WatchEvent[O]) {
			switch {
			case isChange(event):
				objects = applyEvent(objects, event)
				changed = true
			case changed: // a bookmark completes the changes before it
				publish(event.Revision)
			}
		},
		Failed: newFailureHandler(saver, m.log),
	})
}

// newFailureHandler returns the function that handles a failed list or watch. It saves the last
// changes at once, because a node that restarts without a server has only the file.
func newFailureHandler[T any](saver *statefile.Saver[T], log hclog.Logger) func(err error, isFirst bool) {
	return func(err error, isFirst bool) {
		saver.RequestFlush()

		level := hclog.Debug
		if isFirst && !api.Is(err, api.NotFound) { // during an upgrade, servers may not know a new kind yet
			level = hclog.Warn
		}

		log.Log(level, "watch ended; retrying", "error", err)
	}
}

// isChange reports whether an event is a put or a delete.
func isChange[O api.Any](event api.WatchEvent[O]) bool {
	return event.Type == api.EventPut || event.Type == api.EventDelete
}

// applyEvent puts or deletes an object in a sorted list.
func applyEvent[O api.Any](objects []O, event api.WatchEvent[O]) []O {
	i, exists := slices.BinarySearchFunc(objects, event.Object, compareNames)

	end := i
	if exists {
		end++
	}

	if event.Type == api.EventDelete {
		return slices.Delete(objects, i, end)
	}

	return slices.Replace(objects, i, end, event.Object)
}

// Diff yields the old and the new state of the objects that differ between two snapshots. One of
// them is nil for a created or deleted object. An unchanged object costs one comparison of pointers.
func Diff[O interface {
	api.Any
	comparable
}](before, after []O) iter.Seq2[O, O] {
	return func(yield func(was, is O) bool) {
		for i, j := 0, 0; i < len(before) || j < len(after); {
			order := 0
			switch {
			case i == len(before):
				order = 1
			case j == len(after):
				order = -1
			case before[i] != after[j]:
				order = compareNames(before[i], after[j])
			}

			var was, is O
			if order <= 0 {
				was = before[i]
				i++
			}

			if order >= 0 {
				is = after[j]
				j++
			}

			if was != is && !yield(was, is) {
				return
			}
		}
	}
}

// sortByName returns a sorted copy of a list.
func sortByName[O api.Any](objects []O) []O {
	return slices.SortedFunc(slices.Values(objects), compareNames)
}

func compareNames[O api.Any](a, b O) int {
	x := a.GetMeta()
	y := b.GetMeta()

	return cmp.Or(cmp.Compare(x.Namespace, y.Namespace), cmp.Compare(x.Name, y.Name))
}

// NetworkOf returns the cluster's network, or an empty one if it has none.
func NetworkOf(s Snapshot[*api.Network]) *api.Network {
	if len(s.Objects) == 0 {
		return &api.Network{}
	}

	return s.Objects[0]
}
