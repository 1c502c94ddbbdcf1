package store

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sort"
	"strings"
	"sync"
)

// errClosed is returned by a closed Memory.
var errClosed = errors.New("store is closed")

// keepRevisions is the length of the history that remains when Memory compacts itself.
const keepRevisions = 20_000

// Memory is a Store in memory. It starts no goroutines and blocks only on channels, so it
// works in synctest bubbles.
type Memory struct {
	mu        sync.Mutex
	revision  int64
	compacted int64 // the history up to this revision was deleted
	data      map[string]Entry
	log       []change      // changes after compacted, ordered by revision
	changed   chan struct{} // closed and replaced after each change
	closed    chan struct{}
}

// change is an event with the replaced entry, so that earlier states can be restored.
type change struct {
	Event
	before Entry // Revision 0 means that the key did not exist
}

// NewMemory returns an empty Memory.
func NewMemory() *Memory {
	return &Memory{
		revision: 1, // as in etcd; 0 means "newest" in a Range
		data:     map[string]Entry{},
		changed:  make(chan struct{}),
		closed:   make(chan struct{}),
	}
}

var _ Store = (*Memory)(nil)

// Copy returns a store with the same entries and no history, like one that is restored from a snapshot. Its
// revision is larger by skip.
func (m *Memory) Copy(skip int64) *Memory {
	m.mu.Lock()
	defer m.mu.Unlock()

	c := NewMemory()
	c.data = maps.Clone(m.data)
	c.revision = m.revision + skip
	c.compacted = c.revision

	return c
}

// Get implements Store.
func (m *Memory) Get(ctx context.Context, key string) (Entry, error) {
	if err := m.checkUsable(ctx); err != nil {
		return Entry{}, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	e, ok := m.data[key]
	if !ok {
		return Entry{}, ErrNotFound
	}

	return e, nil
}

// Revision implements Store.
func (m *Memory) Revision(ctx context.Context) (int64, error) {
	if err := m.checkUsable(ctx); err != nil {
		return 0, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	return m.revision, nil
}

// List implements Store.
func (m *Memory) List(ctx context.Context, r Range) (Page, error) {
	if err := m.checkUsable(ctx); err != nil {
		return Page{}, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	revision := m.revision
	data := m.data
	if r.Revision != 0 && r.Revision < m.revision {
		if r.Revision < m.compacted {
			return Page{}, ErrCompacted
		}

		revision = r.Revision
		data = m.rewind(r.Revision)
	}

	var found []Entry
	for key, e := range data {
		if strings.HasPrefix(key, r.Prefix) && key > r.After {
			found = append(found, e)
		}
	}

	slices.SortFunc(found, func(a, b Entry) int { return strings.Compare(a.Key, b.Key) })

	if r.Limit > 0 && len(found) > r.Limit {
		return Page{Entries: found[:r.Limit:r.Limit], Revision: revision, More: true}, nil
	}

	return Page{Entries: found, Revision: revision}, nil
}

// rewind returns the entries at an earlier revision. The caller holds mu.
func (m *Memory) rewind(revision int64) map[string]Entry {
	data := maps.Clone(m.data)
	for _, c := range slices.Backward(m.log) {
		if c.Revision <= revision {
			break
		}

		if c.before.Revision == 0 {
			delete(data, c.Key)
		} else {
			data[c.Key] = c.before
		}
	}

	return data
}

// Commit implements Store.
func (m *Memory) Commit(ctx context.Context, t Txn) (int64, error) {
	if err := m.checkUsable(ctx); err != nil {
		return 0, err
	}

	if err := t.Validate(); err != nil {
		return 0, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	var failed []Compare
	for _, c := range t.If {
		if have := m.data[c.Key].Revision; have != c.Revision {
			failed = append(failed, Compare{Key: c.Key, Revision: have})
		}
	}

	if failed != nil {
		return 0, &ConflictError{Failed: failed, Revision: m.revision}
	}

	m.apply(t.Then)

	return m.revision, nil
}

// apply executes ops in one revision, and notifies the watches. There is no new revision if nothing
// changes. The caller holds mu.
func (m *Memory) apply(ops []Op) {
	next := m.revision + 1

	for _, op := range ops {
		before, exists := m.data[op.Key]
		if op.Delete && !exists {
			continue
		}

		entry := Entry{Key: op.Key, Revision: next}
		if op.Delete {
			delete(m.data, op.Key)
		} else {
			entry.Value = slices.Clone(op.Value)
			m.data[op.Key] = entry
		}

		m.log = append(m.log, change{Event: Event{Entry: entry, Deleted: op.Delete}, before: before})
		m.revision = next
	}

	if m.revision != next {
		return // no op has changed anything
	}

	close(m.changed)
	m.changed = make(chan struct{})

	// Compaction copies the log, so it waits until the log has doubled.
	if len(m.log) > 2*keepRevisions {
		m.compact(m.log[len(m.log)-keepRevisions].Revision)
	}
}

// Watch implements Store.
func (m *Memory) Watch(ctx context.Context, prefix string, from int64) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		for {
			if err := m.checkUsable(ctx); err != nil {
				if ctx.Err() == nil {
					yield(Batch{}, err)
				}

				return
			}

			batch, changed, err := m.readChanges(prefix, from)
			if err != nil {
				yield(Batch{}, err)
				return
			}

			// A batch without events is yielded, too: it tells the watcher that it is up to date with that revision.
			if batch.Revision > from {
				from = batch.Revision
				if !yield(batch, nil) {
					return
				}

				continue
			}

			select {
			case <-ctx.Done():
			case <-m.closed:
			case <-changed:
			}
		}
	}
}

// readChanges returns the changes below prefix after revision from, and a channel that is closed by
// the next change.
func (m *Memory) readChanges(prefix string, from int64) (batch Batch, changed <-chan struct{}, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if from < m.compacted {
		return Batch{}, nil, ErrCompacted
	}

	batch.Revision = max(from, m.revision)

	for _, c := range m.log[m.findChangeAfter(from):] {
		if strings.HasPrefix(c.Key, prefix) {
			batch.Events = append(batch.Events, c.Event)
		}
	}

	return batch, m.changed, nil
}

// findChangeAfter returns the index of the first change in the log after revision. The caller holds mu.
func (m *Memory) findChangeAfter(revision int64) int {
	return sort.Search(len(m.log), func(i int) bool { return m.log[i].Revision > revision })
}

// Compact implements Store.
func (m *Memory) Compact(ctx context.Context, revision int64) error {
	if err := m.checkUsable(ctx); err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	if revision <= m.compacted {
		return ErrCompacted
	}

	m.compact(min(revision, m.revision))

	return nil
}

// compact deletes the log up to and including revision, which stays readable. The caller
// holds mu.
func (m *Memory) compact(revision int64) {
	m.log = slices.Clone(m.log[m.findChangeAfter(revision):])
	m.compacted = revision
}

// WatchLeadership implements Store. The only member is always the leader.
func (m *Memory) WatchLeadership(ctx context.Context) iter.Seq[bool] {
	return func(yield func(bool) bool) {
		if !yield(true) {
			return
		}

		select {
		case <-ctx.Done():
		case <-m.closed:
		}
	}
}

// Stopped implements Store.
func (m *Memory) Stopped() <-chan struct{} { return m.closed }

// Close implements Store.
func (m *Memory) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()

	select {
	case <-m.closed:
	default:
		close(m.closed)
	}

	return nil
}

func (m *Memory) checkUsable(ctx context.Context) error {
	select {
	case <-m.closed:
		return errClosed
	default:
		return ctx.Err()
	}
}
