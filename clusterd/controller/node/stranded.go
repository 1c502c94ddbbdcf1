package node

import (
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// A node whose disk or container runtime hangs can neither start nor stop a pod. What still runs there stays. A pod
// that waits for the node is stranded, and would hold up its rollout or its run for as long as the fault lasts.

// strandedGrace is how long pods wait for such a node.
const strandedGrace = 30 * time.Second

// findStrandingProblem returns the reason why a node can neither start nor stop pods, or "".
func findStrandingProblem(node *api.Node) api.Reason {
	if node.Status.Health.Verdict != api.VerdictNotReady {
		return ""
	}

	for _, problem := range node.Status.Problems {
		if problem.Reason == api.ReasonRuntimeUnavailable || problem.Reason == api.ReasonDiskUnwritable {
			return problem.Reason
		}
	}

	return ""
}

// isStranded reports whether a pod could run on another node, and waits in vain for its own to start or stop it.
func (s State) isStranded(pod *api.Pod, node *api.Node) bool {
	if findStrandingProblem(node) == "" {
		return false
	}

	st := pod.Status
	isMovable := pod.Spec.Ordinal == nil && pod.Spec.Target == "" && len(pod.Spec.Uses()) == 0
	isDown := st.Reason == api.ReasonNodeRebooted && !st.Ready
	isUntouched := st.Phase == "" || st.Phase == api.PhasePending

	// Its containers may run, or begin to when the node recovers.
	isInTransition := pod.Meta.IsDeleting() || st.Phase == api.PhaseStarting
	isWaiting := isDown || isUntouched || (isInTransition && s.mayOverlap(pod))

	return isMovable && isWaiting && !st.Phase.HasEnded()
}

// mayOverlap reports whether a pod may still run beside its successor. Jobs and the strategy recreate rule that out.
func (s State) mayOverlap(pod *api.Pod) bool {
	if pod.Spec.App == "" {
		return false
	}

	app := s.AppOf(pod.Meta.Namespace, pod.Spec.App)

	return app == nil || api.Deref(app.Effective.Update).Strategy != api.StrategyRecreate
}

// loseStrandedPod marks a stranded pod as lost after strandedGrace.
func (p *Plan) loseStrandedPod(pod *api.Pod, node *api.Node, now time.Time) {
	if left := strandedGrace - clock.Since(node.Status.Health.Since, now); left > 0 {
		p.requeue(left)
		return
	}

	reason := findStrandingProblem(node)
	message := fmt.Sprintf("node %s can neither start nor stop pods (%s)", node.Meta.Name, reason.Words())
	p.Lost = append(p.Lost, LostPod{Pod: pod, Reason: reason, Message: message})
}
