package node

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// runtimeGrace is how long pods wait for the container runtime of a node that has booted.
const runtimeGrace = 60 * time.Second

// isStranded reports whether a pod could run on another node, but certainly does not run on its own: the
// node has booted, and its container runtime has not started since.
func isStranded(pod *api.Pod, node *api.Node) bool {
	isMovable := pod.Spec.Ordinal == nil && pod.Spec.Target == "" && len(pod.Spec.Uses()) == 0
	isDown := pod.Status.Reason == api.ReasonNodeRebooted && !pod.Status.Ready && !pod.Status.Phase.HasEnded()
	lacksRuntime := slices.ContainsFunc(node.Status.Problems, func(problem api.NodeProblem) bool {
		return problem.Reason == api.ReasonRuntimeUnavailable
	})

	return isMovable && isDown && lacksRuntime && node.Status.Health.Verdict == api.VerdictNotReady
}

// loseStrandedPod marks a stranded pod as lost after runtimeGrace.
func (p *Plan) loseStrandedPod(pod *api.Pod, node *api.Node, now time.Time) {
	if left := runtimeGrace - now.Sub(node.Status.Health.Since); left > 0 {
		p.requeue(left)
		return
	}

	message := fmt.Sprintf("node %s has booted without its container runtime", node.Meta.Name)
	p.Lost = append(p.Lost, LostPod{Pod: pod, Reason: api.ReasonRuntimeUnavailable, Message: message})
}
