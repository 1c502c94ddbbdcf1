package provider

import (
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newNamespace returns clusterd_namespace. Destroying it also deletes all objects in it, and
// waits until they no longer exist.
func newNamespace() resource.Resource {
	return &kindResource[*api.Namespace]{
		kind: api.Namespaces,
		describeBlocker: func(n *api.Namespace) string {
			if len(n.Status.Blockers) == 0 {
				return n.Status.Message
			}

			return "it still contains " + strings.Join(n.Status.Blockers, ", ") + " (" + n.Status.Message + ")"
		},
	}
}
