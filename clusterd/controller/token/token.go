// Package token removes tokens with generated names some time after they have expired, and those that their login no
// longer grants.
package token

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/oidc/loginrules"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// retention is how long an expired token is kept. A client that still uses it then gets the error that it
// has expired, instead of that it is unknown.
const (
	retention      = 24 * time.Hour
	loginRetention = time.Hour // logins create many tokens
)

// NewLoop returns the controller that removes tokens that have ended.
func NewLoop() reconcile.Loop {
	return reconcile.Loop{
		Name:      "token",
		Watch:     []reconcile.Source{reconcile.Each(api.Tokens), reconcile.On(api.Logins, listTokens)},
		Reconcile: removeIfEnded,
	}
}

func listTokens(snap *reconcile.Snapshot, login *api.Login) []api.Ref {
	return reconcile.ListRefs(api.Tokens, reconcile.By(snap, api.Tokens, "login", "", login.Meta.Name)...)
}

// isNamed reports whether a user has chosen the name of a token. Terraform would plan to create such a token again if
// it were removed, and fail, because its expires_at has passed.
func isNamed(t *api.Token) bool {
	return t.Spec.Login == nil && (t.Meta.Claim != "" || !pki.IsGeneratedID(t.Meta.Name))
}

// computeTimeLeft returns how long a token that expires is kept. The API server refuses a token as soon as its login
// no longer grants it. The removal keeps it from becoming valid again if the login is changed back.
func computeTimeLeft(r *reconcile.Request, t *api.Token) time.Duration {
	keep := retention

	if session := t.Spec.Login; session != nil {
		if !loginrules.IsGrantedBy(t.Spec, reconcile.Get(r.Snapshot, api.Logins, "", session.Name)) {
			return 0
		}

		keep = loginRetention
	}

	// The delay is that of retention also for logins, or some minutes of a fast clock would log everybody out.
	return max(t.Spec.ExpiresAt.Add(keep).Sub(api.Now()), r.Doubt().Delay(retention))
}

func removeIfEnded(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	t := reconcile.Get(r.Snapshot, api.Tokens, "", r.Ref.Name)
	if t == nil || t.Spec.ExpiresAt.IsZero() || isNamed(t) {
		return 0, nil
	}

	if left := computeTimeLeft(r, t); left > 0 {
		return left, nil
	}

	if err := batch.Apply(ctx, r, []batch.Write{batch.Delete(r.Ref, t.Meta.UID)}); err != nil {
		return 0, fmt.Errorf("remove the ended %s: %w", r.Ref, err)
	}

	r.Log.Info("removed ended token", "ref", r.Ref, "expires_at", t.Spec.ExpiresAt)

	return 0, nil
}
