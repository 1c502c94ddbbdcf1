// Package problems finds the current problems of the cluster for GET /v1/status (decision 34), and records when they
// began and ended, for GET /v1/problems.
//
// Events cannot serve as records: they are deleted with their object, and a few rollouts use them up. The records
// are in the cache of each server, so they can also be read while the store has no majority. See decision 0119.
package problems

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/changes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/space"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

const (
	prefix    = state.Root + ".problems/"
	maxWrites = 500 // of one transaction
)

// History reads and writes the records of problems.
type History struct {
	Cache     *state.Cache
	Committer *state.Committer
	Space     *space.Monitor
	Clock     *clock.Watch
	Fence     int64 // fencing token that makes the writes of a deposed leader fail; 0 for none
}

// Record begins a period for each new problem of a report, and ends those of the problems that it lacks.
func (h *History) Record(ctx context.Context, report explain.Report) error {
	return h.update(ctx, func(snap *state.Snapshot, records []record) []record {
		return observe(records, report, func(ref api.Ref) time.Time { return findCreation(snap, ref) }, api.Now())
	})
}

// RecordEnded adds a problem that is over, such as the downtime of the only server.
func (h *History) RecordEnded(ctx context.Context, p api.Finding, endedAt time.Time) error {
	return h.update(ctx, func(_ *state.Snapshot, records []record) []record { return addEnded(records, p, endedAt) })
}

// findCreation returns when an object was created, or the zero time if it does not exist.
func findCreation(snap *state.Snapshot, ref api.Ref) time.Time {
	if o := (objects{snap}).Find(ref); o != nil {
		return o.GetMeta().CreatedAt
	}

	return time.Time{}
}

// update writes the records that plan has changed. It plans outside of the transaction, for which all writes wait.
func (h *History) update(ctx context.Context, plan func(*state.Snapshot, []record) []record) error {
	snap, err := h.Cache.Latest(ctx)
	if err != nil {
		return err
	}

	stored := readRecords(snap)
	before := map[string]record{}
	writes := map[string][]byte{} // nil removes the key

	// Each stored record is removed unless the plan returns it. A new record has no key yet.
	for _, r := range stored {
		before[r.key] = r
		writes[r.key] = nil
	}

	for _, r := range trim(plan(snap, stored), api.Now(), h.Clock.Doubt()) {
		switch {
		case reflect.DeepEqual(r, before[r.key]):
			delete(writes, r.key)
		case r.key != "":
			writes[r.key] = state.Marshal(r)
		case !h.Space.IsFull(): // the space that is left is for more important writes
			writes[prefix+api.NewUID()] = state.Marshal(r)
		}
	}

	by := state.SystemCaller("problems")
	by.Fence = h.Fence

	for keys := range slices.Chunk(slices.Sorted(maps.Keys(writes)), maxWrites) {
		_, err := h.Committer.Commit(ctx, by, func(t *state.Txn) error {
			for _, key := range keys {
				if value := writes[key]; value != nil {
					t.Set(key, value)
				} else {
					t.Remove(key)
				}
			}

			return nil
		})
		if err != nil {
			return fmt.Errorf("write the records of problems: %w", err)
		}
	}

	return nil
}

// readRecords returns the stored records. One that cannot be decoded is left out, so that it hides no others.
func readRecords(snap *state.Snapshot) (records []record) {
	snap.Each(prefix, "", func(o *state.Object) bool {
		r := record{key: o.Key}
		if err := wire.Unmarshal(o.Value, &r); err == nil {
			records = append(records, r)
		}

		return true
	})

	return records
}

// Routes returns the route that lists problems.
func (h *History) Routes() []httpapi.Route {
	return []httpapi.Route{{
		Pattern:    "GET /v1/problems",
		Permission: api.VerbRead,
		Serve:      h.serveProblems,
		Summary: "List the problems of the last 30 days with their start and end. " +
			"Only objects that the caller may read are included",
		Out:    reflect.TypeFor[api.RecordedProblems](),
		Header: []httpapi.Param{httpapi.AllowStaleHeader},
		Query: []httpapi.Param{
			{Name: "namespace", Doc: "Only objects of this namespace, and those without one, such as nodes."},
			{Name: "name", Doc: "Only objects with this name."},
			{Name: "since", Doc: "Only problems that existed in this last duration, such as 24h, or after this time."},
		},
	}}
}

// serveProblems answers GET /v1/problems.
func (h *History) serveProblems(w http.ResponseWriter, r *httpapi.Request) error {
	if r.By.Role == state.RoleNode || r.By.Role == state.RoleServer {
		return api.Errorf(api.Denied, "%s may not read the history of problems: only users may", r.By.Identity)
	}

	query := r.URL.Query()
	if err := httpapi.CheckParameters(query, "namespace", "name", "since"); err != nil {
		return err
	}

	since, err := changes.ParseSince(cmp.Or(query.Get("since"), api.ChangeRetention.String()), api.Now())
	if err != nil {
		return err
	}

	snap, err := r.Latest(h.Cache)
	if err != nil {
		return err
	}

	namespace := query.Get("namespace")
	name := query.Get("name")
	found := api.RecordedProblems{Items: []api.RecordedProblem{}}

	for _, rec := range readRecords(snap) {
		object := rec.Problem.Object
		isInNamespace := namespace == "" || object.Namespace == "" || object.Namespace == namespace
		hasName := name == "" || object.Name == name
		isRecent := rec.isOpen() || rec.EndedAt.After(since)

		// CanRead needs the time to hide the problems of an earlier namespace with the same name.
		if !isInNamespace || !hasName || !isRecent || !changes.CanRead(r.By, snap, object, rec.Problem.Since) {
			continue
		}

		rec.Problem = hideDetail(r.By, rec.Problem)
		found.Items = append(found.Items, rec.RecordedProblem)
	}

	slices.SortStableFunc(found.Items, func(a, b api.RecordedProblem) int {
		return b.Problem.Since.Compare(a.Problem.Since)
	})
	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(found))

	return nil
}
