package explain

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// AddPassive makes the explanation of an object in a passive cluster say so, unless it does already. A restored cluster
// is passive until a user activates it (decision 24). In a full list, this cause replaces the last one.
func AddPassive(x *api.Explanation) {
	if slices.ContainsFunc(x.Causes, func(c api.ObjectCause) bool { return c.Reason == api.ReasonClusterPassive }) {
		return
	}

	cause := newCause(x.Object, api.ReasonClusterPassive, "the cluster was restored, and is passive", api.PassiveFix)
	x.Causes = append(x.Causes[:min(len(x.Causes), maxCauses-1)], cause)
}
