package server

import (
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// findRevocation returns the access that a token, login, role or node has lost since it was saved. current is the
// object that has its name today, or nil.
//
// A restore leaves only what both versions grant. The saved one would let a leaked token work again, and the current
// one may be the very change that the restore is to undo.
func findRevocation(saved, current api.Any) (_ apiserver.Revocation, isRevoked bool) {
	whole := apiserver.Revocation{Object: saved.Ref()}

	if current != nil && current.GetMeta().IsDeleting() {
		current = nil
	}

	var lost []string
	var rules int

	switch was := saved.(type) {
	case *api.Node:
		// Its deletion is what revokes the key of a stolen machine, also if another one has got its name since.
		return whole, current == nil || current.GetMeta().UID != was.Meta.UID
	case *api.Token:
		is, exists := current.(*api.Token)
		return whole, !exists || hasTokenLostAccess(was.Spec, is.Spec) || hasFewerJoinsLeft(was, is)
	case *api.Login:
		is, exists := current.(*api.Login)
		if !exists || !trustSameUsers(was.Spec, is.Spec) {
			return whole, true
		}

		rules = len(was.Spec.Rules)
		lost = listLostRules(was.Spec.Rules, func(rule api.LoginRule) bool {
			return len(is.Spec.ListKeptRoles(was.Spec, rule)) == len(rule.Roles)
		})
	case *api.Role:
		is, exists := current.(*api.Role)
		if !exists {
			return whole, true
		}

		rules = len(was.Spec.Rules)
		lost = listLostRules(was.Spec.Rules, func(rule api.Rule) bool {
			_, isMissing := is.Spec.Rights().FirstMissing(api.RoleSpec{Rules: map[string]api.Rule{"": rule}}.Rights())
			return !isMissing
		})
	}

	if len(lost) < rules {
		whole.Rules = lost
	}

	return whole, len(lost) > 0
}

func hasTokenLostAccess(was, is api.TokenSpec) bool {
	endsEarlier := !is.ExpiresAt.IsZero() && (was.ExpiresAt.IsZero() || is.ExpiresAt.Before(was.ExpiresAt))
	isLost := func(role string) bool { return !api.IncludesRole(is.Named(), role) }

	return endsEarlier || was.Hash != is.Hash || slices.ContainsFunc(was.Named(), isLost)
}

// hasFewerJoinsLeft reports whether a join token with a limit was used, or has got a lower one. A used token counts as
// worthless, so it stays in Terraform states and in the user data of machines.
func hasFewerJoinsLeft(was, is *api.Token) bool {
	left := func(t *api.Token) int { return t.Spec.MaxUses - t.Status.Uses }
	return is.Spec.MaxUses > 0 && (was.Spec.MaxUses == 0 || left(is) < left(was))
}

// trustSameUsers reports whether a login still accepts the ID tokens that it has accepted.
func trustSameUsers(was, is api.LoginSpec) bool {
	demandsVerification := was.AssumeEmailVerified && !is.AssumeEmailVerified
	return was.Issuer == is.Issuer && was.RequiredAudience() == is.RequiredAudience() && !demandsVerification
}

// listLostRules returns the sorted names of the rules that are not kept.
func listLostRules[R any](rules map[string]R, isKept func(R) bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(rules)), func(name string) bool { return isKept(rules[name]) })
}

func describeRevocations(all []apiserver.Revocation) (lines []string) {
	for _, revocation := range all {
		line := revocation.Object.String()
		if len(revocation.Rules) > 0 {
			line += ": only the rules " + strings.Join(revocation.Rules, ", ")
		}

		lines = append(lines, line)
	}

	return lines
}
