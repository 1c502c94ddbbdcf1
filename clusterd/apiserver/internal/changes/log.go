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
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// Prefix is the prefix of the store keys of records.
	Prefix = "/changes/"
	// touchKey is written by each transaction that has only records. Caches watch only the keys below state.Root, which
	// records are not. Without this write, consistent reads would wait for a revision that their cache never sees.
	touchKey = state.Root + ".trimmed"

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
	Clock     *clock.Watch
	Log       hclog.Logger
	Retention time.Duration // how long records are kept
	MaxBytes  int           // size of the records of changes; sessions get a quarter of it in addition
}

// Log reads the records of changes, and removes old ones.
// A record has the changes of one transaction. Its key counts the time backwards, so newer records have smaller keys.
type Log struct {
	Config
	written  atomic.Int64 // bytes of records that this server wrote since it last requested a trim
	full     wait.Signal  // requests a trim
	sessions recentSessions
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
	skipsSessions   bool
	after           string // key of the last record of the previous page
}

// parseFilter reads the query of a request.
func parseFilter(q url.Values, now time.Time) (f filter, err error) {
	err = httpapi.CheckParameters(q, "namespace", "kind", "name", "since", "sessions", "limit", "continue")
	if err != nil {
		return f, err
	}

	f = filter{namespace: q.Get("namespace"), name: q.Get("name"), limit: defaultLimit}
	if word := q.Get("kind"); word != "" {
		k, err := api.Lookup(word)
		if err != nil {
			return f, api.Errorf(api.BadRequest, "%s", err)
		}

		f.kind = state.KindOf(k)
		if f.kind == state.Pods {
			return f, api.Errorf(api.BadRequest, "pods have no changes: their sessions are listed for their app or job")
		}
	}

	if v := q.Get("since"); v != "" {
		f.since, err = ParseSince(v, now)
		if err != nil {
			return f, err
		}
	}

	hasSessions, err := strconv.ParseBool(cmp.Or(q.Get("sessions"), "true"))
	if err != nil {
		return f, api.Errorf(api.BadRequest, "sessions must be true or false, got %.20q", q.Get("sessions"))
	}

	f.skipsSessions = !hasSessions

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

// authorize refuses a filter that selects only objects which the caller may not read. An empty list would tell an
// auditor that nothing has happened.
func (f filter) authorize(by state.Caller) error {
	if f.kind == nil {
		return nil
	}

	// A team may read some namespaces, and the objects in them.
	isNamespaced := f.kind.Info.Scope == api.Namespaced
	if (isNamespaced && f.namespace == "") || (f.kind == state.Namespaces && f.name == "") {
		return nil
	}

	action := auth.Action{Verb: api.VerbRead, Kind: f.kind, Name: f.name}
	if isNamespaced {
		action.Namespace = f.namespace
	}

	return auth.Authorize(by, action)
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

// matches reports whether the filter selects a change. A namespace includes the object that declares it.
func (f filter) matches(c change) bool {
	if f.skipsSessions && c.Session != nil {
		return false
	}

	ref := c.Ref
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
		Summary: "List who changed which declared object in the last 30 days, or opened a session in its pods, " +
			"newest first. Only objects that the caller may read are included",
		Out: reflect.TypeFor[api.RecordedChanges](),
		Query: []httpapi.Param{
			{Name: "namespace", Doc: "Only objects of this namespace, and the namespace itself."},
			{Name: "kind", Doc: "Only objects of this kind, such as apps."},
			{Name: "name", Doc: "Only objects with this name."},
			{Name: "since", Doc: "Only changes of this last duration, such as 24h, or after this time."},
			{Name: "sessions", Doc: "false: leave out shells, tunnels and copies of files."},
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

	if err := f.authorize(r.By); err != nil {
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
			if f.matches(c) && isReadable(c.Ref, rec.At) {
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
					Session:  c.Session,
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

// pool has records that share a limit, by their owner. Each list has the newest record first.
type pool map[string][]storedRecord

type storedRecord struct {
	key  string
	size int
}

// findExcess returns the keys of the records to remove so that the pool has at most maxBytes. The owner with the most
// bytes loses its oldest record first, so that nobody can push out the records of another.
func (p pool) findExcess(maxBytes int) (excess []string) {
	sizes := map[string]int{}
	total := 0

	for owner, records := range p {
		for _, r := range records {
			sizes[owner] += r.size
			total += r.size
		}
	}

	owners := slices.Collect(maps.Keys(p))
	for total > maxBytes {
		largest := slices.MaxFunc(owners, func(a, b string) int { return cmp.Compare(sizes[a], sizes[b]) })
		last := len(p[largest]) - 1
		removed := p[largest][last]

		p[largest] = p[largest][:last]
		sizes[largest] -= removed.size
		total -= removed.size
		excess = append(excess, removed.key)
	}

	return excess
}

// findExcess returns the keys of the records that are older than Retention, and of those that exceed their limit.
// Changes belong to their namespace. Sessions belong to their user, and have a limit of their own.
func (l *Log) findExcess(ctx context.Context) (expired []string, err error) {
	changes, sessions := pool{}, pool{}
	oldest := keyAt(api.Now().Add(-l.Retention))
	isClockTrusted := l.Clock.Doubt().Delay(l.Retention) == 0

	for e, err := range l.list(ctx, "", new(int64)) {
		if err != nil {
			return nil, err
		}

		if e.Key > oldest && isClockTrusted {
			expired = append(expired, e.Key)
			continue
		}

		stored := storedRecord{key: e.Key, size: len(e.Key) + len(e.Value)}

		if owner, isSession := readOwner(e.Value); isSession {
			sessions[owner] = append(sessions[owner], stored)
		} else {
			changes[owner] = append(changes[owner], stored)
		}
	}

	return slices.Concat(expired, changes.findExcess(l.MaxBytes-l.headroom()), sessions.findExcess(l.MaxBytes/4)), nil
}

// readOwner returns the user of an encoded session, or the namespace of the first change of another record. An
// unreadable record counts as cluster-scoped, so that it does not stop the trim.
func readOwner(encoded []byte) (owner string, isSession bool) {
	var rec struct {
		By      string
		Changes []struct {
			Ref     api.Ref
			Session *struct{}
		}
	}

	switch {
	case wire.Unmarshal(encoded, &rec) != nil || len(rec.Changes) == 0:
		return "", false
	case rec.Changes[0].Session != nil:
		return rec.By, true
	}

	return rec.Changes[0].Ref.Namespace, false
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

			t.Set(touchKey, state.Marshal(t.Now))

			return nil
		})
		if err != nil {
			return err
		}
	}

	return nil
}
