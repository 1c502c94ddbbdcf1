package placement

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestNodeChanges checks that a node keeps the sums of its pods when it appears late, grows, or comes back.
func TestNodeChanges(t *testing.T) {
	s := NewStateWithoutVolumes()
	early := placementtest.NewPod("early", "web", "500m", "64Mi", nil)
	early.Spec.Node = "w1"
	s.SetPod(early) // before its node is known

	node := placementtest.NewNode("w1", "1", "1Gi")
	if s.SetNode(node) == 0 {
		t.Error("a new node is no change for pending pods")
	}

	if free := s.loads[0].free; free.amounts[resourceCPU] != 500 || free.amounts[resourcePods] != 99 {
		t.Errorf("free are %v, want 500m cpu and 99 pods", free)
	}

	cordoned := *node
	cordoned.Spec.Cordoned = true
	if s.SetNode(&cordoned) != 0 {
		t.Error("a cordoned node is a change for pending pods")
	}

	s.DeleteNode("w1")

	refusals, _ := s.explain(s.newClass(newRequest(early)))
	if got := joinRefusals(refusals); !strings.Contains(got, "no nodes") {
		t.Errorf("message without nodes = %q, want it to say so", got)
	}

	s.SetNode(placementtest.NewNode("w1", "2", "1Gi"))

	if free := s.loads[0].free; free.amounts[resourceCPU] != 1500 {
		t.Errorf("free are %v, want 1500m cpu", free)
	}
}

// TestPodsShareRequests checks that the pods of a revision share one request in memory, unless theirs differ.
func TestPodsShareRequests(t *testing.T) {
	s := NewStateWithoutVolumes()
	s.SetNode(placementtest.NewNode("w1", "4", "4Gi"))

	for _, name := range []string{"a", "b", "c"} {
		pod := placementtest.NewPod(name, "web", map[string]string{"c": "1"}[name], "64Mi", nil)
		pod.Spec.Node = "w1"
		s.SetPod(pod)
	}

	a := s.placed["uid-a"]
	b := s.placed["uid-b"]
	c := s.placed["uid-c"]

	if a.request == nil || a.request != b.request {
		t.Error("equal pods have different requests")
	}

	if a.request == c.request || c.amounts[resourceCPU] != 1000 {
		t.Errorf("a pod that requests 1 cpu has the request %v, want its own with 1000m", c.resources)
	}
}

// TestRankingIsCurrent checks that a class that is used repeatedly finds the same node as a new one, whatever
// pods started or ended in between.
func TestRankingIsCurrent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := NewStateWithoutVolumes()
		for i := range rapid.IntRange(1, 9).Draw(t, "nodes") {
			n := placementtest.NewNode(fmt.Sprint("w", i), fmt.Sprint(rapid.IntRange(1, 3).Draw(t, "cpu")), "1Gi")
			n.Meta.Labels = map[string]string{"disk": rapid.SampledFrom([]string{"ssd", "hdd"}).Draw(t, "disk")}
			if zone := rapid.SampledFrom([]string{"a", "b", "c", ""}).Draw(t, "zone"); zone != "" {
				n.Meta.Labels["zone"] = zone
			}

			n.Status.Allocatable.Pods = rapid.IntRange(1, 4).Draw(t, "pods")
			s.SetNode(n)
		}

		var classes []*class
		for i, at := range []*api.Placement{
			nil,
			{Require: map[string]string{"disk": "ssd"}},
			{Prefer: map[string]string{"disk": "hdd"}},
			{Spread: "disk"},
			{OnePer: "node"},
		} {
			classes = append(classes, s.newClass(
				newRequest(placementtest.NewPod(fmt.Sprint("of", i), fmt.Sprint("app", i), "300m", "100Mi", at)),
			))
		}

		var placed []string
		for n := range rapid.IntRange(1, 60).Draw(t, "steps") {
			if len(placed) > 0 && rapid.IntRange(0, 3).Draw(t, "remove") == 0 {
				s.RemovePod(placed[0])
				placed = placed[1:]
				continue
			}

			c := rapid.SampledFrom(classes).Draw(t, "class")
			want := s.findNode(s.newClass(c.request))
			got := s.findNode(c)
			if got != want {
				t.Fatalf("step %d: the class finds node %d, a new one node %d", n, got, want)
			}

			if got >= 0 {
				uid := fmt.Sprint("uid", n)
				s.place(uid, c.request, got, nil)
				placed = append(placed, uid)
			}
		}
	})
}
