package placement

import (
	"cmp"
	"encoding/json"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/golden"
)

// given describes a cluster and its pending pods in a golden file.
type given struct {
	Nodes []struct {
		Name, CPU, Memory  string
		Pods               int
		Labels, Taints     map[string]string
		Verdict            api.Verdict // ready by default
		Cordoned, Draining bool
		Lacks              api.MissingCapabilities
		Devices            api.Devices
	}
	Pods    []givenPod
	Volumes []struct {
		Name, Node string
		Deleting   bool
	}
	MinAvailable map[string]int            // by app
	Failures     map[string]map[string]int // recent failures by app@revision and node
	Again        bool                      // plan a second time, after the preempted pods have stopped
}

type givenPod struct {
	Name, App, Revision, Node, CPU, Memory string
	Target                                 string // node of a pod of a per_node app
	Lender                                 string // name
	Ordinal                                *int
	OneOff                                 *api.OneOff
	MayBorrow                              bool
	Count                                  int // number of pods like this one
	Placement                              *api.Placement
	Mounts                                 map[string]api.Mount
	Ports                                  map[string]api.Port
	Policy                                 api.PodPolicy
	Devices                                api.Devices
	OnIsolation                            string
	Ready, Deleting, HostNetwork           bool
}

func (g givenPod) build(name string) *api.Pod {
	pod := placementtest.NewPod(name, g.App, g.CPU, g.Memory, g.Placement)
	pod.Spec.Mounts = g.Mounts
	pod.Spec.Ports = g.Ports
	pod.Spec.Policy = g.Policy
	pod.Spec.Devices = g.Devices
	pod.Spec.OnIsolation = g.OnIsolation
	pod.Spec.HostNetwork = &g.HostNetwork

	pod.Spec.Node = g.Node

	pod.Spec.Target = g.Target
	pod.Spec.Revision = g.Revision
	pod.Spec.Ordinal = g.Ordinal

	pod.Spec.OneOff = g.OneOff
	pod.Spec.MayBorrow = g.MayBorrow
	if g.Lender != "" {
		pod.Spec.Lender = givenPod{}.build(g.Lender).Meta.UID
	}

	pod.Status.Ready = g.Ready
	if g.Deleting {
		pod.Meta.DeletedAt = new(time.Time)
	}

	return pod
}

func (g given) build() (s *State, pending []Candidate) {
	s = NewState()
	for _, n := range g.Nodes {
		o := placementtest.NewNode(n.Name, n.CPU, n.Memory)
		o.Meta.Labels = n.Labels
		o.Spec.Taints = n.Taints
		o.Status.Lacks = n.Lacks
		o.Status.Devices = n.Devices

		o.Spec.Cordoned = n.Cordoned
		o.Status.Allocatable.Pods = n.Pods
		o.Status.Health.Verdict = cmp.Or(n.Verdict, api.VerdictReady)
		if n.Draining {
			o.Spec.Drain = new(api.Drain)
		}

		s.SetNode(o)
	}

	for _, v := range g.Volumes {
		o := &api.Volume{Meta: api.Meta{Namespace: "default", Name: v.Name}, Status: api.VolumeStatus{Node: v.Node}}
		if v.Deleting {
			o.Meta.DeletedAt = new(time.Time)
		}

		s.SetVolume(o)
	}

	for _, p := range g.Pods {
		for i := range max(p.Count, 1) {
			name := p.Name
			if p.Count > 0 {
				name = fmt.Sprintf("%s-%d", p.Name, i)
			}

			if pod := p.build(name); p.Node != "" {
				s.SetPod(pod)
			} else {
				pending = append(pending, NewCandidate(pod))
			}
		}
	}

	for revision, nodes := range g.Failures {
		app, revision, _ := strings.Cut(revision, "@")

		pod := givenPod{App: app, Revision: revision}.build("failed")
		for node, n := range nodes {
			for range n {
				s.AvoidNode(pod, node, time.Now())
			}
		}
	}

	return s, pending
}

// sorted yields the candidates in the order in which the scheduler plans them.
func sorted(candidates []Candidate) iter.Seq[Candidate] {
	return slices.Values(slices.SortedFunc(slices.Values(candidates), Compare))
}

func TestPlanGolden(t *testing.T) {
	golden.Plans(t, "testdata/plan", func(t *testing.T, parts map[string][]byte) string {
		var g given
		if err := json.Unmarshal(parts["given"], &g); err != nil {
			t.Fatal(err)
		}

		allowance := func(app string, ready int) int {
			_, name, _ := strings.Cut(app, "/")
			return ready - g.MinAvailable[name]
		}

		s, pending := g.build()
		plan := s.Plan(sorted(pending), 1000, allowance)
		if !g.Again {
			return plan.String()
		}

		var next []Candidate
		for _, d := range plan {
			for _, pod := range d.Preempted {
				s.RemovePod(pod.Meta.UID)
				pod.Spec.Node = "" // its app creates another one
				next = append(next, NewCandidate(pod))
			}

			if d.Node == "" {
				c := NewCandidate(d.Pod)
				c.Nominated = d.Nominated
				next = append(next, c)
			}
		}

		return plan.String() + "then\n" + s.Plan(sorted(next), 1000, allowance).String()
	})
}

// TestPreemptionFollowsBind checks that a pod is planned again when a pod of a lower priority, which has just taken its
// room, is bound and can be preempted.
func TestPreemptionFollowsBind(t *testing.T) {
	s := NewState()
	s.SetNode(placementtest.NewNode("w1", "1", "4Gi"))

	low := placementtest.NewPod("low", "low", "800m", "64Mi", nil)
	peer := placementtest.NewPod("peer", "peer", "100m", "64Mi", &api.Placement{Priority: new(80)})
	high := placementtest.NewPod("high", "high", "500m", "64Mi", &api.Placement{Priority: new(80)})

	plan := func(pod *api.Pod) Decision { return s.Plan(sorted([]Candidate{NewCandidate(pod)}), 1, nil)[0] }
	bind := func(pod api.Pod) Changes {
		pod.Spec.Node = "w1"
		return s.SetPod(&pod)
	}

	if plan(low).Node != "w1" || plan(peer).Node != "w1" {
		t.Fatal("the first pods have no node, want w1")
	}

	waitsFor := plan(high).WaitsFor

	if changes := bind(*peer); changes != 0 {
		t.Errorf("changes after the bind of an equal priority = %b, want none", changes)
	}

	if changes := bind(*low); changes&waitsFor == 0 {
		t.Errorf("changes after the bind of a lower priority = %b, want one of %b", changes, waitsFor)
	}

	if changes := bind(*low); changes != 0 {
		t.Errorf("changes after another write of the pod = %b, want none", changes)
	}

	if d := plan(high); len(d.Preempted) != 1 || d.Preempted[0].Meta.Name != "low" {
		t.Errorf("decision = %s, want it to preempt low", d)
	}
}

func TestRebalanceGolden(t *testing.T) {
	golden.Plans(t, "testdata/rebalance", func(t *testing.T, parts map[string][]byte) string {
		var g struct {
			given
			Limit int
			Stay  string // app whose pods may not move
		}
		if err := json.Unmarshal(parts["given"], &g); err != nil {
			t.Fatal(err)
		}

		s, _ := g.build()

		return PlanRebalance(s, func(pod *api.Pod) bool { return pod.Spec.App != g.Stay }, cmp.Or(g.Limit, 10)).String()
	})
}
