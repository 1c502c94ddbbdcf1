package route

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// newTrustLoop returns the loop that tells the edges when the users or certificate authorities of a route have
// changed. It has its own part of the status, so that no ACME order delays the removal of a user.
func (c *controller) newTrustLoop() reconcile.Loop {
	// listUsers returns the routes that use a config or secret. Elsewhere in this file, users are those who may log in.
	listUsers := func(snap *reconcile.Snapshot, namespace, of string) []api.Ref {
		return listRefs(workload.RoutesByContent.List(snap, namespace, of))
	}

	return reconcile.Loop{
		Name:  "route-trust",
		Watch: append(workload.OnContents(listUsers), reconcile.Each(api.Routes)),
		Reconcile: func(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
			return 0, c.updateTrust(ctx, r)
		},
	}
}

// updateTrust writes status.trust of a route. When its version changes, edges fetch the users and certificate
// authorities again. The write enqueues the route again.
func (c *controller) updateTrust(ctx context.Context, r *reconcile.Request) error {
	route := reconcile.Get(r.Snapshot, api.Routes, r.Ref.Namespace, r.Ref.Name)
	if route == nil {
		return nil
	}

	var status api.TrustStatus
	if len(route.Effective.TrustUses()) > 0 {
		var err error
		if status, err = c.vault.ReadTrustStatus(ctx, route); err != nil {
			return fmt.Errorf("read the users and certificate authorities: %w", err)
		}
	}

	if status == route.Status.Trust {
		return nil
	}

	next := *route
	next.Status.Trust = status

	_, err := client.Of(r.Client, api.Routes).PutPart(ctx, &next, api.TrustPart)
	if err != nil && !batch.IsGone(err) {
		return fmt.Errorf("write the status: %w", err)
	}

	return nil
}
