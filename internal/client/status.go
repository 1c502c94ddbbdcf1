package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ReadStatus returns the current problems of the cluster, and the objects that are not healthy.
func (c *Client) ReadStatus(ctx context.Context, query url.Values) (status api.ClusterStatus, err error) {
	err = c.Call(ctx, http.MethodGet, "/v1/status", query, nil, &status)

	// The path names no object, so the server lacks the path itself. With NotFound, clusterd status would exit with 1,
	// which tells a script that the cluster has a problem.
	if api.Is(err, api.NotFound) {
		return status, api.Errorf(api.BadRequest, "the server has version %s, which is too old to list the current "+
			"problems: upgrade the servers first, or use the CLI of their version", c.Versions().Server)
	}

	return status, err
}
