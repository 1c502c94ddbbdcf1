package client

import (
	"context"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ListUsableImages returns the loaded images that the pods of a namespace may use: its own, and the shared ones.
func (c *Client) ListUsableImages(ctx context.Context, namespace string) ([]*api.Image, error) {
	var usable api.UsableImages

	err := c.Call(ctx, http.MethodGet, Path(api.Namespaces.Info(), "", namespace)+"/usable-images", nil, nil, &usable)

	return usable.Items, err
}
