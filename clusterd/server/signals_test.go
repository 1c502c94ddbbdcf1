package server

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/gossip"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// gossipWithGroup is gossip with a member that stands for three hollow nodes.
type gossipWithGroup struct{ *fakeGossip }

func (c gossipWithGroup) Members() []gossip.Member {
	name, meta := gossip.NewGroup("h", 3)
	return append(c.fakeGossip.Members(), gossip.Member{Name: name, Meta: meta, State: gossip.Alive})
}

// TestGossipOfHollowNodes checks that a node has the state of its gossip member, or else of the
// member that stands for it.
func TestGossipOfHollowNodes(t *testing.T) {
	g := newFakeGossip()
	g.Set("node:h-2", gossip.Dead)
	g.Set("node:w1", gossip.Alive)
	g.Set("server:s1", gossip.Alive)

	got := newSignals(gossipWithGroup{g}, tunnel.NewHub(nil)).Gossip()
	for name, want := range map[string]health.GossipState{
		"h-1": health.GossipAlive,
		"h-2": health.GossipDead,
		"h-3": health.GossipAlive,
		"w1":  health.GossipAlive,
	} {
		if got[name].State != want {
			t.Errorf("%s: got %q, want %q", name, got[name].State, want)
		}
	}

	if len(got) != 4 {
		t.Errorf("got %v, want 4 nodes", got)
	}
}

// TestMachinesOfSilentNodes checks that the machine of a silent node is probed at its gossip
// address, also if a gossip member claims to stand for it.
func TestMachinesOfSilentNodes(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	s := newSignals(gossipWithGroup{newFakeGossip()}, tunnel.NewHub(nil))
	ctx, cancel := context.WithCancel(t.Context())

	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	running.Go(func() { _ = s.Run(ctx) })

	silent := map[string]string{"h-1": l.Addr().String(), "w1": l.Addr().String(), "w2": ""}

	got := s.Machines(silent)
	if got["h-1"].State != health.MachineUnknown || got["w1"].State != health.MachineUnknown ||
		got["w2"].State != health.MachineSilent {
		t.Errorf("before the probe: got %v, want w2 silent, and the others unknown", got)
	}

	testkit.Eventually(t, "the probe has a result", func() bool {
		s.Machines(silent) // or else the targets expire

		select {
		case <-s.Changes():
			return true
		default:
			return false
		}
	})
	testkit.Eventually(t, "the machine of w1 answers", func() bool {
		return s.Machines(silent)["w1"].State == health.MachineOpen
	})
}

// TestNewServerIsNotDead checks that a new server is not dead while gossip does not know it yet,
// nor because a previous server with the same name is dead.
func TestNewServerIsNotDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newFakeGossip()
		w := newSignals(g, tunnel.NewHub(nil))
		g.Set("server:s2", gossip.Dead)
		time.Sleep(time.Hour)
		joined := time.Now()
		check := func(when string, want ...bool) {
			t.Helper()

			for i, name := range []string{"s2", "s3"} {
				if got := w.isDead(name, joined); got != want[i] {
					t.Errorf("%s: isDead(%s) = %v, want %v", when, name, got, want[i])
				}
			}
		}
		check("immediately", false, false)
		time.Sleep(time.Second)
		g.Set("server:s2", gossip.Alive)
		g.Set("server:s3", gossip.Alive)
		check("after they joined the gossip", false, false)
		g.Set("server:s2", gossip.Dead)
		check("one is dead", true, false)
		joined = time.Now().Add(time.Minute)
		time.Sleep(time.Minute + newServerGrace + time.Second)
		g.Set("server:s3", gossip.Alive)

		if !w.isDead("s2", joined) || !w.isDead("s4", joined) || w.isDead("s3", joined) {
			t.Error("want unknown servers to be dead after newServerGrace, and known ones not")
		}
	})
}
