//go:build linux

// Package upstream balances requests over the pods of a service, and keeps the connections
// to them.
package upstream

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Target identifies the port of a ready pod.
type Target struct {
	Name, UID, Node string
	Address         netip.AddrPort
}

// Timeouts decide when a pod counts as unreachable, and for how long.
type Timeouts struct {
	// Connect is how long a pod may take to accept a connection.
	Connect time.Duration
	// LastResort replaces Connect for an ejected pod.
	LastResort time.Duration
	// Ejection is how long an unreachable pod gets requests only if there is no other.
	Ejection time.Duration
}

// DefaultTimeouts are the timeouts for pods in the network of a cluster.
var DefaultTimeouts = Timeouts{
	Connect:    500 * time.Millisecond,
	LastResort: 1500 * time.Millisecond, // outlasts one lost SYN
	Ejection:   5 * time.Second,
}

// Pool has the ready pods behind one port of a service. The zero value has none.
type Pool struct {
	// Timeouts apply to all pods. Assign them before the first call of Set.
	Timeouts Timeouts

	mu   sync.Mutex
	pods []*Pod
	byID map[string]*Pod
	next int
}

// Set replaces the pods, and returns those that it removed. No request picks them afterwards.
func (p *Pool) Set(targets []Target) (removed []*Pod) {
	p.mu.Lock()
	defer p.mu.Unlock()

	byID := make(map[string]*Pod, len(targets))
	for _, target := range targets {
		sum := sha256.Sum256([]byte(target.UID))
		id := hex.EncodeToString(sum[:12])
		pod := p.byID[id]
		if pod == nil || pod.Target != target {
			pod = &Pod{Target: target, ID: id, timeouts: p.Timeouts}
		}

		byID[id] = pod
	}

	for _, pod := range p.pods {
		if byID[pod.ID] != pod {
			pod.isRemoved.Store(true)
			pod.closeIdle()
			removed = append(removed, pod)
		}
	}

	p.byID = byID
	p.pods = slices.Collect(maps.Values(byID))

	return removed
}

// Has reports whether the pool has the pod with the ID.
func (p *Pool) Has(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.byID[id] != nil
}

// Pick returns the pod for a request, or nil if the pool is empty. It prefers the pod with
// stickyID, and avoids the pods on which the request has failed. Callers must call RoundTrip
// or Skip of the pod exactly once.
func (p *Pool) Pick(stickyID string, failed []*Pod) *Pod {
	p.mu.Lock()
	defer p.mu.Unlock()

	if len(p.pods) == 0 {
		return nil
	}

	pod := p.byID[stickyID]
	if pod == nil || computePenalty(pod, failed) > 0 {
		pod = p.pickNext(failed)
	}

	pod.pending.Add(1)

	return pod
}

// pickNext compares the next pod in turn with a random one, and returns the one with fewer
// pending requests ("the power of two choices").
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

		if penalty == 0 {
			break
		}
	}

	return best
}

// computePenalty ranks a pod by how likely a request fails on it.
func computePenalty(pod *Pod, failed []*Pod) int {
	switch {
	case slices.Contains(failed, pod):
		return 3
	case pod.isEjected():
		return 2
	case slices.ContainsFunc(failed, func(f *Pod) bool { return f.Node == pod.Node }):
		return 1
	}

	return 0
}

// Drain waits until the pods have begun to answer all requests that picked them, or until
// the timeout.
func Drain(pods []*Pod, timeout time.Duration) {
	const pollInterval = 2 * time.Millisecond

	deadline := time.Now().Add(timeout)
	for _, pod := range pods {
		for pod.pending.Load() > 0 && time.Now().Before(deadline) {
			time.Sleep(pollInterval)
		}
	}
}
