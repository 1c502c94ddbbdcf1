package pathprobe

import (
	"context"
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// commonMTUs are the MTUs of VPNs, clouds, PPPoE, Ethernet and its jumbo frames, in ascending order.
var commonMTUs = []int{1280, 1320, 1350, 1360, 1380, 1400, 1420, 1440, 1450, 1460, 1476, 1492, 1500, 8896, 9000}

// Link is the interface through which packets leave for a peer: a tunnel, or the machine's own link.
type Link struct {
	MTU      int
	Overhead int // bytes that a tunnel adds to each packet
}

// listSizes returns the MTUs that a path behind the link may have, in ascending order. The last one is that of the link.
func (l Link) listSizes() (sizes []int) {
	for _, mtu := range commonMTUs {
		if mtu-l.Overhead < l.MTU {
			sizes = append(sizes, mtu-l.Overhead)
		}
	}

	return append(sizes, l.MTU)
}

const (
	// An MTU message has its type and the size of the request's packet. Requests are padded.
	mtuMessageSize = 3
	headersSize    = 28 // IPv4 and UDP
	// controlSize passes every path. It distinguishes a small MTU from a peer that is down.
	controlSize = headersSize + mtuMessageSize

	searchRounds         = 8
	maxMTUProbesPerRound = 100
)

// mtuSearch is what the probes have shown about the MTU of the path to one peer. Each round sends probes of several
// sizes, and collects the replies. A search begins when the largest size with a reply differs from current. It ends
// when current proves right, or after searchRounds with the best size.
type mtuSearch struct {
	current int
	best    int // the largest size that has passed in this search
	rounds  int // rounds with replies in this search; 0: current is confirmed
	silent  int // rounds in a row without a reply
}

// selectSizes returns the sizes to probe: all of them during a search, and otherwise the current one and the next
// larger one. A peer that has stopped replying also gets only those few, because it is probably down.
func (s mtuSearch) selectSizes(all []int) []int {
	sizes := []int{controlSize, s.current}
	if s.rounds > 0 && s.silent == 0 {
		return append(sizes, all...)
	}

	if i := slices.IndexFunc(all, func(size int) bool { return size > s.current }); i >= 0 {
		sizes = append(sizes, all[i])
	}

	return sizes
}

// next returns the state after a round. largestAcked is the largest size with a reply, or 0. One
// reply proves a size, so the MTU only falls if all probes of a search with that size are lost.
func (s mtuSearch) next(largestAcked int) mtuSearch {
	if largestAcked == 0 {
		s.silent++
		return s
	}

	s.best = max(s.best, largestAcked)
	s.rounds++
	s.silent = 0

	if s.best == s.current || s.rounds == searchRounds {
		return mtuSearch{current: s.best}
	}

	return s
}

// MTUConfig configures an MTUProber.
type MTUConfig struct {
	File    string                                    // file in which the MTUs are saved
	Send    func(to netip.Addr, message []byte) error // sends over the current path; must not block
	Changed func()                                    // called after probes have changed an MTU
	Log     hclog.Logger
}

// MTUProber finds the largest packets that reach each peer over its current path. Like RFC 8899,
// it needs no ICMP. Peers are identified by the first address of their subnet.
type MTUProber struct {
	cfg  MTUConfig
	wake wait.Signal // there is a new peer

	mu      sync.Mutex
	targets map[netip.Addr]*mtuTarget
	reduced map[netip.Addr]int // the MTUs below that of the link
}

// mtuTarget is the state of the probes to one peer.
type mtuTarget struct {
	mtuSearch
	link         Link
	largestAcked int       // the largest size with a reply in this round
	isWaiting    bool      // requests were sent in this round
	due          time.Time // start of the next round
}

// NewMTUProber returns a prober with the results of the previous one.
func NewMTUProber(cfg MTUConfig) *MTUProber {
	saved, _, err := statefile.Read[map[netip.Addr]int](cfg.File)
	if err != nil {
		cfg.Log.Warn("saved path MTUs not read; probing them again", "error", err)
	}

	return &MTUProber{cfg: cfg, wake: wait.NewSignal(), reduced: saved}
}

// SetPeers replaces the peers, and returns the MTUs that are below that of a peer's link.
func (p *MTUProber) SetPeers(peers map[netip.Addr]Link) map[netip.Addr]int {
	p.mu.Lock()
	defer p.mu.Unlock()

	targets := map[netip.Addr]*mtuTarget{}
	reduced := map[netip.Addr]int{}
	for id, link := range peers {
		mtu := link.MTU
		if saved, ok := p.reduced[id]; ok && saved < link.MTU {
			// The saved MTU may stem from a path with another overhead, and lie below all sizes that are probed now.
			mtu = max(saved, link.listSizes()[0])
			reduced[id] = mtu
		}

		targets[id] = p.targets[id]
		if targets[id] == nil || targets[id].link != link {
			targets[id] = &mtuTarget{mtuSearch: mtuSearch{current: mtu}, link: link}
			p.wake.Notify()
		}
	}

	p.targets = targets
	p.reduced = reduced

	return maps.Clone(reduced)
}

// Run probes until ctx ends.
func (p *MTUProber) Run(ctx context.Context) {
	saver := statefile.StartSaver[map[netip.Addr]int](p.cfg.File, roundTime, p.cfg.Log)
	defer saver.Close()

	runRounds(ctx, p, p.wake, saver, p.cfg.Changed)
}

func (p *MTUProber) timeUntilDue() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()

	pause := maxPause
	for _, t := range p.targets {
		pause = min(pause, time.Until(t.due))
	}

	return pause
}

