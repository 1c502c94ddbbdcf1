package provider

import (
	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newNodePool returns clusterd_node_pool. Its tokens are resources of their own, see clusterd_join.
func newNodePool() resource.Resource {
	return &kindResource[*api.NodePool]{kind: api.NodePools}
}
