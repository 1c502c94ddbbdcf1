// Package token removes tokens a day after they have expired.
package token

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// retention is how long an expired token is kept. A client that still uses it then gets the error that it
// has expired, instead of that it is unknown.
const retention = 24 * time.Hour

type controller struct {
	client *client.Client
	caches *reconcile.Caches
	log    hclog.Logger
}

// NewLoop returns the controller that removes expired tokens.
func NewLoop(c *client.Client, caches *reconcile.Caches, log hclog.Logger) reconcile.Loop {
	ctrl := &controller{client: c, caches: caches, log: log.Named("token")}
	return reconcile.Loop{Name: "token", Watch: []reconcile.Source{caches.Tokens.Each()}, Reconcile: ctrl.reconcile}
}

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (requeueAfter time.Duration, err error) {
	t := c.caches.Tokens.Get("", ref.Name)
	if t == nil || t.Spec.ExpiresAt.IsZero() {
		return 0, nil
	}

	if left := t.Spec.ExpiresAt.Add(retention).Sub(api.Now()); left > 0 {
		return left, nil
	}

	// The token may have been renewed.
	unchanged := []api.BatchPrecondition{{Ref: ref, UID: t.Meta.UID, Generation: t.Meta.Generation}}

	err = batch.Apply(ctx, c.client, unchanged, []batch.Write{batch.Delete(ref, t.Meta.UID)}, nil)
	if batch.IsGone(err) {
		return 0, nil // the change of the cache starts the next plan
	}

	if err != nil {
		return 0, fmt.Errorf("remove the expired %s: %w", ref, err)
	}

	c.log.Info("removed expired token", "ref", ref, "expired_at", t.Spec.ExpiresAt)

	return 0, nil
}
