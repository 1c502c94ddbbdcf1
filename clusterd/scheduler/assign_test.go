package scheduler

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placement"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Arguments for the function that AssignNodes returns.
const (
	created    = true
	notCreated = false
)

// newTestScheduler returns a Scheduler that knows n nodes with one core each, and has no client.
func newTestScheduler(n int) *Scheduler {
	s := &Scheduler{
		wake:    wait.NewSignal(),
		state:   placement.NewState(),
		queue:   newQueue(),
		boundAt: map[string]int64{},
	}
	for i := range n {
		s.state.SetNode(placementtest.NewNode(fmt.Sprint("w", i), "1", "64Gi"))
	}

	return s
}

// newPods returns n pods, of which three fit a node of newTestScheduler.
func newPods(app string, n int) (pods []*api.Pod) {
	for i := range n {
		pods = append(pods, placementtest.NewPod(fmt.Sprint(app, "-", i), app, "300m", "64Mi", nil))
	}

	return pods
}

func countAssigned(pods []*api.Pod) (n int) {
	for _, pod := range pods {
		if pod.Spec.Node != "" {
			n++
		}
	}

	return n
}

func TestAssignNodes(t *testing.T) {
	s := newTestScheduler(2)

	first := newPods("a", 4)
	_, done := s.AssignNodes(first)
	if n := countAssigned(first); n != 4 {
		t.Fatalf("%d of 4 pods have a node, want all", n)
	}

	second := newPods("b", 4)
	unfit, release := s.AssignNodes(second)
	release(notCreated)

	if n := countAssigned(second); n != 2 || unfit != 2 {
		t.Errorf("%d of 4 pods have a node beside 4 that are being created, and %d fit none, want 2 each", n, unfit)
	}

	for _, pod := range first {
		s.onPod(nil, pod)
	}

	done(notCreated) // the answer was lost, but the pods exist

	third := newPods("c", 4)
	assignNodes(s, third, created)

	if n := countAssigned(third); n != 2 {
		t.Errorf("%d of 4 pods have a node beside 4 existing ones, want 2", n)
	}
}

// TestAssignNodesAfterPendingPods checks that new pods get no nodes while older or more important ones are pending.
func TestAssignNodesAfterPendingPods(t *testing.T) {
	for name, set := range map[string]func(*placement.Candidate){
		"new pod": func(*placement.Candidate) {},
		"pod with a nominated node": func(c *placement.Candidate) {
			c.WaitsFor = placement.RoomFreed
			c.Nominated = "w0"
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestScheduler(2)
			pending := placement.NewCandidate(placementtest.NewPod("old", "old", "300m", "64Mi", nil))
			set(&pending)
			s.queue.put(pending)
			pods := newPods("a", 1)
			assignNodes(s, pods, created)

			if countAssigned(pods) > 0 {
				t.Error("a new pod gets a node before the pending one")
			}
		})
	}

	s := newTestScheduler(2)
	large := placement.NewCandidate(placementtest.NewPod("large", "large", "9", "64Mi", nil))
	large.WaitsFor = placement.RoomFreed
	s.queue.put(large)
	pods := newPods("a", 1)
	assignNodes(s, pods, created)

	if countAssigned(pods) != 1 {
		t.Error("a pod that fits no node prevents others from getting one")
	}
}

// TestAssignNodesLeavesRoomForPendingPods is a rollout that plans before the scheduler has used room that became free.
func TestAssignNodesLeavesRoomForPendingPods(t *testing.T) {
	s := newTestScheduler(1)
	pods := newPods("a", 4)
	s.queue.put(placement.NewCandidate(pods[0]))

	if unfit, _ := s.AssignNodes(pods[1:]); unfit != 1 || countAssigned(pods) != 0 {
		t.Errorf("%d pods fit no node and %d have one, want 1 and 0", unfit, countAssigned(pods))
	}

	s.queue.remove(pods[0].Meta.UID)

	if unfit, _ := s.AssignNodes(pods[1:]); unfit != 0 {
		t.Errorf("without the pending pod, %d pods fit no node, want 0", unfit)
	}
}

// TestAssignNodesReleasesUnseenPods checks that resources are released if a pod was created and deleted while
// the cache could not follow the cluster.
func TestAssignNodesReleasesUnseenPods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestScheduler(1)
		assignNodes(s, newPods("a", 3), created)

		pending := placement.NewCandidate(placementtest.NewPod("b", "b", "300m", "64Mi", nil))
		pending.WaitsFor = placement.RoomFreed
		s.mu.Lock()
		s.queue.put(pending)
		s.mu.Unlock()

		time.Sleep(2 * reservationTime)

		s.mu.Lock()
		if !s.queue.hasActive() {
			t.Error("a pod that waits for room is not planned again")
		}

		s.queue.remove(pending.Pod.Meta.UID)
		s.mu.Unlock()

		pods := newPods("c", 3)
		assignNodes(s, pods, created)

		if countAssigned(pods) != 3 {
			t.Errorf("%d of 3 pods have a node, want all", countAssigned(pods))
		}
	})
}

// TestNodeJoinsAgain checks a node that is deleted and joins again while its pods run. They still count
// (kubernetes#93938), and their resources are free when they are gone (kubernetes#102339).
func TestNodeJoinsAgain(t *testing.T) {
	s := newTestScheduler(1)
	node := placementtest.NewNode("w0", "1", "64Gi")
	first := newPods("a", 3)
	assignNodes(s, first, created)

	for _, pod := range first {
		s.onPod(nil, pod)
	}

	s.onNode(node, nil)
	others := newPods("b", 3)
	assignNodes(s, others, created)

	if countAssigned(others) != 0 {
		t.Errorf("%d pods are assigned to a deleted node", countAssigned(others))
	}

	s.onNode(nil, placementtest.NewNode("w1", "100m", "64Gi"))
	s.onNode(nil, node)
	assignNodes(s, others, created)

	if countAssigned(others) != 0 {
		t.Errorf("%d pods are assigned to a full node", countAssigned(others))
	}

	for _, pod := range first {
		s.onPod(pod, nil)
	}

	assignNodes(s, others, created)

	if countAssigned(others) != 3 {
		t.Errorf("%d of 3 pods are assigned to an empty node, want all", countAssigned(others))
	}
}

// assignNodes assigns nodes to pods, and reports at once whether they were created.
func assignNodes(s *Scheduler, pods []*api.Pod, isCreated bool) {
	_, done := s.AssignNodes(pods)
	done(isCreated)
}
