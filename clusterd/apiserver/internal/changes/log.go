package changes

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// Prefix is the prefix of the store keys of records.
	Prefix = "/changes/"
	// trimKey is written with each removal of records. Caches watch only the keys below state.Root, which records are
	// not. Without this write, consistent reads would wait for a revision that their cache never sees.
	trimKey = state.Root + ".trimmed"

	trimInterval = 10 * time.Minute
	maxRemoved   = 500 // records that one transaction removes
	pageSize     = 500 // records that are read from the store at once

	defaultLimit = 100
	maxLimit     = 1000
)

// Config configures a Log.
type Config struct {
	Store     store.Store
	Cache     *state.Cache
	Committer *state.Committer
	IsLeader  func() bool
	Log       hclog.Logger
	Retention time.Duration // how long records are kept
	MaxBytes  int           // size of all records together; some are removed earlier to stay below it
}

// Log reads the records of changes, and removes old ones.
// A record has the changes of one transaction. Its key counts the time backwards, so newer records have smaller keys.
type Log struct {
	Config
	written atomic.Int64 // bytes of records that this server wrote since it last requested a trim
	full    wait.Signal  // requests a trim
}

// NewLog returns a Log. Call Run to remove old records.
func NewLog(cfg Config) *Log { return &Log{Config: cfg, full: wait.NewSignal()} }

// headroom returns how many bytes a trim leaves free. A trim reads all records, so it must not
// be needed after every write.
func (l *Log) headroom() int { return l.MaxBytes / 8 }

// CountWritten counts a record that this server wrote, and requests a trim if the headroom is used up.
func (l *Log) CountWritten(size int) {
	if l.written.Add(int64(size)) < int64(l.headroom()) {
		return
	}

	l.written.Store(0)
	l.full.Notify()
}

// filter selects changes.
type filter struct {
	kind            *state.Kind // nil selects all kinds
	namespace, name string      // "" selects all
	since           time.Time
	limit           int
	after           string // key of the last record of the previous page
}

// parseFilter reads the query of a request.
func parseFilter(q url.Values, now time.Time) (f filter, err error) {
	if err := httpapi.CheckParameters(q, "namespace", "kind", "name", "since", "limit", "continue"); err != nil {
		return f, err
	}

	f = filter{namespace: q.Get("namespace"), name: q.Get("name"), limit: defaultLimit}
	if word := q.Get("kind"); word != "" {
		k, err := api.Lookup(word)
		if err != nil {
			return f, api.Errorf(api.BadRequest, "%s", err)
		}

		f.kind = state.KindOf(k)
	}

	if v := q.Get("since"); v != "" {
		f.since, err = ParseSince(v, now)
		if err != nil {
			return f, err
		}
	}

	if v := q.Get("limit"); v != "" {
		f.limit, err = strconv.Atoi(v)
		if err != nil || f.limit < 1 || f.limit > maxLimit {
			return f, api.Errorf(api.BadRequest, "limit must be between 1 and %d, got %q", maxLimit, v)
		}
	}

	if v := q.Get("continue"); v != "" {
		f.after = Prefix + v
	}

	return f, nil
}

// ParseSince parses a time, or a duration before now.
func ParseSince(text string, now time.Time) (time.Time, error) {
	if ago, err := api.ParseDuration(text); err == nil {
		return now.Add(-ago), nil
	}

	since, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return since, api.Errorf(api.BadRequest,
			"since must be a duration such as 24h, or a time such as %s, got %q", now.Format(time.RFC3339), text)
	}

	return since, nil
}

// mayMatch reports whether an encoded record may have a change that the filter selects. That costs
// less than to decode it.
func (f filter) mayMatch(record []byte) bool {
	for _, text := range []string{f.namespace, f.name} {
		if text != "" && !bytes.Contains(record, []byte(`"`+text+`"`)) {
			return false
		}
	}

	return true
}

// matches reports whether the filter selects the changes of an object. A namespace includes the
// object that declares it.
func (f filter) matches(ref api.Ref) bool {
	isNamespaceItself := ref.Kind == api.Namespaces.Name && ref.Name == f.namespace
	isInNamespace := f.namespace == "" || f.namespace == ref.Namespace || isNamespaceItself
	hasKind := f.kind == nil || f.kind.Info.Name == ref.Kind
	hasName := f.name == "" || f.name == ref.Name

	return isInNamespace && hasKind && hasName
}

