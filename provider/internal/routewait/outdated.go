package routewait

import (
	"context"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// reconnectWait is long enough for an agent to restart, and for a machine that is off to be declared dead.
const reconnectWait = 20 * time.Second

// ListOutdatedEdges waits until every live edge has the current revision of a route, and returns the nodes that still
// lack it after reconnectWait. With an error, it returns the last known ones. An edge with a lasting problem does not
// count, because it does not serve the route at all.
func ListOutdatedEdges(ctx context.Context, c *client.Client, route *api.Route) (nodes []string, err error) {
	outages := &client.Backoff{GiveUpAfter: client.OutageLimit}

	for began := time.Now(); err == nil; {
		var edges api.RouteEdges

		edges, err = c.RouteEdges(ctx, route.Meta.Namespace, route.Meta.Name, time.Second)
		if err != nil {
			err = outages.Wait(ctx, err)
			continue
		}

		outages.Reset()

		nodes = edges.Disconnected
		for _, p := range edges.Pending {
			nodes = append(nodes, p.Node)
		}

		slices.Sort(nodes)

		if len(nodes) == 0 || time.Since(began) >= reconnectWait {
			break
		}

		err = pause(ctx, began)
	}

	return nodes, err
}
