package objects

import (
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// findACMEWarnings returns the secrets in acme.dns of a network that are missing, or lack a key. It leaves out
// those that the caller may not read, and returns nothing for other kinds.
func findACMEWarnings(t *admission.Txn, o api.Any) (warnings []api.PlanWarning, err error) {
	network, _ := o.(*api.Network)
	zones := api.Deref(api.Deref(network).Spec.ACME).DNS

	for _, domain := range slices.Sorted(maps.Keys(zones)) {
		zone := zones[domain]

		ref := zone.SecretRef()
		if ref.Name == "" || !auth.CanRead(t.By, ref) {
			continue
		}

		secret, err := state.View[*api.Secret](t.Peek(state.Secrets.Key(ref.Namespace, ref.Name)))
		if err != nil {
			return nil, err
		}

		missing := slices.DeleteFunc(zone.ListSecretKeys(), func(key string) bool {
			return slices.Contains(api.Deref(secret).Effective.Keys, key)
		})
		w := api.PlanWarning{
			Path:     "spec." + api.ACMEZonePath(domain) + ".secret",
			Message:  "Until then, hosts in " + domain + " get no certificate.",
			Requires: ref,
		}

		switch {
		case secret == nil:
			w.Reason = api.WarnMissingObject
			w.Summary = "Secret " + zone.Secret + " does not exist yet"
		case len(missing) > 0:
			w.Reason = api.WarnMissingKey
			w.Summary = "Secret " + zone.Secret + " needs " + strings.Join(missing, " and ")
		default:
			continue
		}

		warnings = append(warnings, w)
	}

	return warnings, nil
}
