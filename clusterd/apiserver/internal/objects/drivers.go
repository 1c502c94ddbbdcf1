package objects

import "github.com/clusterd/terraform-provider-clusterd/internal/api"

// warnDriverUpdate adds a warning if the write replaces the pods of a driver that mounts volumes. old may be nil.
func (p *writePlan) warnDriverUpdate(old *api.App) {
	if p.Rolls == nil || !old.Effective.Driver.ServesNode() {
		return
	}

	p.warn(api.PlanWarning{
		Reason:  api.WarnDriverUpdate,
		Path:    "spec.driver",
		Summary: "The pods of driver " + old.Effective.Driver.Name + " are replaced",
		Message: "Mounts that a process of the driver serves, as with FUSE, end with its pod. " +
			"The pods that use them then fail and are replaced. To avoid that, drain the nodes first.",
	})
}