// startRound sends requests to the peers that are due.
func (p *MTUProber) startRound() {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	sent := 0
	for id, t := range p.targets {
		if t.due.After(now) || sent >= maxMTUProbesPerRound {
			continue
		}

		for _, size := range t.selectSizes(t.link.listSizes()) {
			request := make([]byte, size-headersSize)
			request[0] = typeMTURequest
			binary.BigEndian.PutUint16(request[1:], uint16(size))
			p.send(id, request)
			sent++
		}

		t.isWaiting = true
	}
}

// endRound evaluates the replies. If an MTU has changed, it returns the MTUs to save.
func (p *MTUProber) endRound() map[netip.Addr]int {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	hasChanged := false
	for id, t := range p.targets {
		if !t.isWaiting {
			continue
		}

		next := t.next(t.largestAcked)
		if next.current != t.current {
			p.cfg.Log.Info("MTU of the path to a node changed", "subnet", id, "mtu", next.current)
			p.reduced[id] = next.current
			hasChanged = true

			if next.current == t.link.MTU {
				delete(p.reduced, id)
			}
		}

		delay := computeDelay(len(p.targets), next.rounds, next.silent)
		*t = mtuTarget{mtuSearch: next, link: t.link, due: now.Add(delay)}
	}

	if !hasChanged {
		return nil
	}

	return maps.Clone(p.reduced)
}

// Receive handles a message from the first address of a subnet. It ignores invalid ones.
func (p *MTUProber) Receive(from netip.Addr, message []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()

	t := p.targets[from]
	if t == nil || len(message) < mtuMessageSize {
		return
	}

	switch size := int(binary.BigEndian.Uint16(message[1:])); {
	case message[0] == typeMTURequest:
		p.send(from, []byte{typeMTUReply, message[1], message[2]})
	// No current probe exceeds the MTU of the link, so a larger reply is stale or forged.
	case message[0] == typeMTUReply && size <= t.link.MTU:
		t.largestAcked = max(t.largestAcked, size, t.link.listSizes()[0]) // the MTU never falls below the smallest size
	}
}

func (p *MTUProber) send(to netip.Addr, message []byte) {
	if err := p.cfg.Send(to, message); err != nil {
		p.cfg.Log.Debug("MTU probe not sent", "subnet", to, "error", err)
	}
}
