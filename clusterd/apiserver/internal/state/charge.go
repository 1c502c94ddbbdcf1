package state

import (
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// SetCharge sets how much of its namespace's quota an object uses by its spec. typed is the object with its
// effective spec.
func (o *Object) SetCharge(typed api.Any) {
	o.Charge = api.ChargeOf(typed, len(o.Spec))

	switch v := typed.(type) {
	case *api.App:
		o.Elastic = v.Effective.Elastic()
	case *api.Job:
		o.Elastic = v.Effective.Elastic()
	}
}

// TakesQuota reports whether objects of a kind use quota: all that users declare in a namespace, and the versions of
// configs and secrets. Other derived objects are charged through their owners.
func TakesQuota(k *Kind) bool { return k == Contents || (k.Namespaced() && !k.Info.Derived) }

// Charged are the kinds whose objects use quota, in no particular order.
var Charged = slices.DeleteFunc(slices.Collect(maps.Values(Kinds)), func(k *Kind) bool { return !TakesQuota(k) })
