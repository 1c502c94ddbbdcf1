// Package pathprobe chooses how a node reaches the pods of each other node. It sends a request
// over every candidate path, and the peer replies over the same one. So both nodes get the
// same results, whatever their routes are at that time. It also finds the MTU of each path.
//
// The candidates, best first, are Direct (no tunnel, for a peer on the same link), and Private and Public (tunnels to
// these addresses of the peer).
//
// The MTU comes from padded probes, because networks drop ICMP and fragments.
//
// Invariants:
//   - Probes only change a choice to a path that has worked several times in a row.
//   - Choices survive restarts and reboots.
package pathprobe

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// A message starts with one of these types. In path probes, the second byte is the candidate
// over which it was sent.
const (
	typeRequest = iota + 1
	typeRecheck // a request whose sender is about to change its choice: the receiver probes, too
	typeReply
	typeMTURequest
	typeMTUReply
)

// maxPeersPerRound limits the burst of probes when a node of a large cluster starts.
const maxPeersPerRound = 100

// Mode selects the candidates that are probed.
type Mode int

// The modes.
const (
	AllPaths    Mode = iota
	TunnelsOnly      // with encryption: probes only decide between the private and the public address
)

// Config configures a Prober.
type Config struct {
	File    string                                           // for the choices
	Send    func(to Peer, c Candidate, message []byte) error // must not block
	Changed func()                                           // called after probes have changed a choice
	Log     hclog.Logger
}

// Prober probes the paths to all peers. Peers are identified by the first address of their subnet.
type Prober struct {
	cfg  Config
	wake wait.Signal // a peer may be due earlier

	mu      sync.Mutex
	targets map[netip.Addr]*target
	probed  map[netip.Addr]Candidate // the choices that probes have changed
	mode    Mode
}

// target is a peer with the state of its probes.
// Its choice has the current path and two counters: rounds says how often in a row another path has won, and silent how
// often in a row the peer has not replied.
type target struct {
	Peer
	choice
	replied   []Candidate
	isWaiting bool      // for the replies of a round
	due       time.Time // of the next round
}

// New returns a prober with the choices of the previous one.
func New(cfg Config) *Prober {
	p := &Prober{cfg: cfg, wake: wait.NewSignal(), probed: map[netip.Addr]Candidate{}}

	saved, _, err := statefile.Read[map[netip.Addr]Candidate](cfg.File)
	if err != nil {
		cfg.Log.Warn("saved paths not read; probing them again", "error", err)
	}

	maps.Copy(p.probed, saved)

	return p
}

// SetPeers replaces the peers, and returns the current choice for each, by subnet.
func (p *Prober) SetPeers(peers []Peer, mode Mode) map[netip.Prefix]Candidate {
	p.mu.Lock()
	defer p.mu.Unlock()

	targets := map[netip.Addr]*target{}
	choices := map[netip.Prefix]Candidate{}
	for _, peer := range peers {
		id := peer.Subnet.Addr()
		t := p.targets[id]
		if t == nil || t.Peer != peer || mode != p.mode {
			// Without a usable result of earlier probes, choose guesses the path. The new target is due at once.
			t = &target{Peer: peer, choice: choice{current: peer.choose(p.probed[id])}}
			p.wake.Notify()
		}

		targets[id] = t
		choices[peer.Subnet] = t.current
	}

	maps.DeleteFunc(p.probed, func(id netip.Addr, _ Candidate) bool { return targets[id] == nil })
	p.targets = targets
	p.mode = mode

	return choices
}

// Run probes until ctx ends.
func (p *Prober) Run(ctx context.Context) {
	saver := statefile.StartSaver[map[netip.Addr]Candidate](p.cfg.File, roundTime, p.cfg.Log)
	defer saver.Close()

	runRounds(ctx, p, p.wake, saver, p.cfg.Changed)
}

// roundProber sends probes in rounds, and has a result of type T for each peer.
type roundProber[T any] interface {
	timeUntilDue() time.Duration // of the first peer; at most maxPause
	startRound()
	endRound() map[netip.Addr]T // nil if no result has changed
}

