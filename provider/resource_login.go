package provider

import (
	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newLogin returns clusterd_login, single sign-on for people or for CI.
func newLogin() resource.Resource {
	return &kindResource[*api.Login]{
		kind: api.Logins,
	}
}
