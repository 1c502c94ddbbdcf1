package route

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/route/dns01"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// An order fails as a whole if one of its hosts fails. So that one dead host does not let the certificate of all
// others expire, the last orders before the expiry leave it out. Such a partial certificate does not end the
// issuance: the route keeps its reason, and orders for all hosts again after each backoff.

// maxPartialPeriod is the longest time before its expiry at which a certificate is replaced by a partial one.
const maxPartialPeriod = 7 * 24 * time.Hour

// computePartialTime returns from when a certificate may be replaced by one that lacks hosts: halfway between its
// renewal and its expiry, but at most a week before the expiry. Until then, the hosts that fail still have it.
func computePartialTime(served *api.Certificate) time.Time {
	return served.NotAfter.Add(-min(served.NotAfter.Sub(served.RenewAt)/2, maxPartialPeriod))
}

// hostFailures is the error of an order that has failed only because of some hosts.
type hostFailures struct {
	hosts []string
	first error
}

func (f *hostFailures) Error() string { return f.first.Error() }
func (f *hostFailures) Unwrap() error { return f.first }

// collect adds an error that concerns only one host. It returns all other errors.
func (f *hostFailures) collect(host string, err error) error {
	if _, isOfDNS := errors.AsType[*dns01.Error](err); !isOfDNS && !isFailedValidation(err) {
		return err
	}

	f.hosts = append(f.hosts, host)
	if f.first == nil {
		f.first = err
	}

	return nil
}

// toError returns nil if no host has failed.
func (f *hostFailures) toError() error {
	if f.first == nil {
		return nil
	}

	return f
}

// orderValidHosts orders a certificate for all hosts. If some fail and the served certificate is about to expire, it
// installs one for the others, and still returns the failure.
// An order is a request to an ACME authority. u.Record.Order stores the one in progress.
func (u *update) orderValidHosts(ctx context.Context, a *acmeClient) error {
	hosts := u.Record.Order.Hosts // a former leader may have begun a partial order
	if len(hosts) == 0 {
		hosts = u.listHosts()
	}

	// The failure of the first order is the result, even if a later order for fewer hosts succeeds.
	var first hostFailures

	for {
		err := u.orderCertificate(ctx, a, hosts)
		if err == nil {
			return first.toError()
		}

		failures, ok := errors.AsType[*hostFailures](err)
		if !ok || ctx.Err() != nil {
			return err
		}

		if first.first == nil {
			first = *failures
		}

		// A failed partial order is forgotten, or the next attempt would take its hosts from it, see above.
		if len(u.Record.Order.Hosts) < len(u.listHosts()) {
			u.Record.Order = routecert.Order{} // the next attempt begins with all hosts again
		}

		valid := listOthers(hosts, failures.hosts)
		served := u.Route.Status.Certificate

		isUrgent := served != nil && !api.Now().Before(computePartialTime(served))
		// Each round must have fewer hosts, or this loop would not end.
		if !isUrgent || len(valid) == 0 || len(valid) == len(hosts) {
			return &first
		}

		hosts = valid
	}
}

// listOthers returns the hosts that are not among the excluded ones, or nil.
func listOthers(hosts, excluded []string) (others []string) {
	for _, host := range hosts {
		if !slices.Contains(excluded, host) {
			others = append(others, host)
		}
	}

	return others
}
