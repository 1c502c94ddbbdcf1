package problems

import (
	"context"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// A search reads all objects, so callers share its result. See decision 34.
const (
	// reuseUnchanged is how long a result serves all callers while nothing is written. Some problems begin or end only
	// because time passes.
	reuseUnchanged = time.Second

	// Callers that poll also accept a result for maxAge while nothing is written. After a write, they accept it for
	// agePerObject times the number of objects, up to maxAge. So in a large cluster, consoles cause no more searches
	// than the history of problems does.
	maxAge       = 10 * time.Second
	agePerObject = time.Millisecond

	// After a search, the next one waits restFactor times as long, up to maxRest. Otherwise a loop around clusterd
	// status, with any token, would occupy a core of a large and busy cluster.
	restFactor = 4
	maxRest    = time.Second
)

// Finder finds the current problems in the cache of a server. Nothing else asks for an explain.Report.
type Finder struct {
	cache       *state.Cache
	caExpiresAt func() time.Time // may be nil

	turn      chan struct{} // a lock for the fields below, for which callers stop waiting when their context ends
	last      *result
	restUntil time.Time
}

// result is what a search has found, for a reader who may read everything. It is shared, so nobody may change it.
type result struct {
	revision int64
	foundAt  time.Time

	report explain.Report

	bypassOnce sync.Once // only clusterd status asks for the bypasses
	bypasses   []api.Bypass
}

// NewFinder returns a Finder. It does nothing until it is asked.
func NewFinder(cache *state.Cache, caExpiresAt func() time.Time) *Finder {
	return &Finder{cache: cache, caExpiresAt: caExpiresAt, turn: make(chan struct{}, 1)}
}

// ListProblems returns the problems of the whole cluster, which may be some seconds old. Callers must not change them.
func (f *Finder) ListProblems(ctx context.Context) (explain.Report, error) {
	snap, err := f.cache.Stale(ctx)
	if err != nil {
		return explain.Report{}, err
	}

	found, err := f.find(ctx, snap, true)
	if err != nil {
		return explain.Report{}, err
	}

	return found.report, nil
}

// find returns a result that includes all writes in snap, or a recent one if the caller polls.
func (f *Finder) find(ctx context.Context, snap *state.Snapshot, isPoll bool) (*result, error) {
	select {
	case f.turn <- struct{}{}:
		defer func() { <-f.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	if f.last != nil && f.last.isRecent(snap.Revision, isPoll) {
		return f.last, nil
	}

	if rest := time.Until(f.restUntil); rest > 0 {
		if err := wait.Sleep(ctx, rest); err != nil {
			return nil, err
		}
	}

	began := time.Now()

	// The newest state also serves those who have begun to wait meanwhile.
	found := f.search(f.cache.Current())

	f.last = found
	f.restUntil = time.Now().Add(min(restFactor*time.Since(began), maxRest))

	return found, nil
}

// isRecent reports whether a result serves a caller who has seen a revision.
func (r *result) isRecent(revision int64, isPoll bool) bool {
	age := time.Since(r.foundAt)

	switch isUnchanged := r.revision >= revision; {
	case isUnchanged && isPoll:
		return age < maxAge
	case isPoll:
		return age < min(time.Duration(r.report.Size)*agePerObject, maxAge)
	default:
		return isUnchanged && age < reuseUnchanged
	}
}

// listBypasses returns the bypasses. The first caller finds them in the current state of the cache.
func (r *result) listBypasses(cache *state.Cache) []api.Bypass {
	r.bypassOnce.Do(func() { r.bypasses = NewCluster(cache.Current()).ListBypasses() })

	return r.bypasses
}

// search returns the problems and states in a snapshot.
func (f *Finder) search(snap *state.Snapshot) *result {
	found := &result{revision: snap.Revision, foundAt: time.Now()}

	cluster := NewCluster(snap)
	if f.caExpiresAt != nil {
		cluster.CAExpiresAt = f.caExpiresAt()
	}

	found.report = cluster.Report()

	if len(found.report.Problems) > 0 { // a healthy cluster need not decode the records
		createdAt := func(ref api.Ref) time.Time { return findCreation(snap, ref) }
		setBeginnings(sortByRelevance(readRecords(snap)), createdAt, cluster.Now, found.report)
	}

	return found
}
