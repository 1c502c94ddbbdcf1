package provider

import (
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newConfig returns clusterd_config:
//
//	resource "clusterd_config" "web" {
//	  name = "web"
//	  data = { log_level = "info" }
//	}
//
// A change starts a rollout of the apps that use the config. Apply waits for it.
func newConfig() resource.Resource {
	return &kindResource[*api.Config]{
		kind:    api.Configs,
		options: map[string]schema.Attribute{"wait": waitForApps},
		follow: followVersion(func(c *api.Config) string {
			return c.Spec.Hash("config/" + c.Meta.Name)
		}),
	}
}

var waitForApps = schema.BoolAttribute{
	Optional: true,
	MarkdownDescription: "Wait until all apps that use it have rolled out the change, " +
		"and fail with the cause if a rollout fails. Default: `true`.",
}
