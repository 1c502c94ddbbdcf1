package workload

import (
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// Reasons for which a pod has to leave its node, beside api.ReasonMoved and api.ReasonPodsUnreachable.
const (
	NodeDrained api.Reason = "node_drained"
	NodeTainted api.Reason = "node_tainted"
)

// taintDeadline is how long a pod that a taint evicts may wait for its replacement. It equals the
// default deadline of a drain.
const taintDeadline = 10 * time.Minute

// Eviction is a request that a pod leaves its node. Apps replace such a pod like one of an old
// revision: they stop it when its replacement is ready. Nothing else evicts the pods of an app, so
// its availability limits always hold.
type Eviction struct {
	Reason   api.Reason
	Message  string
	Deadline time.Time // zero if the pod may wait for its replacement forever
	// IsForced is true if the node has to be emptied. The eviction of a pod that only moves is
	// cancelled at the deadline.
	IsForced bool
}

// EvictionOf returns the eviction of a pod. ok is false if the pod may stay on its node.
func (s State) EvictionOf(pod *api.Pod) (e Eviction, ok bool) {
	n := s.Nodes[pod.Spec.Node]
	if n == nil {
		return Eviction{}, false
	}

	if d := n.Effective.Drain; d != nil {
		e = Eviction{Reason: NodeDrained, Message: "node " + n.Meta.Name + " is drained", IsForced: true}
		if StopsAtDeadline(pod, n, s.Nodes) {
			e.Deadline = findDrainStart(n).Add(d.Deadline.D())
		}

		return e, true
	}

	if taint := n.Spec.FindEvictingTaint(pod.Spec.Placement); taint != "" {
		return Eviction{
			Reason:   NodeTainted,
			Message:  fmt.Sprintf("node %s is tainted %s", n.Meta.Name, taint),
			Deadline: n.Meta.WrittenAt.Add(taintDeadline), // a taint has no time of its own
			IsForced: true,
		}, true
	}

	// The remaining evictions are optional. They apply only to apps, which replace a pod before it stops, and not to
	// per_node apps, whose pods can run only on their Target node. A stateful pod, which has an ordinal, would have to
	// stop first, so a fault of the pod network does not move it.
	canMove := pod.Spec.App != "" && pod.Spec.Target == ""
	if canMove && pod.Spec.Ordinal == nil && n.Status.Health.Reason == api.ReasonPodsUnreachable {
		return Eviction{
			Reason:  api.ReasonPodsUnreachable,
			Message: "pods of node " + n.Meta.Name + " cannot be reached",
		}, true
	}

	// The node of a pool waits for this before it stops its pods, and has its own deadline.
	if api.PoolOf(n) != "" && n.Status.IsShuttingDown() && pod.Spec.CanHandOver() {
		return Eviction{Reason: api.ReasonNodeShutdown, Message: "node " + n.Meta.Name + " shuts down"}, true
	}

	if m := pod.Status.Move; canMove && m.IsPending(s.Now) {
		return Eviction{
			Reason:   api.ReasonMoved,
			Message:  "moves off node " + n.Meta.Name + " (" + m.Why + ")",
			Deadline: m.At.Add(api.MoveTimeout),
		}, true
	}

	return Eviction{}, false
}

// StopsAtDeadline reports whether the drain of n stops a pod at its deadline, also without a replacement. Otherwise the
// pod blocks the drain: a full cluster must not cost an app its pods, nor a slow migration its run.
func StopsAtDeadline(pod *api.Pod, n *api.Node, nodes map[string]*api.Node) bool {
	// Whoever reboots the only node has asked for the end of its pods.
	isOnlyNodeRebooted := n.Effective.Drain.Reboot != "" && len(nodes) == 1

	// A stateful pod has no replacement to wait for: its quorum decides.
	mayServe := pod.Status.Ready || api.MayServeWhileFailing(pod)
	isDispensable := pod.Spec.App != "" && (!mayServe || pod.Spec.Ordinal != nil)

	return api.IsDrainForced(n) || isOnlyNodeRebooted || isDispensable
}

func findDrainStart(n *api.Node) time.Time {
	if st := n.Status.Drain; st != nil {
		return st.StartedAt // later writes of the node do not restart the drain
	}

	return n.Meta.WrittenAt // the status does not show the new drain yet
}

// DetectionTime is how long a pod may count as ready after its node has lost power.
const DetectionTime = 10 * time.Second

// UntilPeersKnown returns how long the drain of a node must still wait before it stops a pod of a stateful app. Until
// then, another pod of the app that failed before the drain may still count as ready. The result is zero or negative if
// there is no need to wait. The node may be nil.
func UntilPeersKnown(pod *api.Pod, n *api.Node, now time.Time) time.Duration {
	// The wait protects a quorum. An app with one member has none, and a forced drain disregards it.
	if !pod.Spec.HasPeers || n == nil || n.Effective.Drain == nil || api.IsDrainForced(n) {
		return 0
	}

	return DetectionTime - clock.Since(findDrainStart(n), now)
}

// StaysForMove reports whether a pod of the namespace runs on its drained node until its volumes move. The move
// stops it then.
func (s State) StaysForMove(pod *api.Pod) bool {
	var volumes []*api.Volume
	for _, use := range pod.Spec.Uses() {
		volumes = append(volumes, s.Volumes[use.Name])
	}

	n := s.Nodes[pod.Spec.Node]

	return n != nil && api.StaysForMove(n, volumes)
}
