package route

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/route/dns01"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// dnsCleanupBackoff is the delay after a DNS provider has failed to remove a record.
const dnsCleanupBackoff = 10 * time.Minute

// newDNSCleanupLoop returns the loop that removes the TXT records that ACME orders have left behind after their DNS-01
// challenges. Its first run is delayed so that this leader can resume the orders of the former one: the certificate
// authority may still be validating their records.
func newDNSCleanupLoop(solver *dns01.Solver) reconcile.Loop {
	firstRun := time.Now().Add(cleanupInterval)
	start := wait.NewSignal()
	start.Notify()

	return reconcile.Loop{
		Name:  "dns-cleanup",
		Watch: []reconcile.Source{reconcile.Signal(start, api.NetworkRef)},
		Reconcile: func(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
			// A passive cluster is a restored copy. Its records belong to orders of the original (decision 24).
			if r.Snapshot.IsPassive() {
				return cleanupInterval, nil
			}

			if delay := time.Until(firstRun); delay > 0 {
				return delay, nil
			}

			if isDone, err := solver.RemoveLeftovers(ctx); !isDone {
				return dnsCleanupBackoff, err
			}

			return cleanupInterval, nil
		},
	}
}

// isDNSSecret reports whether a secret has the credentials of a zone. network may be nil.
func isDNSSecret(network *api.Network, secret *api.Secret) bool {
	for _, zone := range api.Deref(api.Deref(network).Effective.ACME).DNS {
		if zone.Secret.Resolve("") == secret.Ref() {
			return true
		}
	}

	return false
}

// listDNSSecretVersions returns strings that change with the credentials of the zones, and reveal nothing about them.
func listDNSSecretVersions(snap *reconcile.Snapshot, settings *api.ACME) (versions []string) {
	for _, zone := range api.Deref(settings).DNS {
		if secret := reconcile.Get(snap, api.Secrets, zone.Secret.Namespace, zone.Secret.Name); secret != nil {
			versions = append(versions, fmt.Sprint(secret.Meta.UID, "/", secret.Meta.Generation))
		}
	}

	slices.Sort(versions)

	return versions
}
