package apiserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// createDeployerRole creates the role deployer in clusters that are older than this role.
func createDeployerRole(ctx context.Context, st store.Store, writes *admission.Controller) error {
	if _, err := st.Get(ctx, admission.DeployerKey); !errors.Is(err, store.ErrNotFound) {
		return err
	}

	t := writes.Begin(state.NewSnapshot(0), state.Caller{
		Identity: state.Identity{Role: state.RoleSystem, Name: "bootstrap"},
	})
	taken, err := isDeployerTaken(ctx, st)
	if err == nil && taken {
		admission.MarkDeployerRole(t)
	} else if err == nil {
		err = admission.WriteDeployerRole(t)
	}

	if err != nil {
		return err
	}

	_, err = st.Commit(ctx, t.Transaction())
	if _, exists := errors.AsType[*store.ConflictError](err); exists { // another server has created it
		return nil
	}

	return err
}

// upgradeDeployerRole adds routes to the deployer role of an earlier version. It leaves a role alone
// that a user has written.
func upgradeDeployerRole(ctx context.Context, cache *state.Cache, writes *admission.Controller, log hclog.Logger) {
	by := state.Caller{Identity: state.Identity{Role: state.RoleSystem, Name: "bootstrap"}}
	isOutdated := func(get func(key string) *state.Object) bool {
		role, _ := state.View[*api.Role](get(state.Roles.Key("", api.Deployer))) // nil if it is damaged

		return role != nil && role.Meta.WrittenBy == by.String() &&
			!slices.Contains(role.Spec.Rules["deploy"].Kinds, api.Routes.Plural)
	}
	for ; ctx.Err() == nil; state.Pause(ctx, 10*time.Second) {
		snap, err := cache.Stale(ctx)
		if err == nil && isOutdated(snap.Get) {
			_, err = writes.Commit(ctx, by, func(t *admission.Txn) error {
				if !isOutdated(t.Read) {
					return nil
				}

				return admission.WriteDeployerRole(t)
			})
		}

		if err == nil || ctx.Err() != nil {
			return
		}

		log.Warn("upgrade of the deployer role failed", "error", err)
	}
}

// isDeployerTaken reports whether users have created a role with the name deployer, or tokens
// still refer to such a role.
func isDeployerTaken(ctx context.Context, st store.Store) (bool, error) {
	_, err := st.Get(ctx, state.Roles.Key("", api.Deployer))
	if !errors.Is(err, store.ErrNotFound) {
		return err == nil, err
	}

	tokens, err := st.List(ctx, store.Range{Prefix: state.Tokens.Prefix("")})
	if err != nil {
		return false, err
	}

	for _, e := range tokens.Entries {
		o, err := state.Decode(e)
		if err != nil {
			return false, err
		}

		var spec api.TokenSpec
		if err := json.Unmarshal(o.Spec, &spec); err != nil {
			return false, fmt.Errorf("decode %s: %w", o.Ref(), err)
		}

		if slices.Contains(spec.Roles, api.Deployer) {
			return true, nil
		}
	}

	return false, nil
}
