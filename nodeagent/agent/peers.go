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
	maxPeers      = 8
	peersInterval = 5 * time.Second
	peersRetry    = 2 * time.Second // after a round whose results differ from the reported state
	// A peer is reported as unreachable after lostRounds rounds without an answer, and as
	// reachable after foundRounds rounds with one. A false alarm moves pods, so a busy
	// machine or a short outage must not cause it.
	lostRounds  = 6
	foundRounds = 3
)

// peerProbe finds the nodes whose pods the pods of this node cannot reach.
type peerProbe struct {
	self string
	// probe returns which of the addresses answer.
	probe   func(ctx context.Context, addresses []netip.Addr) (map[netip.Addr]bool, error)
	changed func() // called when a round of probes changes unreachable; setNodes does not call it
	log     hclog.Logger

	mu    sync.Mutex
	peers map[string]netip.Addr // by node
	lost  map[string]bool       // nodes reported as unreachable
	count map[string]int        // results in a row that differ from the reported state, by node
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
		lost:    map[string]bool{},
		count:   map[string]int{},
	}
}

// setNodes chooses the peers among the nodes that are alive and can be probed.
func (p *peerProbe) setNodes(all []*api.Node) {
	peers := choosePeers(p.self, all)
	p.mu.Lock()
	defer p.mu.Unlock()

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
func choosePeers(self string, all []*api.Node) map[string]netip.Addr {
	hash := func(name string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(name))) }

	type peer struct {
		name, position string
		address        netip.Addr
	}
	var ring []peer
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

		ring = append(ring, peer{n.Meta.Name, position, address})
	}

	slices.SortFunc(ring, func(a, b peer) int { return strings.Compare(a.position, b.position) })

	peers := map[string]netip.Addr{}
	for _, p := range ring[:min(len(ring), maxPeers)] {
		peers[p.name] = p.address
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

		if wait.Sleep(ctx, delay) != nil {
			return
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
	p.mu.Lock()
	addresses := slices.Collect(maps.Values(p.peers))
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

	for name, address := range p.peers {
		answered, probed := reached[address]
		if !probed {
			// setNodes has added this peer while the round was running.
			continue
		}

		if isReportedReachable := !p.lost[name]; answered == isReportedReachable {
			delete(p.count, name)
			continue
		}

		p.count[name]++
		switch {
		case answered && p.count[name] >= foundRounds:
			delete(p.lost, name)
		case !answered && p.count[name] >= lostRounds:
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
