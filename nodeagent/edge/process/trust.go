//go:build linux

package process

import (
	"context"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// trust has the users and certificate authorities of a route.
type trust struct {
	api.Trust
	RouteUID   string `json:"route_uid"`
	Generation int64  `json:"generation"` // of the route when they were fetched
}

// isOf reports whether the route may be served with t. After a change, the previous values are used until the next
// have been fetched, but not if one of them was deleted.
func (t *trust) isOf(r *api.Route) bool {
	if t == nil || t.RouteUID != r.Meta.UID || len(r.Effective.TrustUses()) == 0 {
		return false
	}

	return t.Version == r.Status.Trust.Version || r.Status.Trust.Reason == ""
}

// isCurrent reports whether the route needs no other values.
func (t *trust) isCurrent(r *api.Route) bool {
	if t.isOf(r) {
		return t.Generation == r.Meta.Generation && t.Version == r.Status.Trust.Version
	}

	return len(r.Effective.TrustUses()) == 0
}

func fetchTrust(ctx context.Context, c *client.Client, r *api.Route) (*trust, error) {
	t := &trust{RouteUID: r.Meta.UID, Generation: r.Meta.Generation}
	path := client.Path(api.Routes.Info(), r.Meta.Namespace, r.Meta.Name) + "/trust"

	return t, c.Call(ctx, http.MethodGet, path, nil, nil, &t.Trust)
}
