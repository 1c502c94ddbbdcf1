package agent

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// maxPeers is how many other nodes a node probes. As many probe it.
	maxPeers = 8
	// maxSuspects is how many further nodes it probes, because others cannot reach them. Each probe takes a thread.
	maxSuspects   = 128
	peersInterval = 5 * time.Second
	peersRetry    = 2 * time.Second // after a round whose results differ from the reported state
	// A peer is reported as unreachable after lostRounds rounds without an answer, and as
	// reachable after foundRounds rounds with one. A false alarm moves pods, so a busy
	// machine or a short outage must not cause it.
	lostRounds  = 6
	foundRounds = 3
	// In a large cluster, the first reports only make the node a suspect. The last rounds are then those of the majority.
	suspectRounds = 2
)

// peer is a node that is probed.
type peer struct {
	address    netip.Addr
	lostRounds int
}

// peerProbe finds the nodes whose pods the pods of this node cannot reach.
type peerProbe struct {
	self string
	// probe returns which of the addresses answer.
	probe   func(ctx context.Context, addresses []netip.Addr) (map[netip.Addr]bool, error)
	changed func() // called when a round of probes changes unreachable; setNodes does not call it
	log     hclog.Logger
	wake    wait.Signal // there is a new suspect

	mu    sync.Mutex
	peers map[string]peer // by node
	lost  map[string]bool // nodes reported as unreachable
	count map[string]int  // results in a row that differ from the reported state, by node
}

func newPeerProbe(
	self string,
	probe func(context.Context, []netip.Addr) (map[netip.Addr]bool, error),
	changed func(),
	log hclog.Logger,
) *peerProbe {
	return &peerProbe{
		self:    self,
		probe:   probe,
		changed: changed,
		log:     log,
		wake:    wait.NewSignal(),
		lost:    map[string]bool{},
		count:   map[string]int{},
	}
}

// setNodes chooses the peers among the nodes that are alive and can be probed.
func (p *peerProbe) setNodes(all []*api.Node) {
	peers := choosePeers(p.self, all)
	p.mu.Lock()
	defer p.mu.Unlock()

	for name, peer := range peers {
		if peer.lostRounds != suspectRounds {
			continue
		}

		if known, isKnown := p.peers[name]; isKnown {
			peer.lostRounds = known.lostRounds // see update
			peers[name] = peer
		} else {
			p.wake.Notify()
		}
	}

	p.peers = peers
	for name := range p.lost {
		if _, ok := peers[name]; !ok {
			delete(p.lost, name)
		}
	}

	for name := range p.count {
		if _, ok := peers[name]; !ok {
			delete(p.count, name)
		}
	}
}

// choosePeers returns the nodes that a node probes: its successors on a ring that is
// ordered by the hashes of the names. So every node is probed by equally many others.
// Suspects are probed by all, because only a majority takes a node out of service.
func choosePeers(self string, all []*api.Node) map[string]peer {
	hash := func(name string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(name))) }

	type member struct {
		name, position string
		address        netip.Addr
		isSuspect      bool
	}
	var ring []member
	own := hash(self)
	for _, n := range all {
		verdict := n.Status.Health.Verdict

		// A node that is not ready is still reachable. With any other verdict, silence would say nothing about the pod
		// network.
		isAlive := verdict == api.VerdictReady || verdict == api.VerdictNotReady

		address, err := netip.ParseAddr(n.Status.ProbeAddress)
		if err != nil || !isAlive || n.Meta.Name == self {
			continue
		}

		position := hash(n.Meta.Name)
		if position < own {
			position = "g" + position // after all hexadecimal digits: the ring starts again
		}

		ring = append(ring, member{n.Meta.Name, position, address, n.Status.Health.IsSuspect()})
	}

	slices.SortFunc(ring, func(a, b member) int { return strings.Compare(a.position, b.position) })

	rounds := lostRounds
	if len(ring) > maxPeers {
		rounds -= suspectRounds
	}

	peers := map[string]peer{}
	for i, m := range ring {
		switch {
		case i < maxPeers:
			peers[m.name] = peer{m.address, rounds}
		case m.isSuspect && len(peers) < maxPeers+maxSuspects:
			peers[m.name] = peer{m.address, suspectRounds}
		}
	}

	return peers
}

// unreachable returns the peers that are reported as unreachable.
func (p *peerProbe) unreachable() []string {
	p.mu.Lock()
	defer p.mu.Unlock()

	return slices.Sorted(maps.Keys(p.lost))
}

// run probes until ctx ends.
func (p *peerProbe) run(ctx context.Context) {
	for {
		delay := peersInterval
		if p.hasUnconfirmedResults() {
			delay = peersRetry
		}

		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		case <-time.After(delay):
		}

		if err := p.round(ctx); err != nil && ctx.Err() == nil {
			p.log.Warn("peer probe failed", "error", err)
		}
	}
}

// hasUnconfirmedResults reports whether some results differ from the reported state.
func (p *peerProbe) hasUnconfirmedResults() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	return len(p.count) > 0
}

// round probes every peer once.
func (p *peerProbe) round(ctx context.Context) error {
	var addresses []netip.Addr

	p.mu.Lock()
	for _, peer := range p.peers {
		addresses = append(addresses, peer.address)
	}

	p.mu.Unlock()

	if len(addresses) == 0 {
		return nil
	}

	reached, err := p.probe(ctx, addresses)
	if err != nil {
		return err
	}

	if changed := p.update(reached); changed {
		p.changed()
	}

	return nil
}

// update stores the results of a round and reports whether unreachable has changed.
func (p *peerProbe) update(reached map[netip.Addr]bool) (changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for name, peer := range p.peers {
		answered, probed := reached[peer.address]
		if !probed {
			// setNodes has added this peer while the round was running.
			continue
		}

		// A suspect can stay one for days. If it answers, a short outage must not count more than for other nodes.
		if answered && peer.lostRounds == suspectRounds {
			peer.lostRounds = lostRounds
			p.peers[name] = peer
		}

		if isReportedReachable := !p.lost[name]; answered == isReportedReachable {
			delete(p.count, name)
			continue
		}

		p.count[name]++
		switch {
		case answered && p.count[name] >= foundRounds:
			delete(p.lost, name)
		case !answered && p.count[name] >= peer.lostRounds:
			p.lost[name] = true
		default:
			continue
		}

		delete(p.count, name)
		changed = true
		p.log.Info("reachability of a node's pod network changed", "node", name, "reachable", answered)
	}

	return changed
}
