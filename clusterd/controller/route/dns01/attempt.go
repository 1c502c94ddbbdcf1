package dns01

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	challengeLabel = "_acme-challenge."
	maxCNAMEs      = 8
	pollInterval   = time.Second
)

// Attempt has the TXT records for one attempt at an ACME order (a request for a certificate). Call Prepare and Publish
// for each host, then AwaitPropagation, and finally Close. It belongs to one goroutine.
type Attempt struct {
	solver    *Solver
	settings  api.ACME
	namespace string
	lookup    *lookup

	records   map[string]routecert.DNSRecord // by host
	published []string                       // hosts
	lagging   map[string][]string            // by host: name servers that did not get its record in time
	timeouts  map[string]error               // by zone: the error of a change that has taken updateTimeout
}

// Begin starts an attempt for a route of a namespace. The caller must call Close.
func (s *Solver) Begin(settings api.ACME, namespace string) *Attempt {
	return &Attempt{
		solver:    s,
		settings:  settings,
		namespace: namespace,
		lookup:    newLookup(settings.Resolvers),
		records:   map[string]routecert.DNSRecord{},
		lagging:   map[string][]string{},
		timeouts:  map[string]error{},
	}
}

// Close removes the published records. If ctx has ended, they stay for the next leader, which continues the order.
func (a *Attempt) Close(ctx context.Context) {
	var records []routecert.DNSRecord
	for _, host := range a.published {
		// Orders can share a challenge, so the solver counts the attempts that still need each record.
		a.solver.addUsers(a.records[host], -1)
		records = append(records, a.records[host])
	}

	a.solver.removeAll(ctx, records) // RemoveLeftovers retries
}

// Prepare finds the name and the zone for the record of a host in acme.dns, and checks all that it can without
// a change. A mistake then costs no order.
func (a *Attempt) Prepare(ctx context.Context, host string) error {
	canUse, err := a.solver.store.CanUseHost(ctx, a.namespace, host)
	if err != nil {
		return err
	}

	if !canUse {
		return newError(api.ReasonHostRevoked, "namespace %s may no longer use %s, so it gets no certificate for it",
			a.namespace, host)
	}

	// domain is the key of the host's entry in acme.dns. The entry names a DNS provider and the zone to write to.
	domain := a.settings.FindDomain(host)
	if _, _, err := a.solver.openProvider(ctx, a.settings.DNS[domain]); err != nil {
		return err
	}

	start := challengeLabel + strings.TrimPrefix(host, "*.")

	name, err := a.followCNAMEs(ctx, start, domain)
	if err != nil {
		return err
	}

	if err := a.checkTarget(ctx, start, name, domain); err != nil {
		return err
	}

	zone, _ := a.findZone(name, domain)
	a.records[host] = routecert.DNSRecord{Name: name, Zone: zone, Resolvers: a.settings.Resolvers}

	return nil
}

// findZone returns the most specific zone of acme.dns that contains a name. Of several entries for that zone,
// it prefers that of domain.
func (a *Attempt) findZone(name, domain string) (found api.ACMEZone, ok bool) {
	for _, key := range append([]string{domain}, slices.Sorted(maps.Keys(a.settings.DNS))...) {
		if zone := a.settings.DNS[key]; api.IsInDomain(name, zone.Zone) && len(zone.Zone) > len(found.Zone) {
			found = zone
		}
	}

	return found, found.Zone != ""
}

// followCNAMEs returns the name at which the certificate authority ends when it resolves start.
func (a *Attempt) followCNAMEs(ctx context.Context, start, domain string) (string, error) {
	name := start
	for range maxCNAMEs {
		zone, isWritable := a.findZone(name, domain)

		target, err := a.lookup.findCNAME(ctx, zone, name)
		if err != nil || target == "" {
			return name, err
		}

		// A CNAME for *.example.com also answers for this name, but only until the name has a record. Such a CNAME is
		// therefore not followed if the cluster can write the record here. No wildcard covers the apex of a zone.
		if isWritable && name != zone.Zone {
			_, parent, _ := strings.Cut(name, ".")
			if wildcard, err := a.lookup.findCNAME(ctx, zone, "*."+parent); err != nil || wildcard == target {
				return name, err
			}
		}

		name = target
	}

	return "", newError(api.ReasonDNSNotDelegated, "the CNAMEs at %s form a loop, or are more than %d",
		start, maxCNAMEs-1)
}

