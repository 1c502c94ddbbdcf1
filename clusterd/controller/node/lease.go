package node

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// A stateful pod of a node that is gone is replaced only when it has certainly stopped: the run lease of
// its node has ended, or an operator has confirmed that the machine is off. See decision 37.

// Leases are the run leases that this server grants to nodes while it leads. A run lease permits a node to run stateful
// pods for a limited time. A node that cannot renew it stops those with on_isolation = stop.
type Leases interface {
	// DenyLeases returns how long the node may still have a lease. When that is zero, the node gets no
	// lease until AllowLeases.
	DenyLeases(node string) time.Duration
	AllowLeases(node string)
}

// agentDownGrace is how long a node without its agent keeps its pods. They continue to run, and an
// upgrade takes less time.
const agentDownGrace = 60 * time.Second

// podGrace returns how long the pods of a node with this health are still kept. isGone is false if they
// are not replaced at all. The agent gets time to connect after startedAt, because there may have been no
// server to connect to before.
func podGrace(h api.NodeHealth, startedAt, now time.Time) (left time.Duration, isGone bool) {
	switch {
	// If most agents are silent at once, they cannot reach this server or are being upgraded, so no pod has to move.
	case !h.Gone() || h.Reason == api.ReasonAgentsSilent:
		return 0, false
	case h.Verdict == api.VerdictDead:
		return 0, true
	}

	return max(0, agentDownGrace-clock.Since(h.Since, now), health.StartupGrace-now.Sub(startedAt)), true
}

// DependsOnLease reports whether a node stops the pod when its run lease ends.
func DependsOnLease(pod *api.Pod) bool {
	return pod.Spec.OnIsolation == api.StopIsolated && !pod.Status.Phase.HasEnded()
}

// MayBeIsolated reports whether a node with this health may be disconnected from all servers. It then
// stops its stateful pods when its run lease ends.
func MayBeIsolated(h api.NodeHealth) bool {
	// During and just after a mass failure, silent nodes are not declared dead, but their leases end all the same.
	return h.Gone() || h.Reason == api.ReasonMassFailure || h.Reason == api.ReasonMassRecovery
}

// confirmStopped reports whether a pod of a node that is gone has certainly stopped, and explains why or
// why not. left is how long its node may still have a run lease, which is unknown before the lease is
// withheld. A nil node was deleted.
func confirmStopped(pod *api.Pod, node *api.Node, left time.Duration, isWithheld bool) (why string, isStopped bool) {
	state := "was deleted"
	if node != nil {
		state = describeGone(node.Status.Health.Verdict)
	}

	switch {
	case node != nil && node.Status.ConfirmedOff():
		return "an operator confirmed that the machine is off", true
	case pod.Spec.OnIsolation == api.StopIsolated && (!isWithheld || left > 0):
		return fmt.Sprintf("node %s %s, and may run the pod until its run lease has ended", pod.Spec.Node, state), false
	case pod.Spec.OnIsolation == api.StopIsolated:
		return "its run lease has ended", true
	case pod.Spec.OnIsolation == api.KeepIsolated:
		return fmt.Sprintf("node %s %s, and may still run the pod (on_isolation = keep): "+
			"when the machine is off, run clusterd node confirm-off %s",
			pod.Spec.Node, state, pod.Spec.Node), false
	}

	return "", true // without on_isolation, it is acceptable that the pod and its replacement both run
}

func describeGone(v api.Verdict) string {
	switch v {
	case api.VerdictAgentDown:
		return "is without its agent"
	case api.VerdictLeft:
		return "has left the cluster"
	}

	return "is " + string(v)
}

// withholdLeases withholds new run leases from silent nodes that run stateful pods, and grants them to
// all others. It returns how long the silent nodes may still have a lease.
func (c *controller) withholdLeases(
	snap *reconcile.Snapshot, nodes []*api.Node, orphans []*api.Pod,
) map[string]time.Duration {
	left := map[string]time.Duration{}
	for _, n := range nodes {
		if MayBeIsolated(n.Status.Health) && hasLeasedPods(snap, n) {
			left[n.Meta.Name] = c.leases.DenyLeases(n.Meta.Name)
		} else {
			c.leases.AllowLeases(n.Meta.Name)
		}
	}

	// Orphans are the pods of deleted nodes, whose machines may still run them.
	for _, pod := range orphans {
		if DependsOnLease(pod) {
			left[pod.Spec.Node] = c.leases.DenyLeases(pod.Spec.Node)
		}
	}

	// A deleted node gets no lease anyway, so its name need not be kept.
	for node := range c.withheld {
		if _, isWithheld := left[node]; !isWithheld {
			c.leases.AllowLeases(node)
		}
	}

	c.withheld = left

	return left
}

// hasLeasedPods reports whether a node has pods that depend on its run lease.
func hasLeasedPods(snap *reconcile.Snapshot, n *api.Node) bool {
	return slices.ContainsFunc(reconcile.By(snap, api.Pods, "node", "", n.Meta.Name), DependsOnLease)
}
