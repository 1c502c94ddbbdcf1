package console

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

const (
	// problemRows is the kind of the rows with problems. Like the name of a watch, it is also a key of feed.pending,
	// until the problems have been computed once.
	problemRows = "problems"

	minProblemInterval = time.Second      // merges the changes of many pods
	maxProblemInterval = 10 * time.Second // some problems begin or end only because time passes
)

// problemSummary is a problem with the fields by which pages find and sort rows.
type problemSummary struct {
	api.Problem
	UID       string `json:"uid"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
}

// setObject stores an object for the list of problems, or removes it if it is nil.
func (f *feed) setObject(uid string, object api.Any) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if object == nil {
		delete(f.objects, uid)
	} else {
		f.objects[uid] = object
	}

	f.changed.Notify()
}

// readCluster returns the objects, and false until all watches have listed theirs.
func (f *feed) readCluster() (cluster explain.Cluster, isComplete bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	// Objects that are not listed yet would look missing, and cause false problems.
	for name := range f.pending {
		if name != problemRows {
			return cluster, false
		}
	}

	return explain.Cluster{Objects: slices.Collect(maps.Values(f.objects)), IsPassive: f.passive != ""}, true
}

// followProblems keeps the rows of the problems up to date until ctx ends.
func (f *feed) followProblems(ctx context.Context) {
	var shown map[string]bool // IDs of the rows

	for {
		if cluster, isComplete := f.readCluster(); isComplete {
			isFirst := shown == nil
			shown = f.putProblems(explain.ListProblems(cluster, api.Now()).Problems, shown)

			if isFirst {
				f.setConnected(problemRows)
			}

			_ = wait.Sleep(ctx, minProblemInterval) // the select checks ctx
		}

		select {
		case <-ctx.Done():
			return
		case <-f.changed:
		case <-time.After(maxProblemInterval):
		}
	}
}

// putProblems replaces the previous rows by those of the problems, and returns their IDs.
func (f *feed) putProblems(problems []api.Problem, previous map[string]bool) map[string]bool {
	shown := map[string]bool{}

	for _, p := range problems {
		id := p.Object.String() + "/" + string(p.Reason)
		shown[id] = true

		row := problemSummary{Problem: p, UID: id, Namespace: p.Object.Namespace, Name: p.Object.Name}
		f.put(rowKey{kind: problemRows, id: id}, row)
	}

	for id := range previous {
		if !shown[id] {
			f.put(rowKey{kind: problemRows, id: id}, nil)
		}
	}

	return shown
}