// checkTarget refuses a name that the cluster cannot write, or must not write for this namespace. Whoever
// controls the DNS of a host chooses its CNAME, and could aim it at the hosts of another team.
func (a *Attempt) checkTarget(ctx context.Context, start, name, domain string) error {
	own := a.settings.DNS[domain].Zone
	zone, isWritable := a.findZone(name, domain)

	// If acme.dns gives the domain a zone that does not contain it, that zone is the intended target of its CNAMEs.
	isZoneForChallenges := zone.Zone == own && !api.IsInDomain(domain, own)

	switch {
	case !isWritable && name == start:
		return newError(api.ReasonDNSNotDelegated, "%s is not a CNAME to a name in zone %s", start, own)
	case !isWritable:
		return newError(api.ReasonDNSNotDelegated, "%s is a CNAME to %s, which is in no zone of acme.dns", start, name)
	// Without a CNAME, the name belongs to the host, which Prepare has already checked.
	case name == start, isZoneForChallenges:
		return nil
	}

	canUse, err := a.solver.store.CanUseHost(ctx, a.namespace, strings.TrimPrefix(name, challengeLabel))
	if err == nil && !canUse {
		return newError(api.ReasonDNSNotDelegated, "%s is a CNAME to %s, which namespace %s may not use",
			start, name, a.namespace)
	}

	return err
}

// IsPrepared reports whether Prepare has found the record of a host.
func (a *Attempt) IsPrepared(host string) bool { return a.records[host].Name != "" }

// Publish adds the record of a prepared host. A host and its wildcard have two values at the same name.
func (a *Attempt) Publish(ctx context.Context, host, value string) error {
	record := a.records[host]
	// A provider that hangs would otherwise cost updateTimeout for each host of the order.
	if err := a.timeouts[record.Zone.Zone]; err != nil {
		return err
	}

	record.Value = value
	record.CreatedAt = api.Now()

	a.records[host] = record

	// Close must remove the record even after an error: the provider may have added it nevertheless.
	a.published = append(a.published, host)
	a.solver.addUsers(record, 1)

	err := a.solver.publish(ctx, record)
	if time.Since(record.CreatedAt) >= updateTimeout {
		a.timeouts[record.Zone.Zone] = err
	}

	return err
}

// AwaitPropagation waits until the name servers have the published records, and calls report before each
// pause. It gives up on a zone after its propagation_timeout, and that is no error: the authority may
// see other servers than the leader, and one broken server must not let certificates expire.
func (a *Attempt) AwaitPropagation(ctx context.Context, report func(progress string) error) error {
	began := time.Now()

	for _, host := range a.published {
		record := a.records[host]
		timeout := record.Zone.PropagationTimeout.D()

		for {
			lagging, err := a.lookup.listLagging(ctx, record)
			if err != nil {
				return err
			}

			if len(lagging) == 0 || time.Since(began) >= timeout {
				a.lagging[host] = lagging
				break
			}

			progress := fmt.Sprintf("waiting up to %s for the TXT record %s at %s",
				timeout, record.Name, strings.Join(lagging, ", "))
			if err := report(progress); err != nil {
				return err
			}

			if err := wait.Sleep(ctx, pollInterval); err != nil {
				return err
			}
		}
	}

	return nil
}

// ExplainRejection returns why the authority has not found the record of a host. detail is its own text.
func (a *Attempt) ExplainRejection(host, detail string) *Error {
	record := a.records[host]
	if lagging := a.lagging[host]; len(lagging) > 0 {
		return newError(api.ReasonDNSNotPropagated,
			"the TXT record %s was not at %s after %s, and the certificate authority does not find it either (%.500s)",
			record.Name, strings.Join(lagging, ", "), record.Zone.PropagationTimeout, detail)
	}

	return newError(api.ReasonDNSRecordUnseen,
		"the certificate authority does not find the TXT record %s, although the leader sees it in zone %s (%.500s)",
		record.Name, record.Zone.Zone, detail)
}
