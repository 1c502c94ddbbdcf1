package state

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// DeclaredCharge returns how much of its namespace's quota an object uses by its spec. If
// elastic is true, its pods may use more. ok is false if the kind uses no quota.
func DeclaredCharge(typed api.Any) (c api.Charge, elastic, ok bool) {
	switch v := typed.(type) {
	case *api.App:
		return v.Effective.Charge(), v.Effective.Elastic(), true
	case *api.Job:
		return v.Effective.Charge(), v.Effective.Elastic(), true
	case *api.Volume:
		return v.Effective.Charge(), false, true
	}

	return c, false, false
}

// TakesQuota reports whether objects of a kind use quota.
func TakesQuota(k *Kind) bool {
	return slices.ContainsFunc(Charged, func(c ChargedKind) bool { return c.Kind == k })
}

// ChargedKind is a kind whose objects use quota.
type ChargedKind struct {
	Kind  *Kind
	Index string // index of pods by their owner of this kind; "" if it has none
}

// Charged are the kinds whose objects use quota.
var Charged = []ChargedKind{
	{Kind: Apps, Index: "app"},
	{Kind: Jobs, Index: "job"},
	{Kind: Volumes},
}
