package provider

import (
	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newNotification returns clusterd_notification, a webhook that gets the problems of the cluster.
func newNotification() resource.Resource {
	return &kindResource[*api.Notification]{kind: api.Notifications}
}
