package node

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// givenNode describes a node in a golden file. All times are in seconds.
type givenNode struct {
	Name        string
	Verdict     api.Verdict
	For         float64 // since the verdict
	Reason      api.Reason
	Message     string
	Problems    []api.NodeProblem
	Unreachable []string // nodes whose pods its own pods cannot reach
	Gossip      health.GossipState
	Heard       float64             // since the gossip state
	Machine     health.MachineState // silent by default; "unknown" before the first probe has ended
	Answers     float64             // since the machine state
	Connected   *float64            // since the agent connected
	Silent      *float64            // since the agent disconnected; if both are nil, it never connected
	Pods        []string
	Stop        []string // pods with on_isolation = stop
	Keep        []string // pods with on_isolation = keep
	Volume      []string // pods with a volume on the node
	PerNode     []string `json:"per_node"` // pods of a per_node app
	Labelled    []string // pods that require a label which no other node has
	Lease       *float64 // that is left, or nil if the lease was not withheld yet
	Off         float64  // since an outage that an operator confirmed
}

func (g givenNode) build() *api.Node {
	n := &api.Node{Meta: api.Meta{Name: g.Name}}
	n.Status.Health = api.NodeHealth{
		Verdict: g.Verdict,
		Since:   plantest.Ago(g.For),
		Reason:  g.Reason,
		Message: g.Message,
	}
	n.Status.Problems = g.Problems

	n.Status.Unreachable = g.Unreachable
	n.Status.Address = "10.0.0." + g.Name[1:]
	n.Status.Gossip = n.Status.Address + ":7947"
	n.Effective.Subnet = "10.244." + g.Name[1:] + ".0/24"

	if g.Off > 0 {
		n.Status.Off = api.NodeOff{Since: plantest.Ago(g.Off)}
	}

	return n
}

func (g givenNode) signals(startedAt time.Time) health.Signals {
	s := health.Signals{
		Gossip:  health.Gossip{State: g.Gossip, Since: plantest.Ago(g.Heard)},
		Machine: health.Machine{State: cmp.Or(g.Machine, health.MachineSilent), Since: plantest.Ago(g.Answers)},
		Since:   startedAt,
	}
	if g.Machine == "unknown" {
		s.Machine = health.Machine{}
	}

	if g.Connected != nil {
		s.Connected = true
		s.Since = plantest.Ago(*g.Connected)
	} else if g.Silent != nil {
		s.Since = plantest.Ago(*g.Silent)
	}

	return s
}

func (g givenNode) pods() (pods []*api.Pod) {
	add := func(names []string, change func(*api.PodSpec)) {
		for _, name := range names {
			pod := plantest.Pod{Name: name, Node: g.Name, Phase: api.PhaseRunning}.Build("web", "r")
			change(&pod.Spec)
			pods = append(pods, pod)
		}
	}

	add(g.Pods, func(*api.PodSpec) {})
	add(g.Stop, func(s *api.PodSpec) { s.OnIsolation = api.StopIsolated })
	add(g.Keep, func(s *api.PodSpec) { s.OnIsolation = api.KeepIsolated })
	add(g.Volume, func(s *api.PodSpec) { s.Mounts = map[string]api.Mount{"/data": {Volume: g.Name}} })
	add(g.PerNode, func(s *api.PodSpec) { s.App = "per-node" })
	add(g.Labelled, func(s *api.PodSpec) { s.Placement = &api.Placement{Require: map[string]string{"gpu": "a"}} })

	slices.SortFunc(pods, func(a, b *api.Pod) int { return strings.Compare(a.Meta.Name, b.Meta.Name) })

	return pods
}

func TestPlanGolden(t *testing.T) {
	type given struct {
		Listening float64 // since this server began to collect signals
		Nodes     []givenNode
	}
	plantest.Golden(t, "nodes", func(t *testing.T, g given) fmt.Stringer {
		pods := map[string][]*api.Pod{}
		s := State{
			Signals:   map[string]health.Signals{},
			Leases:    map[string]time.Duration{},
			StartedAt: plantest.Ago(g.Listening),
			Now:       plantest.Now,
			PodsOf:    func(node string) []*api.Pod { return pods[node] },
			VolumeOf: func(_, name string) *api.Volume { // it has the name of its node
				return &api.Volume{Status: api.VolumeStatus{Node: name}}
			},
			AppOf: func(_, name string) *api.App {
				return &api.App{Effective: api.AppSpec{PerNode: new(name == "per-node")}}
			},
		}
		for _, n := range g.Nodes {
			s.Nodes = append(s.Nodes, n.build())
			s.Signals[n.Name] = n.signals(s.StartedAt)
			pods[n.Name] = n.pods()
			if n.Lease != nil {
				s.Leases[n.Name] = time.Duration(*n.Lease * float64(time.Second))
			}
		}

		return ComputePlan(s)
	})
}

