package console

import (
	"context"
	"net/url"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// problemRows is the kind of the rows with problems. Like the name of a watch, it is also a key of feed.pending
	// and feed.lost.
	problemRows = "problems"
	// stateRows is the kind of the rows with the states of the objects that are not healthy.
	stateRows = "states"
	// noteRows is the kind of the rows with notes.
	noteRows = "notes"

	minStatusInterval = time.Second // merges the changes of many pods
	// maxStatusInterval applies while no watch reports a change. Some problems begin only because time passes. And the
	// watches of a server that has lost its majority stay open and fall silent, so only a read shows that.
	maxStatusInterval = 5 * time.Second
)

// findingSummary is a problem or note with the fields by which pages find and sort rows.
type findingSummary struct {
	describedFinding
	UID       string `json:"uid"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
}

func summarizeFinding(id string, f api.Finding) findingSummary {
	return findingSummary{describedFinding: describe(f), UID: id, Namespace: f.Object.Namespace, Name: f.Object.Name}
}

// stateSummary is the state of an object. Its UID is the reference of the object, such as app/shop/web.
type stateSummary struct {
	api.ObjectState
	UID string `json:"uid"`
}

// statusRows are the rows of a feed that come from the status.
type statusRows struct {
	mu        sync.Mutex
	revision  int64 // of the last write that the status includes
	shown     map[rowKey]any
	unchecked map[api.Ref]int64 // new objects that the status does not include yet, with their revisions
}

// newUncheckedRow returns the state of an object that is newer than the status.
func newUncheckedRow(ref api.Ref) (rowKey, any) {
	state := api.ObjectState{Object: ref, State: "unknown", Reason: "not_checked_yet"}
	return rowKey{kind: stateRows, id: ref.String()}, stateSummary{ObjectState: state, UID: ref.String()}
}

// noteNewObject makes the state of an object unknown until the status includes it. The status lists no healthy objects,
// and may be ten seconds old, so the object would look healthy until then.
func (f *feed) noteNewObject(o api.Any) {
	if _, isPod := o.(*api.Pod); isPod { // its row has its state
		return
	}

	f.status.mu.Lock()
	defer f.status.mu.Unlock()

	if revision := o.GetMeta().Revision; revision > f.status.revision {
		key, row := newUncheckedRow(o.Ref())

		f.status.unchecked[o.Ref()] = revision
		f.status.shown[key] = row
		f.put(key, row)
	}
}

// followStatus keeps the rows of the status, and the warnings about the cluster, up to date until ctx ends.
func (f *feed) followStatus(ctx context.Context) {
	for ctx.Err() == nil {
		status, revision, err := f.client.ReadStatusWithRevision(ctx, url.Values{"stale": {"true"}})
		if err != nil {
			f.setStale(nil)
			f.setLost(problemRows, err) // otherwise the last answer would look current
		} else {
			f.putStatus(status, revision)
			f.setConnected(problemRows)
		}

		_ = wait.Sleep(ctx, minStatusInterval) // the select checks ctx

		select {
		case <-ctx.Done():
		case <-f.changed:
		case <-time.After(maxStatusInterval - minStatusInterval):
		}
	}
}

// putStatus replaces the previous rows by those of a status, which includes the writes up to a revision.
func (f *feed) putStatus(status api.ClusterStatus, revision int64) {
	f.status.mu.Lock()
	defer f.status.mu.Unlock()

	rows := map[rowKey]any{}
	isPassive := false

	for _, p := range status.Problems {
		id := p.Object.String() + "/" + string(p.Reason)
		rows[rowKey{kind: problemRows, id: id}] = summarizeFinding(id, p)
		isPassive = isPassive || p.Reason == api.ReasonClusterPassive
	}

	for _, s := range status.States {
		id := s.Object.String()
		rows[rowKey{kind: stateRows, id: id}] = stateSummary{ObjectState: s, UID: id}
	}

	for _, n := range status.Notes {
		id := n.Object.String() + "/" + n.Message
		rows[rowKey{kind: noteRows, id: id}] = summarizeFinding(id, n)
	}

	for ref, seenAt := range f.status.unchecked {
		if seenAt <= revision {
			delete(f.status.unchecked, ref)
		} else {
			key, row := newUncheckedRow(ref)
			rows[key] = row
		}
	}

	f.replace(f.status.shown, rows)
	f.setPassive(isPassive)

	f.status.shown = rows
	f.status.revision = revision
}
