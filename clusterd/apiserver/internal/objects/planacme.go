package objects

import (
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// warnDNSSecrets warns of the secrets in acme.dns of a network that are missing, or lack a key. It leaves out
// those that the caller may not read.
func (p *writePlan) warnDNSSecrets(snap *state.Snapshot, by state.Caller, o *state.Object) error {
	network, err := state.View[*api.Network](o)
	if err != nil {
		return err
	}

	zones := api.Deref(network.Spec.ACME).DNS

	for _, domain := range slices.Sorted(maps.Keys(zones)) {
		zone := zones[domain]

		ref := zone.SecretRef()
		if ref.Name == "" || !auth.CanRead(by, ref) {
			continue
		}

		secret, err := state.View[*api.Secret](snap.Get(state.Secrets.Key(ref.Namespace, ref.Name)))
		if err != nil {
			return err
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

		p.warn(w)
	}

	return nil
}
