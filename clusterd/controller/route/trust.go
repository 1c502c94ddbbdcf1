package route

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// newTrustLoop returns the loop that tells the edges when the users or certificate authorities of a route have
// changed. It has its own part of the status, so that no ACME order delays the removal of a user.
func (c *controller) newTrustLoop() reconcile.Loop {
	listUsers := func(namespace, of string) []api.Ref {
		return listRefs(c.caches.Routes.By(workload.ByContent, namespace, of))
	}

	return reconcile.Loop{
		Name: "route-trust",
		Watch: []reconcile.Source{
			c.caches.Routes.Each(),
			c.caches.Secrets.Refs(func(s *api.Secret) []api.Ref {
				return listUsers(s.Meta.Namespace, "secret/"+s.Meta.Name)
			}),
			c.caches.Configs.Refs(func(s *api.Config) []api.Ref {
				return listUsers(s.Meta.Namespace, "config/"+s.Meta.Name)
			}),
		},
		Reconcile: func(ctx context.Context, ref api.Ref) (time.Duration, error) { return 0, c.updateTrust(ctx, ref) },
	}
}

// updateTrust writes the part trust of a route's status. The write enqueues the route again.
func (c *controller) updateTrust(ctx context.Context, ref api.Ref) error {
	route := c.caches.Routes.Get(ref.Namespace, ref.Name)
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

	_, err := client.Of(c.client, api.Routes).PutPart(ctx, &next, api.TrustPart)
	if err != nil && !batch.IsGone(err) {
		return fmt.Errorf("write the status: %w", err)
	}

	return nil
}
