package pod

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// hasLocalClients reports whether a pod has sidecars or a check that runs a command. Both connect to localhost before
// the port there has opened, which is no fault.
func hasLocalClients(t api.PodTemplate) bool {
	if len(t.Sidecars) > 0 {
		return true
	}

	health := api.Deref(t.Health)
	if len(health.Exec) > 0 || api.Deref(health.FromImage) {
		return true
	}

	checks := []*api.Check{health.Start, health.Ready, health.Live, health.Primary}

	return slices.ContainsFunc(checks, func(c *api.Check) bool { return c != nil && len(c.Exec) > 0 })
}