// fixedSource is a source of health signals that a test sets.
type fixedSource struct {
	gossip      map[string]health.Gossip
	connections map[string]time.Time
}

func (s fixedSource) Gossip() map[string]health.Gossip  { return s.gossip }
func (s fixedSource) Connections() map[string]time.Time { return s.connections }
func (s fixedSource) Changes() <-chan struct{}          { return nil }

// Machines returns that all probed machines are off.
func (s fixedSource) Machines(probed map[string]string) map[string]health.Machine {
	machines := map[string]health.Machine{}
	for node := range probed {
		machines[node] = health.Machine{State: health.MachineSilent}
	}

	return machines
}

// TestNewLeaderWaitsForSignals checks that a server which has just begun to lead does not declare nodes
// dead, because it has not received their signals yet.
func TestNewLeaderWaitsForSignals(t *testing.T) {
	var nodes []*api.Node
	for _, name := range []string{"w1", "w2", "w3"} {
		n := &api.Node{Meta: api.Meta{Name: name}}
		n.Status.Health.Verdict = api.VerdictReady
		nodes = append(nodes, n)
	}

	source := fixedSource{gossip: map[string]health.Gossip{}, connections: map[string]time.Time{}}

	c := &controller{signals: source, startedAt: plantest.Now, connections: map[string]health.Signals{}}
	computePlan := func(now time.Time) Plan {
		return ComputePlan(State{
			Nodes:     nodes,
			PodsOf:    func(string) []*api.Pod { return nil },
			Signals:   c.collectSignals(nodes, now),
			StartedAt: c.startedAt,
			Now:       now,
		})
	}
	now := plantest.Now
	for ; now.Sub(plantest.Now) < health.StartupGrace-time.Second; now = now.Add(time.Second) {
		if p := computePlan(now); !p.IsEmpty() || p.requeueAfter == 0 {
			t.Fatalf("after %s the plan is\n%swant no change, and a requeue", now.Sub(plantest.Now), p)
		}
	}

	for _, name := range []string{"w1", "w2"} {
		source.gossip[name] = health.Gossip{State: health.GossipAlive, Since: now}
		source.connections[name] = now
	}

	p := computePlan(now.Add(health.StartupGrace))
	if len(p.Verdicts) != 1 || p.Verdicts[0].Node.Meta.Name != "w3" || p.Verdicts[0].Health.Verdict != api.VerdictDead {
		t.Fatalf("with signals of w1 and w2 the plan is\n%swant that only w3 is dead", p)
	}
}

func TestAgentsOfALargeClusterGetLongerToReconnect(t *testing.T) {
	for _, c := range []struct {
		nodes  int
		uptime time.Duration
		want   api.Verdict
	}{
		{10, 15 * time.Second, api.VerdictAgentDown},
		{1000, 15 * time.Second, api.VerdictReady},
		{1000, time.Minute, api.VerdictAgentDown},
	} {
		s := State{
			Now:     time.Now(),
			Signals: map[string]health.Signals{},
			PodsOf:  func(string) []*api.Pod { return nil },
		}
		s.StartedAt = s.Now.Add(-c.uptime)

		for i := range c.nodes {
			n := &api.Node{Meta: api.Meta{Name: fmt.Sprint("w", i)}}
			n.Status.Health.Verdict = api.VerdictReady
			s.Nodes = append(s.Nodes, n)
			s.Signals[n.Meta.Name] = health.Signals{Gossip: health.Gossip{State: health.GossipAlive}}
		}

		if got := new(Plan).assessNodes(s)[0].Verdict; got != c.want {
			t.Errorf("%d nodes after %s: got %s, want %s", c.nodes, c.uptime, got, c.want)
		}
	}
}
