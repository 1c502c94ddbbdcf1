package leadership

import (
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A term is the time in which one server leads. Each new leader writes the fence key, and the revision of that write is
// the fencing token (fence) of its term.
//
// A node runs stateful pods only while it has a run lease. When the lease ends, the node stops
// them itself. So the leader can replace stateful pods of an unreachable node after its lease
// has ended. Leases are not stored. They are safe for these reasons:
//
//   - Only the leader grants leases. After each request it reads its fence key with a
//     linearizable read, so no lease starts after the term of another server has started.
//   - The node's lease starts when it sends the request. For the leader, the lease starts later,
//     when it grants it. Both use monotonic clocks, so the lease ends earlier for the node.
//   - A new leader assumes that the previous one granted a lease to every node just before the
//     new term.
//   - A node gets no new lease once its pods are replaced. It starts a stateful pod only after
//     the API server has acknowledged the start, during the same lease.

// LeaseDefault is the length of run leases if Config sets none.
const LeaseDefault = 20 * time.Second

// LeaseMargin is how much longer than a lease the leader waits. It covers clocks that run at
// different speeds, and the time to kill the pods.
const LeaseMargin = 5 * time.Second

// LeaseTable has the run leases of the current term. Callers pass the time.
type LeaseTable struct {
	Length, Margin time.Duration

	fence          int64                // token of the current term; 0 while another server leads
	termStart      time.Time            // no other server has granted leases since
	previousLength time.Duration        // maximum length of the leases that were granted earlier
	granted        map[string]time.Time // when each node got its last lease
	denied         map[string]bool      // nodes whose pods are being replaced
}

// BeginTerm starts a term. previousLength is the length of the previous leader's leases.
func (l *LeaseTable) BeginTerm(fence int64, previousLength time.Duration, now time.Time) {
	l.fence = fence
	l.termStart = now
	l.previousLength = max(l.Length, previousLength)
	l.granted = map[string]time.Time{}
	l.denied = map[string]bool{}
}

// EndTerm ends the term.
func (l *LeaseTable) EndTerm() { l.fence = 0 }

// Grant records a lease. It must be called before the node gets the response.
func (l *LeaseTable) Grant(node string, fence int64, now time.Time) error {
	if l.fence == 0 || l.fence != fence {
		return notLeaderError()
	}

	if l.denied[node] {
		return api.Errorf(api.Conflict, "node %s gets no run lease, because its pods are being replaced", node)
	}

	// Nodes come and go, and a lease that has ended is the same as none.
	if _, isKnown := l.granted[node]; !isKnown {
		maps.DeleteFunc(l.granted, func(_ string, at time.Time) bool { return now.Sub(at) > l.Length+l.Margin })
	}

	l.granted[node] = now

	return nil
}

// Remaining returns how long the node may still have a lease.
func (l *LeaseTable) Remaining(node string, now time.Time) time.Duration {
	// Another server leads, and may be granting a lease right now.
	if l.fence == 0 {
		return l.Length + l.Margin
	}

	end := l.termStart.Add(l.previousLength + l.Margin)
	if last, ok := l.granted[node]; ok && last.Add(l.Length+l.Margin).After(end) {
		end = last.Add(l.Length + l.Margin)
	}

	return max(0, end.Sub(now))
}

// DenyLeases returns how long the node may still have a lease. When it returns 0, the node gets
// no new lease until AllowLeases.
func (l *LeaseTable) DenyLeases(node string, now time.Time) time.Duration {
	if left := l.Remaining(node, now); left > 0 {
		return left
	}

	l.denied[node] = true

	return 0
}

// AllowLeases lets the node have leases again.
func (l *LeaseTable) AllowLeases(node string) { delete(l.denied, node) }

func notLeaderError() error {
	return api.Errorf(api.Unready,
		"this server is not the leader, and only the leader grants run leases: ask another server")
}

// Leases is a LeaseTable that uses the current time. Its methods may be called concurrently.
type Leases struct {
	mu    sync.Mutex
	table LeaseTable
}

// Leases returns the run leases that this server grants while it is the leader.
func (l *Leadership) Leases() *Leases { return &l.leases }

// DenyLeases returns how long the node may still have a lease. When it returns 0, the node gets
// no new lease until AllowLeases.
func (l *Leases) DenyLeases(node string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.table.DenyLeases(node, time.Now())
}

// Remaining returns how long the node may still have a lease.
func (l *Leases) Remaining(node string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.table.Remaining(node, time.Now())
}

// AllowLeases lets the node have leases again.
func (l *Leases) AllowLeases(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.table.AllowLeases(node)
}

// beginTerm starts a term. previous is the encoded term of the previous leader, or nil.
func (l *Leases) beginTerm(fence int64, previous []byte) {
	var previousTerm term
	_ = json.Unmarshal(previous, &previousTerm) // fails for the first term

	l.mu.Lock()
	defer l.mu.Unlock()

	l.table.BeginTerm(fence, previousTerm.Lease.D(), time.Now())
}

func (l *Leases) endTerm() {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.table.EndTerm()
}

func (l *Leases) fence() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.table.fence
}

func (l *Leases) grant(node string, fence int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.table.Grant(node, fence, time.Now())
}

// Routes returns the route with which nodes renew their run leases.
func (l *Leadership) Routes() []httpapi.Route {
	return []httpapi.Route{{
		Pattern:    "POST /v1/nodes/{name}/lease",
		Internal:   true,
		Kind:       state.Nodes,
		Permission: api.VerbStatus,
		Routine:    true,
		Serve:      l.serveLease,
		Summary:    "Renew the run lease of a node",
		Out:        reflect.TypeFor[api.LeaseAnswer](),
	}}
}

// serveLease handles POST /v1/nodes/{name}/lease, which renews the run lease of a node.
func (l *Leadership) serveLease(w http.ResponseWriter, r *httpapi.Request) error {
	node := r.PathValue("name")
	if err := auth.AuthorizeNode(r.By, node); err != nil {
		return err
	}

	fence := l.leases.fence()
	if fence == 0 {
		return notLeaderError()
	}

	snap, err := r.Latest(l.Cache)
	if err != nil {
		return err
	}

	// A deposed leader may not have noticed yet. Its successor would not wait for this lease (decision 37).
	if snap.RevisionOf(state.FenceKey) != fence {
		return notLeaderError()
	}

	if snap.Get(state.Nodes.Key("", node)) == nil {
		return snap.Missing(api.Nodes.Ref("", node))
	}

	if err := l.leases.grant(node, fence); err != nil {
		return err
	}

	answer := api.LeaseAnswer{Duration: api.Duration(l.leases.table.Length.String())}
	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(answer))

	return nil
}
