//go:build linux

// Package upstream balances requests over the pods of a service, and keeps the connections
// to them.
//
// The pool of HTTP/1.1 connections is ours, because http.Transport takes a third of a proxy's CPU time.
//
// One socket cannot tell a full listen queue from a dead node, so a probe of the pod's node decides whether a silent
// pod is busy or unreachable. TCP_USER_TIMEOUT is no substitute: it would also end uploads to a pod that pauses.
//
// Connections are reused only after the pod has left one open: uWSGI closes each after its response without saying so,
// and a POST that is sent in between is lost.
package upstream

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// Target identifies the port of a ready pod.
type Target struct {
	Name, UID, Revision, Node string
	Address                   netip.AddrPort
}

// Timeouts decide when a pod counts as unreachable, and for how long.
type Timeouts struct {
	// Connect is how long a pod may take to accept a connection. After that it counts as busy.
	Connect time.Duration
	// Accept is how long a busy pod may accept no connection at all. After that it counts as unreachable.
	Accept time.Duration
	// Ejection is how long an unreachable pod gets requests only if there is no other.
	Ejection time.Duration
	// KeepAlive is how long a pod must leave an idle connection open before its connections are reused.
	KeepAlive time.Duration
}

// DefaultTimeouts are the timeouts for pods in the network of a cluster.
var DefaultTimeouts = Timeouts{
	Connect:   500 * time.Millisecond,
	Accept:    time.Minute,
	Ejection:  5 * time.Second,
	KeepAlive: idleTimeout / 2,
}

// Pool has the ready pods behind one port of a service. The zero value has none. It avoids pods with a penalty, which
// ranks how likely a request fails on them.
type Pool struct {
	// Timeouts, Nodes and Gate apply to all pods. Assign them before the first call of Set. Nodes and Gate may be nil.
	Timeouts Timeouts
	Nodes    *Nodes
	Gate     *limit.Gate
	// TLS encrypts the connections, unless it is nil. Assign it before the first call of Set.
	TLS *tls.Config
	// Dial replaces the connections to pods, unless it is nil. Assign it before the first call of Set.
	Dial func(context.Context) (net.Conn, error)

	mu   sync.Mutex
	pods []*Pod          // that get requests, sorted by revision
	byID map[string]*Pod // also has those that are withheld
	next int
}

// Set replaces the pods, and returns those that it removed. No request picks them afterwards. Pods of the withheld
// revisions are picked only if there are no others.
func (p *Pool) Set(targets []Target, withheld ...string) (removed []*Pod) {
	p.mu.Lock()
	defer p.mu.Unlock()

	byID := make(map[string]*Pod, len(targets))
	for _, target := range targets {
		// Clients get the ID in their sticky cookie. It depends only on the UID, so every edge computes the same one.
		sum := sha256.Sum256([]byte(target.UID))
		id := hex.EncodeToString(sum[:12])
		pod := p.byID[id]
		if pod == nil || pod.Target != target {
			// A new pod may close connections without notice, like uWSGI. With doubts above 0, its connections are
			// reused only after it has left one open: see reuse.go.
			pod = &Pod{Target: target, ID: id, pool: p, timeouts: p.Timeouts, doubts: 1}
		}

		byID[id] = pod
	}

	for _, pod := range p.byID {
		if byID[pod.ID] != pod {
			pod.isRemoved.Store(true)
			pod.closeIdle()
			removed = append(removed, pod)
		}
	}

	p.byID = byID
	p.pods = slices.SortedFunc(maps.Values(byID), func(a, b *Pod) int { return cmp.Compare(a.Revision, b.Revision) })

	isWithheld := func(pod *Pod) bool { return slices.Contains(withheld, pod.Revision) }
	if slices.ContainsFunc(p.pods, func(pod *Pod) bool { return !isWithheld(pod) }) {
		p.pods = slices.DeleteFunc(p.pods, isWithheld)
	}

	return removed
}

// Find returns a pod that matches and is most likely to answer, or nil. It also finds pods that are withheld.
func (p *Pool) Find(matches func(*Pod) bool) (best *Pod) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, pod := range p.byID {
		if matches(pod) && (best == nil || computePenalty(pod, nil) < computePenalty(best, nil)) {
			best = pod
		}
	}

	return best
}

// List returns the pods that get requests, sorted by revision.
func (p *Pool) List() []*Pod {
	p.mu.Lock()
	defer p.mu.Unlock()

	return slices.Clone(p.pods)
}

// hasFreePod reports whether a pod is likely to accept a connection at once.
func (p *Pool) hasFreePod() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	return slices.ContainsFunc(p.pods, func(pod *Pod) bool { return computePenalty(pod, nil) == penaltyNone })
}