// maxPause is the time between the rounds of a node without peers.
const maxPause = time.Hour

// runRounds probes until ctx ends. A round starts when a peer is due, or after a notification of wake.
// It saves new results and calls changed for them.
func runRounds[T any](
	ctx context.Context, p roundProber[T], wake wait.Signal, saver *statefile.Saver[map[netip.Addr]T], changed func(),
) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-time.After(p.timeUntilDue()):
		}

		p.startRound()

		if err := wait.Sleep(ctx, roundTime); err != nil {
			return
		}

		results := p.endRound()
		if results != nil {
			saver.Save(func() map[netip.Addr]T { return results })
			changed()
		}
	}
}

func (p *Prober) timeUntilDue() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()

	pause := maxPause
	for _, t := range p.targets {
		pause = min(pause, time.Until(t.due))
	}

	return pause
}

// startRound sends requests to the peers that are due.
func (p *Prober) startRound() {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	started := 0
	for _, t := range p.targets {
		if t.due.After(now) {
			continue
		}

		candidates := slices.DeleteFunc(t.candidates(), func(c Candidate) bool { return !p.canSend(t, c) })
		if len(candidates) < 2 { // nothing to choose
			t.due = now.Add(computeDelay(len(p.targets), t.rounds, t.silent))
			continue
		}

		typ := byte(typeRequest)
		if t.rounds > 0 {
			typ = typeRecheck
		}

		for _, c := range candidates {
			p.send(t, typ, c)
		}

		t.isWaiting = true

		started++
		if started == maxPeersPerRound {
			return
		}
	}
}

// endRound evaluates the replies. If a choice has changed, it returns the choices to save.
func (p *Prober) endRound() map[netip.Addr]Candidate {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	hasChanged := false
	for id, t := range p.targets {
		if !t.isWaiting {
			continue
		}

		// A peer on the same link starts with Direct in any mode, but TunnelsOnly never probes it. A reply over Private
		// counts for both, or the choice would needlessly change to Private.
		if p.mode == TunnelsOnly && t.current == Direct && slices.Contains(t.replied, Private) {
			t.replied = append(t.replied, Direct) // both have the same endpoint
		}

		next := t.next(t.replied)
		if next.current != t.current {
			p.probed[id] = next.current
			hasChanged = true
		}

		t.choice = next
		t.replied = nil
		t.isWaiting = false
		t.due = now.Add(computeDelay(len(p.targets), next.rounds, next.silent))
	}

	if !hasChanged {
		return nil
	}

	return maps.Clone(p.probed)
}

// Receive handles a message from the first address of a subnet. It ignores invalid ones.
func (p *Prober) Receive(from netip.Addr, message []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()

	t := p.targets[from]
	if t == nil || len(message) < 2 || !p.canSend(t, Candidate(message[1])) {
		return
	}

	switch typ, c := message[0], Candidate(message[1]); typ {
	case typeRequest, typeRecheck:
		p.send(t, typeReply, c)

		// Both nodes should change their path together, and a silent peer that is back should not wait for the backoff.
		if typ == typeRecheck || t.silent > 0 {
			t.due = time.Time{}
			p.wake.Notify()
		}
	case typeReply:
		if slices.Contains(t.candidates(), c) && !slices.Contains(t.replied, c) {
			t.replied = append(t.replied, c)
		}
	}
}

// canSend reports whether a candidate may carry probes to a peer.
func (p *Prober) canSend(t *target, c Candidate) bool {
	if c == Direct {
		return t.IsOnLink && p.mode == AllPaths
	}

	return c == Private || c == Public
}

func (p *Prober) send(t *target, typ byte, c Candidate) {
	if err := p.cfg.Send(t.Peer, c, []byte{typ, byte(c)}); err != nil {
		p.cfg.Log.Debug("path probe not sent", "address", t.Endpoint(c), "error", err)
	}
}
