package app

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// recordPrimary records in the status which member is the primary, and reports a change.
func (p *Plan) recordPrimary(pods podSets) {
	previous := p.Status.Primary
	primary := api.FindPrimary(pods.all)

	// While a rollout adds the check, the primary may be a member without it.
	members := pods.running()
	areAllChecked := !slices.ContainsFunc(members, func(pod *api.Pod) bool { return !pod.Spec.ChecksPrimary() })

	p.Status.Primary = api.Deref(primary).Spec.Member()
	p.Status.LacksPrimary = primary == nil && len(members) > 0 && areAllChecked

	switch {
	case p.Status.Primary == previous:
	case primary != nil:
		p.addEvent(api.ReasonPrimaryChanged, "%s on node %s is the primary", p.Status.Primary, primary.Spec.Node)
	case p.Status.LacksPrimary:
		p.addWarning(api.ReasonNoPrimary, "%s is no longer the primary, and no other member is", previous)
	}
}
