package console

import (
	"context"
	"net/url"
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

// problemSummary is a problem with the fields by which pages find and sort rows.
type problemSummary struct {
	api.Problem
	UID       string `json:"uid"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
}

// stateSummary is the state of an object. Its UID is the reference of the object, such as app/shop/web.
type stateSummary struct {
	api.ObjectState
	UID string `json:"uid"`
}

// noteSummary is a note with the fields by which pages find and sort rows.
type noteSummary struct {
	api.Note
	UID       string `json:"uid"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
}

// followStatus keeps the rows of the status, and the warnings about the cluster, up to date until ctx ends.
func (f *feed) followStatus(ctx context.Context) {
	var shown map[rowKey]any

	for ctx.Err() == nil {
		status, err := f.client.ReadStatus(ctx, url.Values{"stale": {"true"}})
		if err != nil {
			f.setStale(nil)
			f.setLost(problemRows, err) // otherwise the last answer would look current
		} else {
			shown = f.putStatus(status, shown)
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

// putStatus replaces the previous rows by those of a status, and returns them.
func (f *feed) putStatus(status api.ClusterStatus, previous map[rowKey]any) map[rowKey]any {
	rows := map[rowKey]any{}
	isPassive := false

	for _, p := range status.Problems {
		id := p.Object.String() + "/" + string(p.Reason)
		row := problemSummary{Problem: p, UID: id, Namespace: p.Object.Namespace, Name: p.Object.Name}
		rows[rowKey{kind: problemRows, id: id}] = row
		isPassive = isPassive || p.Reason == api.ReasonClusterPassive
	}

	for _, s := range status.States {
		id := s.Object.String()
		rows[rowKey{kind: stateRows, id: id}] = stateSummary{ObjectState: s, UID: id}
	}

	for _, n := range status.Notes {
		id := n.Object.String() + "/" + n.Message
		row := noteSummary{Note: n, UID: id, Namespace: n.Object.Namespace, Name: n.Object.Name}
		rows[rowKey{kind: noteRows, id: id}] = row
	}

	f.replace(previous, rows)
	f.setPassive(isPassive)

	return rows
}
