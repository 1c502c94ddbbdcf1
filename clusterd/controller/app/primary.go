package app

import (
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// recordPrimary records in the status which member is the primary, and reports a change.
func (p *Plan) recordPrimary(app *api.App, pods []*api.Pod) {
	previous := p.Status.Primary
	primary := api.FindPrimary(pods)
	p.Status.Primary = api.Deref(primary).Spec.Member()

	switch {
	case p.Status.Primary == previous:
	case primary != nil:
		p.addEvent(api.ReasonPrimaryChanged, "%s on node %s is the primary", p.Status.Primary, primary.Spec.Node)
	case api.Desired(app) > 0 && app.Effective.ChecksPrimary():
		p.addWarning(api.ReasonNoPrimary, "%s is no longer the primary, and no other member is", previous)
	}
}