// Routes returns the route that lists changes.
func (l *Log) Routes() []httpapi.Route {
	return []httpapi.Route{{
		Pattern:    "GET /v1/changes",
		Permission: api.VerbRead,
		Serve:      l.serveChanges,
		Summary: "List who changed which declared object in the last 30 days, newest first. " +
			"Only objects that the caller may read are included",
		Out: reflect.TypeFor[api.RecordedChanges](),
		Query: []httpapi.Param{
			{Name: "namespace", Doc: "Only objects of this namespace, and the namespace itself."},
			{Name: "kind", Doc: "Only objects of this kind, such as apps."},
			{Name: "name", Doc: "Only objects with this name."},
			{Name: "since", Doc: "Only changes of this last duration, such as 24h, or after this time."},
			{
				Name: "limit",
				Doc: "Number of changes, from 1 to 1000. Defaults to 100. " +
					"The changes of one transaction are never split, so there may be more.",
			},
			{Name: "continue", Doc: "The value continue of the previous page."},
		},
	}}
}

// serveChanges handles GET /v1/changes. It returns the changes of objects that the user may read.
func (l *Log) serveChanges(w http.ResponseWriter, r *httpapi.Request) error {
	if r.By.Role == state.RoleNode || r.By.Role == state.RoleServer {
		return api.Errorf(api.Denied, "%s may not read who changed objects: only users may", r.By.Identity)
	}

	f, err := parseFilter(r.URL.Query(), api.Now())
	if err != nil {
		return err
	}

	snap, err := r.Latest(l.Cache)
	if err != nil {
		return err
	}

	found, revision, err := l.find(r.Context(), f, func(ref api.Ref, at time.Time) bool {
		return CanRead(r.By, snap, ref, at)
	})
	if err != nil {
		return err
	}

	w.Header().Set("Cache-Control", "no-store")
	httpapi.Respond(w, http.StatusOK, revision, state.Marshal(found))

	return nil
}

// CanRead reports whether the caller may read what happened to an object at a time.
func CanRead(by state.Caller, snap *state.Snapshot, ref api.Ref, at time.Time) bool {
	k, err := state.FindKind(ref.Kind)
	if err != nil {
		return false
	}

	if !auth.IsAllowed(by, auth.Action{Verb: api.VerbRead, Kind: k, Namespace: ref.Namespace, Name: ref.Name}) {
		return false
	}

	if ref.Namespace == "" {
		return true
	}

	// An earlier namespace with the same name may have belonged to another team. Its changes are shown only to callers
	// who may read the kind in all namespaces.
	namespace := snap.Get(state.Namespaces.Key("", ref.Namespace))
	isOfCurrentNamespace := namespace != nil && !at.Before(namespace.Meta.CreatedAt)

	return isOfCurrentNamespace || auth.IsAllowed(by, auth.Action{Verb: api.VerbRead, Kind: k})
}

// find returns the newest changes that the filter selects and isReadable accepts, and the revision
// of the store. It may return more than the limit, because it does not split a transaction.
func (l *Log) find(
	ctx context.Context, f filter, isReadable func(ref api.Ref, at time.Time) bool,
) (found api.RecordedChanges, revision int64, err error) {
	found.Items = []api.RecordedChange{}
	for e, err := range l.list(ctx, f.after, &revision) {
		if err != nil {
			return found, 0, err
		}

		// Older records have larger keys. "~" sorts after the suffix of all keys of that millisecond.
		if !f.since.IsZero() && e.Key > keyAt(f.since)+"~" {
			break
		}

		if len(found.Items) >= f.limit {
			found.Continue = strings.TrimPrefix(f.after, Prefix)
			break
		}

		f.after = e.Key // the next page continues after the last record that this one has read
		if !f.mayMatch(e.Value) {
			continue
		}

		var rec record
		if err := wire.Unmarshal(e.Value, &rec); err != nil {
			return found, 0, fmt.Errorf("decode %s: %w", e.Key, err)
		}

		for _, c := range rec.Changes {
			if f.matches(c.Ref) && isReadable(c.Ref, rec.At) {
				found.Items = append(found.Items, api.RecordedChange{
					At:       rec.At,
					Revision: e.Revision,
					Verb:     c.Verb,
					Object:   c.Ref,
					By:       rec.By,
					Program:  rec.Program,
					Origin:   rec.Origin,
					Fields:   c.Fields,
					More:     c.More,
				})
			}
		}
	}

	slices.SortStableFunc(found.Items, func(a, b api.RecordedChange) int { // keys have no order within a millisecond
		return cmp.Or(b.At.Compare(a.At), cmp.Compare(b.Revision, a.Revision))
	})

	return found, revision, nil
}

