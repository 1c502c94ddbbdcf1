package scheduler

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placement"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// reservationTime is how long resources stay reserved for created pods that the cache does not show.
const reservationTime = time.Minute

// AssignNodes sets the nodes of new pods of one app before they are created. This saves a second write of each pod,
// which binds it to its node. The pods must have their UIDs.
//
// Pods that fit no node stay without one, and unfit counts them. While other pods are pending, no new pod gets a node,
// because the pending ones are scheduled first. The caller must call done after it has tried to create the pods.
func (s *Scheduler) AssignNodes(pods []*api.Pod) (unfit int, done func(created bool)) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(pods) == 0 {
		return 0, func(bool) {}
	}

	// Place the app's pending pods first, as a trial. Otherwise unfit would count on room that they are going to take.
	pending := s.state.AssignNodes(s.copyPendingSiblings(pods[0]))
	assigned := s.state.AssignNodes(pods)
	unfit = len(pods) - len(assigned)

	// With an empty queue, the trial has placed no pending pod, so there is nothing to undo.
	if s.queue.ordered.Len() == 0 {
		return unfit, func(created bool) { s.confirmAssigned(assigned, created) }
	}

	// Other pods are pending, and may be older or have a higher priority. Undo the trial, so that the new pods queue up
	// with them.
	for _, uid := range append(pending, assigned...) {
		s.state.RemovePod(uid)
	}

	for _, pod := range pods {
		pod.Spec.Node = ""
	}

	return unfit, func(bool) {}
}

// copyPendingSiblings returns copies of the pods of a pod's app that the next plan has to place.
func (s *Scheduler) copyPendingSiblings(pod *api.Pod) (siblings []*api.Pod) {
	seen := 0

	for c := range s.queue.inOrder() {
		isSibling := c.Pod.Meta.Namespace == pod.Meta.Namespace && c.Pod.Spec.App == pod.Spec.App

		// A queued pod that is placed already counts on its node, and undoing the trial would release its room.
		if isSibling && !s.state.IsPlaced(c.Pod.Meta.UID) {
			siblings = append(siblings, new(*c.Pod))
		}

		seen++
		if seen == planSize {
			break
		}
	}

	return siblings
}

// confirmAssigned ends the assignment of nodes to pods. It releases the resources of pods that were not created. Pods
// that were created and deleted while the cache could not follow the cluster never appear in it: their resources are
// released later.
func (s *Scheduler) confirmAssigned(assigned []string, created bool) {
	if len(assigned) == 0 {
		return
	}

	if !created {
		s.releaseUnseen(assigned)
		return
	}

	time.AfterFunc(reservationTime, func() { s.releaseUnseen(assigned) })

	s.mu.Lock()
	defer s.mu.Unlock()

	s.activate(placement.PodsChanged) // pending pods may have an affinity for the new ones
}

// releaseUnseen releases the resources that are reserved for those of the pods that the cache does not show. If it
// shows them later, they are counted again.
func (s *Scheduler) releaseUnseen(pods []string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	var changes placement.Changes
	for _, uid := range pods {
		if !s.state.IsBound(uid) {
			changes |= s.state.RemovePod(uid)
		}
	}

	s.activate(changes)
}

// FindMoveTarget returns the best of the allowed nodes that has room for volumes and all their pods, or why there is
// none.
func (s *Scheduler) FindMoveTarget(
	volumes []*api.Volume, pods []*api.Pod, isAllowed func(node string) bool,
) (target, problem string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.state.FindMoveTarget(volumes, pods, isAllowed)
}
