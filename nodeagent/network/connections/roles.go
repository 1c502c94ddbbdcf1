//go:build linux

package connections

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// The connections to a pod that has lost its role are ended after firstRoleDelay, and again at doubling delays up to
// lastRoleDelay. Once is not enough: a client that reconnects before the proxy has its new rules gets the same pod.
const (
	firstRoleDelay = 50 * time.Millisecond
	lastRoleDelay  = 10 * time.Second
)

// RoleEnforcer ends the connections of a service with pods = "primary" or "standby" to the pods that do not have
// that role. Otherwise a connection pool would keep writing to a former primary. It is a mirror.ServiceSink.
type RoleEnforcer struct {
	end     func(ServiceSelector) (int, error)
	log     hclog.Logger
	changed wait.Signal

	mu       sync.Mutex
	services map[api.Ref]api.ServiceSpec // only those that select a role
	excluded map[api.Ref]excludedPods    // by endpoint slice
	ipv6     netip.Prefix
}

// excludedPods are the addresses of the pods that lack the role of a service.
type excludedPods struct {
	service   api.Ref
	addresses []string
}

// NewRoleEnforcer returns a RoleEnforcer that knows no services yet. end is Table.EndThroughServices.
func NewRoleEnforcer(end func(ServiceSelector) (int, error), log hclog.Logger) *RoleEnforcer {
	return &RoleEnforcer{
		end:      end,
		log:      log,
		changed:  wait.NewSignal(),
		services: map[api.Ref]api.ServiceSpec{},
		excluded: map[api.Ref]excludedPods{},
	}
}

// SetIPv6 sets the IPv6 prefix of the cluster, which may be zero.
func (e *RoleEnforcer) SetIPv6(prefix netip.Prefix) {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.ipv6 = prefix
}

// Reset replaces all services and endpoints. Revision 0 means that they were read from the node's disk. Those are
// ignored, because they may be older than the rules of the proxy.
func (e *RoleEnforcer) Reset(services []*api.Service, endpoints []*api.Endpoints, revision int64) {
	e.mu.Lock()
	clear(e.services)
	clear(e.excluded)
	e.mu.Unlock()

	if revision == 0 {
		return
	}

	for _, s := range services {
		e.Service(api.WatchEvent[*api.Service]{Type: api.EventPut, Object: s})
	}

	for _, s := range endpoints {
		e.Endpoints(api.WatchEvent[*api.Endpoints]{Type: api.EventPut, Object: s})
	}
}

// Service takes in a change of a service.
func (e *RoleEnforcer) Service(event api.WatchEvent[*api.Service]) {
	if event.Object == nil { // a bookmark
		return
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	if event.Type == api.EventDelete || !event.Object.Effective.SelectsRole() {
		delete(e.services, event.Object.Ref())
	} else {
		e.services[event.Object.Ref()] = event.Object.Effective
	}
}

// Endpoints takes in a change of an endpoint slice.
func (e *RoleEnforcer) Endpoints(event api.WatchEvent[*api.Endpoints]) {
	slice := event.Object
	if slice == nil { // a bookmark
		return
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	if event.Type == api.EventDelete || len(slice.Spec.Excluded) == 0 {
		delete(e.excluded, slice.Ref())
		return
	}

	before := e.excluded[slice.Ref()].addresses
	e.excluded[slice.Ref()] = excludedPods{
		service:   api.Services.Ref(slice.Meta.Namespace, slice.Spec.Service),
		addresses: slice.Spec.Excluded,
	}

	// Only a newly excluded pod starts the attempts again. Those for the others have run, or are still scheduled.
	if slices.ContainsFunc(slice.Spec.Excluded, func(ip string) bool { return !slices.Contains(before, ip) }) {
		e.changed.Notify()
	}
}

// Run ends connections after changes of roles, until ctx ends.
func (e *RoleEnforcer) Run(ctx context.Context) error {
	var (
		delay time.Duration
		next  <-chan time.Time
	)

	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-e.changed:
			if delay != firstRoleDelay { // further changes must not postpone a first run that is pending
				delay = firstRoleDelay
				next = time.After(delay)
			}
		case <-next:
			e.endExcluded()

			next = nil
			if delay *= 2; delay < lastRoleDelay {
				next = time.After(delay)
			}
		}
	}
}

func (e *RoleEnforcer) endExcluded() {
	switch ended, err := e.end(e.selectExcluded()); {
	case err != nil:
		e.log.Warn("ending connections to pods without their role failed", "error", err)
	case ended > 0:
		e.log.Info("connections to pods without their role ended", "connections", ended)
	}
}

// selectExcluded returns a selector for the connections through a service to the pods that it excludes now.
func (e *RoleEnforcer) selectExcluded() ServiceSelector {
	e.mu.Lock()
	defer e.mu.Unlock()

	ipv6 := e.ipv6
	excludedBy := map[netip.Addr][]api.ServiceSpec{}

	for _, pods := range e.excluded {
		for _, text := range pods.addresses {
			for _, address := range parseFamilies(text, ipv6) {
				// A service that is unknown or selects no role has the zero spec, which matches no connection.
				excludedBy[address] = append(excludedBy[address], e.services[pods.service])
			}
		}
	}

	return func(frontend, pod netip.AddrPort) bool {
		return slices.ContainsFunc(excludedBy[pod.Addr()], func(service api.ServiceSpec) bool {
			return isFrontendOf(service, frontend, ipv6)
		})
	}
}

// parseFamilies returns an IPv4 address of a pod or service with its IPv6 counterpart, if it has one.
func parseFamilies(text string, ipv6 netip.Prefix) []netip.Addr {
	address, err := netip.ParseAddr(text)

	switch {
	case err != nil:
		return nil
	case ipv6.IsValid():
		return []netip.Addr{address, api.EmbedIPv4(ipv6, address)}
	}

	return []netip.Addr{address}
}

// isFrontendOf reports whether clients reach a service at an address.
func isFrontendOf(service api.ServiceSpec, frontend netip.AddrPort, ipv6 netip.Prefix) bool {
	addresses := append(parseFamilies(service.IP, ipv6), service.ExternalAddresses()...)

	for _, port := range service.Ports {
		isOwnPort := int(frontend.Port()) == port.Port && slices.Contains(addresses, frontend.Addr())

		// A node port is open on the addresses of the node, so its number alone identifies the service.
		if isOwnPort || int(frontend.Port()) == api.Deref(port.NodePort) {
			return true
		}
	}

	return false
}
