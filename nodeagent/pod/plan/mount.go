package plan

import "github.com/clusterd/terraform-provider-clusterd/internal/api"

// failOnBrokenMount ends a pod whose volume no longer works. Its replacement gets a new mount.
func (p *planner) failOnBrokenMount() {
	if p.observed.BrokenMount != "" && !p.mustStop() {
		p.endPod(p.newCause(api.MainContainer, api.ReasonMountBroken, p.observed.BrokenMount))
	}
}
