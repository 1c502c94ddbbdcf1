package plan

import "github.com/clusterd/terraform-provider-clusterd/internal/api"

// failOnBrokenMount ends a pod whose volume no longer works. Its replacement gets a new mount.
func (p *planner) failOnBrokenMount() {
	// A pod that is stopping anyway keeps its outcome. endPod would mark it as failed, and skip connection draining.
	if p.observed.BrokenMount != "" && !p.mustStop() {
		p.endPod(p.newCause(api.MainContainer, api.ReasonMountBroken, p.observed.BrokenMount))
	}
}
