package admission

import (
	"context"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// An api.Login configures single sign-on: its rules give roles to identities of an issuer. The "login of the caller"
// (Caller.Login) is something else: the expiring token that the caller got by logging in.

// LoginRules are the rules of logins.
var LoginRules = Rules{Admit: admitTyped(checkLogin), Plan: warnOpenRules}

// warnOpenRules warns of open rules: the issuer may have several tenants, such as organizations, and no claim of the
// rule selects one. If the issuer is known to be shared, such rules are refused instead.
func warnOpenRules(_ context.Context, run *DryRun, p *Plan) error {
	login, err := state.View[*api.Login](run.Next)
	if err != nil {
		return err
	}

	for _, name := range login.Spec.ListOpenRules() {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnUnprotected,
			Path:    api.FieldPath("spec.rules", name) + ".claims",
			Summary: "Rule " + name + " may admit other customers of the issuer",
			Message: "Unless " + login.Spec.Issuer + " serves only your organization, " + api.TenantAdvice,
		})
	}

	return nil
}

// checkLogin refuses a login that grants permissions that the caller does not have, or that admits pods of any team.
func checkLogin(t *Txn, _ *state.Object, login *api.Login) error {
	if isTemporary(t.By) {
		return state.Conflict(api.Denied, login.Ref(),
			"%s has logged in for a limited time, and a login would give access beyond it: ask an admin", t.By.Name)
	}

	// IdentityIssuer is the cluster itself, which issues the identity tokens of pods. Its tenants are the namespaces.
	if open := login.Spec.ListOpenRules(); len(open) > 0 && login.Spec.Issuer == t.admission.IdentityIssuer {
		return state.InvalidField(login.Ref(), api.FieldPath("spec.rules", open[0])+".claims",
			"admits pods of all namespaces: add the claim namespace, or a sub that starts with one, such as shop/*")
	}

	var granted api.TokenSpec

	for _, name := range slices.Sorted(maps.Keys(login.Spec.Rules)) {
		roles := login.Spec.Rules[name].Roles
		if err := checkRolesExist(t, login.Ref(), api.FieldPath("spec.rules", name)+".roles", roles); err != nil {
			return err
		}

		granted.Roles = append(granted.Roles, roles...)
	}

	rights, err := auth.TokenRights(granted, t.Read)
	if err != nil {
		return err
	}

	return checkEscalation(t, login.Ref(), rights)
}

// isTemporary reports whether the caller's access must end with its login. Admins are exempt: they have to create
// the tokens of machines and monitoring, and could take all keys of the cluster anyway.
func isTemporary(by state.Caller) bool {
	_, isLimited := by.Rights.FirstMissing(api.AllRights())
	return by.Login != nil && isLimited
}

// bindToLogin ties a token to the login of the caller, so that it has the caller's name and ends with that login.
// It refuses users who write what only a login may.
func bindToLogin(t *Txn, old *state.Object, token *api.Token) error {
	previous, err := state.View[*api.Token](old)
	if err != nil {
		return err
	}

	wasOfLogin := previous != nil && previous.Spec.Login != nil
	if wasOfLogin || token.Spec.Login != nil || token.Spec.Parent != "" {
		return state.Conflict(api.Denied, token.Ref(),
			"only servers write login and parent of a token, and the tokens of logins: to revoke one, delete it")
	}

	parent := t.By.Login
	if parent == nil {
		return nil
	}

	outlives := token.Spec.ExpiresAt.IsZero() || token.Spec.ExpiresAt.After(parent.Spec.ExpiresAt)

	switch {
	case outlives && isTemporary(t.By):
		return state.InvalidField(token.Ref(), "spec.expires_at",
			"must be at most %s, when the login of %s expires: only admins create tokens that last longer",
			FormatTime(parent.Spec.ExpiresAt), t.By.Name)
	case !outlives && !token.Spec.Joins():
		// The other tokens stay independent of the login: join tokens of machines, and those that outlive it, which
		// only an admin can create.
		token.Effective.Parent = parent.Meta.Name
	}

	return nil
}
