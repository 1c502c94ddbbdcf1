package provider

import (
	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newRole returns clusterd_role, a set of permissions for tokens.
func newRole() resource.Resource {
	return &kindResource[*api.Role]{kind: api.Roles}
}