// Has reports whether the pool has the pod with the ID.
func (p *Pool) Has(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.byID[id] != nil
}

// Preference says which pods a request should get, as long as they can take it. Both fields are optional.
type Preference struct{ PodID, Revision string }

// Pick returns the pod for a request, or nil if the pool is empty. It avoids the pods on which the request has failed.
// Callers must call RoundTrip or Skip of the pod exactly once.
func (p *Pool) Pick(prefer Preference, failed []*Pod) *Pod {
	p.mu.Lock()
	defer p.mu.Unlock()

	if len(p.pods) == 0 {
		return nil
	}

	// A sticky client waits for its pod while that is only busy, because another one lacks its session.
	pod := p.byID[prefer.PodID]
	if pod == nil || computePenalty(pod, failed) > penaltyBusy {
		pod = p.pickByRevision(prefer.Revision, failed)
	}

	if pod == nil {
		pod = p.pickNext(failed)
	}

	pod.pending.Add(1)

	return pod
}

// maxExcess is how many more pending requests than twice those of another pod a preferred one may have.
const maxExcess = 32

// pickByRevision picks a pod of the revision. Without one, chance alone decides the revision. It returns nil if there
// is only one revision, or the pod has a penalty.
//
// Rollouts compare revisions by their errors, so each needs a fair sample. With round robin, a client that alternates
// between two paths could send all requests for the broken path to one revision. If pending requests decided, a client
// could steer its errors to a revision by keeping a request open.
func (p *Pool) pickByRevision(revision string, failed []*Pod) *Pod {
	if p.pods[0].Revision == p.pods[len(p.pods)-1].Revision {
		return nil
	}

	random := p.pods[rand.N(len(p.pods))]

	if revision != "" {
		// One address may be a proxy with all visitors of the site, which the first new pod cannot serve alone.
		pod := pickLeastBusy(p.listRevision(revision), failed, penaltyBusy)
		if pod != nil && pod.pending.Load() <= 2*random.pending.Load()+maxExcess {
			return pod
		}
	}

	return pickLeastBusy(p.listRevision(random.Revision), failed, penaltyNone)
}

// listRevision returns the part of p.pods with a revision.
func (p *Pool) listRevision(revision string) []*Pod {
	from := sort.Search(len(p.pods), func(i int) bool { return p.pods[i].Revision >= revision })
	to := sort.Search(len(p.pods), func(i int) bool { return p.pods[i].Revision > revision })

	return p.pods[from:to]
}

// pickLeastBusy returns the better of two pods that have at most maxPenalty, from a random place on, or nil.
func pickLeastBusy(pods, failed []*Pod, maxPenalty int) (best *Pod) {
	start := rand.N(max(len(pods), 1))

	for i := range pods {
		pod := pods[(start+i)%len(pods)]

		switch {
		case computePenalty(pod, failed) > maxPenalty:
		case best == nil:
			best = pod
		case pod.pending.Load() < best.pending.Load():
			return pod
		default:
			return best
		}
	}

	return best
}

// pickNext compares the next pod in turn with a random one, and returns the one with fewer pending requests ("the power
// of two choices"). The pod in turn wins a tie, so idle pods are used round robin. The loop only goes on to pass over
// pods with a penalty. If all have one, the lowest wins.
func (p *Pool) pickNext(failed []*Pod) *Pod {
	best := p.pods[rand.N(len(p.pods))]
	least := computePenalty(best, failed)
	for range p.pods {
		p.next = (p.next + 1) % len(p.pods)
		pod := p.pods[p.next]

		penalty := computePenalty(pod, failed)
		winsTie := penalty == least && pod.pending.Load() <= best.pending.Load()

		if penalty < least || winsTie {
			best = pod
			least = penalty
		}

		if penalty == penaltyNone {
			break
		}
	}

	return best
}

// Penalties rank pods by how likely a request fails on them.
const (
	penaltyNone = iota
	penaltyBusy
	penaltyNodeOfFailed
	penaltyEjected
	penaltyFailed
)

func computePenalty(pod *Pod, failed []*Pod) int {
	node := pod.findNode()

	switch {
	case slices.Contains(failed, pod):
		return penaltyFailed
	case pod.isEjected() || node.isDead():
		return penaltyEjected
	case slices.ContainsFunc(failed, func(f *Pod) bool { return f.Node == pod.Node }):
		return penaltyNodeOfFailed
	case pod.isBusy() || node.isSuspect():
		return penaltyBusy
	}

	return penaltyNone
}
