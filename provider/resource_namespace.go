package provider

import (
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newNamespace returns clusterd_namespace. Destroying it waits until it is empty. With force_destroy
// it deletes the objects in it, and waits until they no longer exist.
func newNamespace() resource.Resource {
	return &kindResource[*api.Namespace]{
		kind:        api.Namespaces,
		findProblem: findExpiryWarning,
		describeBlocker: func(n *api.Namespace) string {
			if len(n.Status.Blockers) == 0 {
				return n.Status.Message
			}

			return "it still contains " + strings.Join(n.Status.Blockers, ", ") + " (" + n.Status.Message + ")"
		},
	}
}

// findExpiryWarning returns that a namespace expires soon, or has expired and cannot be deleted, or nil.
func findExpiryWarning(n *api.Namespace) *failure {
	if !n.Status.HasExpiryWarning() {
		return nil
	}

	return newWarning("Namespace "+n.Meta.Name+" is near or past its expiry",
		toSentence("it "+n.Status.Message))
}