// list yields the records after a key, newest first, and sets revision to that of the store.
func (l *Log) list(ctx context.Context, after string, revision *int64) iter.Seq2[store.Entry, error] {
	return func(yield func(store.Entry, error) bool) {
		for {
			p, err := l.Store.List(ctx, store.Range{Prefix: Prefix, After: after, Limit: pageSize})
			if err != nil {
				yield(store.Entry{}, fmt.Errorf("list the records of changes: %w", err))
				return
			}

			*revision = max(*revision, p.Revision)
			for _, e := range p.Entries {
				if !yield(e, nil) {
					return
				}

				after = e.Key
			}

			if !p.More {
				return
			}
		}
	}
}

// Run removes old records until ctx ends. The leader does so periodically. Every server does so
// after many writes of its own, because the leader does not watch the records.
func (l *Log) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.full:
		case <-time.After(trimInterval):
			if !l.IsLeader() {
				continue
			}
		}

		if err := l.trim(ctx); err != nil && ctx.Err() == nil {
			l.Log.Warn("cannot remove old records of changes, retrying", "error", err)
		}
	}
}

// share has the records of one namespace, or those of cluster-scoped objects.
type share struct {
	records []storedRecord // newest first
	size    int
}

type storedRecord struct {
	key  string
	size int
}

// findExcess returns the keys of the records that are older than Retention, and of those that exceed MaxBytes
// minus the headroom. The namespace with the most bytes loses its oldest record first, so that no team can push
// out the records of another.
func (l *Log) findExcess(ctx context.Context) (excess []string, err error) {
	byNamespace := map[string]*share{}
	size := 0
	oldest := keyAt(api.Now().Add(-l.Retention))

	for e, err := range l.list(ctx, "", new(int64)) {
		if err != nil {
			return nil, err
		}

		if e.Key > oldest {
			excess = append(excess, e.Key)
			continue
		}

		namespace := readNamespace(e.Value)
		s := cmp.Or(byNamespace[namespace], &share{})
		byNamespace[namespace] = s

		stored := storedRecord{key: e.Key, size: len(e.Key) + len(e.Value)}
		s.records = append(s.records, stored)
		s.size += stored.size
		size += stored.size
	}

	shares := slices.Collect(maps.Values(byNamespace))
	for size > l.MaxBytes-l.headroom() {
		largest := slices.MaxFunc(shares, func(a, b *share) int { return cmp.Compare(a.size, b.size) })
		last := len(largest.records) - 1
		removed := largest.records[last]

		largest.records = largest.records[:last]
		largest.size -= removed.size
		size -= removed.size
		excess = append(excess, removed.key)
	}

	return excess, nil
}

// readNamespace returns the namespace whose share an encoded record counts against: that of its first change. An
// unreadable record counts as cluster-scoped, so that it does not stop the trim.
func readNamespace(encoded []byte) string {
	var rec struct{ Changes []struct{ Ref api.Ref } }
	if wire.Unmarshal(encoded, &rec) != nil || len(rec.Changes) == 0 {
		return ""
	}

	return rec.Changes[0].Ref.Namespace
}

// trim removes the records that findExcess returns.
func (l *Log) trim(ctx context.Context) error {
	excess, err := l.findExcess(ctx)
	if err != nil {
		return err
	}

	for keys := range slices.Chunk(excess, maxRemoved) {
		_, err := l.Committer.Commit(ctx, state.SystemCaller("changes"), func(t *state.Txn) error {
			for _, key := range keys {
				t.Remove(key)
			}

			t.Set(trimKey, state.Marshal(t.Now))

			return nil
		})
		if err != nil {
			return err
		}
	}

	return nil
}
