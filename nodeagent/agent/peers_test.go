package agent

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func probedNodes(n int) (all []*api.Node) {
	for i := range n {
		all = append(all, &api.Node{
			Meta: api.Meta{Name: fmt.Sprint("w", i)},
			Status: api.NodeStatus{
				ProbeAddress: netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0}).String(),
				Health:       api.NodeHealth{Verdict: api.VerdictReady},
			},
		})
	}

	return all
}

// In a large cluster, every node probes as many others as probe it. In a small one, it
// probes all others. Dead nodes and those without a probe address are left out.
func TestChoosePeers(t *testing.T) {
	all := probedNodes(200)
	by := map[string]int{}
	for _, n := range all {
		peers := choosePeers(n.Meta.Name, all)
		if _, self := peers[n.Meta.Name]; self || len(peers) != maxPeers {
			t.Errorf("%s probes %v, want maxPeers others", n.Meta.Name, peers)
		}

		for name := range peers {
			by[name]++
		}
	}

	for _, n := range all {
		if by[n.Meta.Name] != maxPeers {
			t.Errorf("%s is probed by %d, want maxPeers", n.Meta.Name, by[n.Meta.Name])
		}
	}

	few := all[:5]
	few[1].Status.Health.Verdict = api.VerdictDead
	few[2].Status.ProbeAddress = ""

	if peers := choosePeers("w0", few); len(peers) != 2 {
		t.Errorf("w0 probes %v, want w3 and w4", peers)
	}
}

// A peer is reported as unreachable after a long time without an answer, until it answers
// again. A short outage is not reported.
func TestPeersAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		var changes atomic.Int64
		p := newPeerProbe("w0", func(_ context.Context, addresses []netip.Addr) (map[netip.Addr]bool, error) {
			reached := map[netip.Addr]bool{}
			for _, a := range addresses {
				reached[a] = !down.Load() || a != netip.MustParseAddr("10.0.2.0")
			}

			return reached, nil
		}, func() { changes.Add(1) }, hclog.NewNullLogger())
		p.setNodes(probedNodes(4))
		ctx, cancel := context.WithCancel(t.Context())
		go p.run(ctx)
		expect := func(when string, after time.Duration, writes int64, want ...string) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()

			if got := p.unreachable(); !slices.Equal(got, want) || changes.Load() != writes {
				t.Errorf("%s: %v after %d changes, want %v after %d", when, got, changes.Load(), want, writes)
			}
		}
		expect("all answer", time.Hour, 0)
		down.Store(true)
		expect("a short outage", 10*time.Second, 0)
		down.Store(false)
		expect("it is over", time.Hour, 0)
		down.Store(true)
		expect("a long outage", time.Minute, 1, "w2")
		expect("it goes on", time.Hour, 1, "w2")
		down.Store(false)
		expect("it is over, too", time.Minute, 2)
		down.Store(true)
		expect("one more", time.Minute, 3, "w2")
		gone := probedNodes(4)
		gone[2].Status.Health.Verdict = api.VerdictDead
		p.setNodes(gone)
		expect("the node is dead", 0, 3)
		cancel()
		synctest.Wait()
	})
}

// In a large cluster, the reports of its neighbours make a node a suspect. All others then confirm that at once, so
// that a majority takes no longer than the reports in a small cluster.
func TestAllNodesCheckASuspect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := probedNodes(50)
		neighbours := choosePeers("w0", all)

		suspect := all[1+slices.IndexFunc(all[1:], func(n *api.Node) bool { return neighbours[n.Meta.Name] == peer{} })]
		p := newPeerProbe("w0", func(_ context.Context, addresses []netip.Addr) (map[netip.Addr]bool, error) {
			reached := map[netip.Addr]bool{}
			for _, a := range addresses {
				reached[a] = a.String() != suspect.Status.ProbeAddress
			}

			return reached, nil
		}, func() {}, hclog.NewNullLogger())

		p.setNodes(all)
		go p.run(t.Context())

		time.Sleep(time.Minute + time.Second)

		suspect.Status.Health.Reason = api.ReasonLinksBroken
		p.setNodes(all)
		time.Sleep((suspectRounds - 1) * peersRetry)
		synctest.Wait()

		if got := p.unreachable(); !slices.Equal(got, []string{suspect.Meta.Name}) {
			t.Errorf("got the unreachable nodes %v, want %s", got, suspect.Meta.Name)
		}

		for name, neighbour := range neighbours {
			if got := neighbour.lostRounds + suspectRounds; got != lostRounds {
				t.Errorf("%s is isolated after %d rounds, want %d", name, got, lostRounds)
			}
		}
	})
}

func TestASuspectThatAnswersSurvivesAShortOutage(t *testing.T) {
	all := probedNodes(50)
	for _, n := range all {
		n.Status.Health.Reason = api.ReasonLinksBroken
	}

	p := newPeerProbe("w0", nil, nil, hclog.NewNullLogger())

	for _, isAnswered := range []bool{true, false, false, false} {
		reached := map[netip.Addr]bool{}
		for _, n := range all {
			reached[netip.MustParseAddr(n.Status.ProbeAddress)] = isAnswered
		}

		p.setNodes(all)
		p.update(reached)
	}

	if got := p.unreachable(); len(got) > 0 {
		t.Errorf("got the unreachable nodes %v, want none", got)
	}
}
