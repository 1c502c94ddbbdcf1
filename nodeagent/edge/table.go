//go:build linux

package edge

import (
	"cmp"
	"crypto/tls"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/cloudmetadata"
	"github.com/clusterd/terraform-provider-clusterd/internal/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

type objectName struct{ namespace, name string }

func (n objectName) String() string { return n.namespace + "/" + n.name }

// table is a compiled State. Only the pods of its backends change.
type table struct {
	routes   map[objectName]*route
	hosts    hostIndex
	backends map[backendKey]*backend
	access   *netpolicy.Gate

	delegated  map[delegation]hostIndex
	sharedAuth map[objectName]*api.Service

	trustedProxies   proxies
	hasProxyProtocol bool
	hasHTTP3         bool
	hasAccessLog     bool
	defaultHost      string
	isDraining       bool

	cluster           []netip.Prefix
	externalPool      api.Pool
	externalAddresses []netip.Addr // of the edge
}

// hostIndex has routes by host. *.example.com has the key .example.com.
type hostIndex map[string]*route

// route is a compiled api.Route.
type route struct {
	objectName
	source      *api.Route
	rules       []*rule // by precedence
	hasPatterns bool
	isUnknown   bool      // it has a protection that this version does not know
	identity    headerSet // headers that clients must not send
	keyPair     api.KeyPair
	certificate *tls.Certificate
	trust       trust
	tls         tlsPolicy
}

// buildTable compiles the routes and key pairs that have changed since the previous table.
func buildTable(state State, previous *table, log hclog.Logger) *table {
	settings := api.Deref(state.Network.Edge)
	t := &table{
		routes:           make(map[objectName]*route, len(state.Routes)),
		hosts:            make(hostIndex, len(previous.hosts)),
		delegated:        map[delegation]hostIndex{},
		sharedAuth:       indexSharedAuth(state.Services),
		backends:         make(map[backendKey]*backend, len(previous.backends)),
		access:           state.Access,
		trustedProxies:   proxies{listed: parseNetworks(settings.TrustedProxies), cluster: api.Deref(state.Access)},
		hasProxyProtocol: api.Deref(settings.ProxyProtocol),
		hasHTTP3:         settings.HTTP3 == nil || *settings.HTTP3,
		hasAccessLog:     settings.AccessLog == nil || *settings.AccessLog,
		defaultHost:      settings.DefaultHost,
		isDraining:       state.IsDraining,

		cluster:           state.Cluster,
		externalPool:      state.Network.Pool(),
		externalAddresses: settings.ExternalAddresses(),
	}
	for _, source := range state.Routes {
		name := objectName{source.Meta.Namespace, source.Meta.Name}
		r := new(api.Deref(previous.routes[name]))
		trusted := r.trust.update(state.Trust[name.String()])

		if !isSameRevision(r.source, source) || trusted.source.Version != r.trust.source.Version {
			r.objectName = name
			r.source = source
			r.trust = trusted
			r.rules = compileRules(r)
			r.tls = compileTLSPolicy(r)
			r.hasPatterns = slices.ContainsFunc(r.rules, func(r *rule) bool { return r.Pattern != "" })
			r.isUnknown = source.Effective.FindUnknownProtection() != ""
		}

		if err := r.setKeyPair(state.KeyPairs[name.String()]); err != nil {
			log.Error("certificate is invalid", "namespace", name.namespace, "route", name.name, "error", err)
		}

		t.addRoute(r)

		for _, rule := range r.rules {
			t.addBackends(rule.services, previous)
			t.addBackends(rule.mirrors, previous)
			t.addBackends(rule.errorPage, previous)
			t.addBackends(rule.authService, previous)
		}
	}

	t.assignIdentityHeaders()

	return t
}

// isSameRevision reports whether two objects are copies of one stored object, or both nil.
func isSameRevision[T any, O interface {
	*T
	api.Any
}](a, b O) bool {
	if a == nil || b == nil || a.GetMeta().Revision == 0 {
		return a == b
	}

	return a.GetMeta().UID == b.GetMeta().UID && a.GetMeta().Revision == b.GetMeta().Revision
}

func (t *table) addRoute(r *route) {
	t.routes[r.objectName] = r

	hosts := t.selectHosts(r)
	for _, host := range r.source.Effective.Hosts {
		host = strings.TrimPrefix(host, "*")

		// Admission gives a host to one route. If two have it anyway, all edges choose the older.
		other := hosts[host]
		if other == nil || r.isOlderThan(other) {
			hosts[host] = r
		}
	}
}

// isOlderThan orders routes by their creation, and then by name.
func (r *route) isOlderThan(other *route) bool {
	byAge := r.source.Meta.CreatedAt.Compare(other.source.Meta.CreatedAt)
	return cmp.Or(byAge, cmp.Compare(r.String(), other.String())) < 0
}

func (t *table) addBackends(shares []share, previous *table) {
	for _, s := range shares {
		b := cmp.Or(t.backends[s.backend], previous.backends[s.backend])
		if b == nil {
			b = &backend{backendKey: s.backend}
		}

		t.backends[s.backend] = b
	}
}

// findRoute returns the route that has a host, or nil.
func (t *table) findRoute(host string) *route { return t.hosts.find(host) }

// find returns the route with the host itself, or with the longest wildcard, or nil.
func (h hostIndex) find(host string) *route {
	for i := range len(host) {
		if i == 0 || host[i] == '.' {
			if r := h[host[i:]]; r != nil {
				return r
			}
		}
	}

	return nil
}

// setKeyPair replaces the certificate, unless the pair is invalid.
func (r *route) setKeyPair(pair api.KeyPair) error {
	if pair == r.keyPair {
		return nil
	}

	r.keyPair = pair
	if pair == (api.KeyPair{}) {
		r.certificate = nil
		return nil
	}

	certificate, err := tls.X509KeyPair([]byte(pair.Chain), []byte(pair.Key))
	if err == nil {
		r.certificate = &certificate
	}

	return err
}

// serviceState has the objects of one service.
type serviceState struct {
	service   *api.Service // nil if it does not exist
	endpoints []*api.Endpoints
}

func indexServices(state State) map[objectName]serviceState {
	index := make(map[objectName]serviceState, len(state.Services))
	for _, s := range state.Services {
		index[objectName{s.Meta.Namespace, s.Meta.Name}] = serviceState{service: s}
	}

	for _, e := range state.Endpoints {
		name := objectName{e.Meta.Namespace, e.Spec.Service}
		if s, ok := index[name]; ok {
			s.endpoints = append(s.endpoints, e)
			index[name] = s
		}
	}

	return index
}

type backendKey struct {
	service objectName
	port    string // as in the rule, so it may be empty
	outside string // host:port of a url; the service then has only a namespace
	tls     targetTLS
}

// backend is one port of a service. It outlives tables, and so do its connections.
type backend struct {
	backendKey
	source serviceState
	app    atomic.Pointer[string] // nil if the service or its port does not exist
	pods   upstream.Pool
	ports  atomic.Pointer[[]uint16] // that its pods have, or will have after a wake

	scaling scaling
}

// update sets the ready pods, and returns those that it removed.
func (b *backend) update(s serviceState, isOnLoopback bool) []*upstream.Pod {
	isSameService := isSameRevision(s.service, b.source.service)
	if isSameService && slices.EqualFunc(s.endpoints, b.source.endpoints, isSameRevision) {
		return nil
	}

	b.source = s

	port, err := api.RouteSettings{Port: b.port}.SelectPort(api.Deref(s.service).Effective)
	if err != nil {
		b.app.Store(nil)
		b.scaling.update(false, 0, false)

		return b.pods.Set(nil)
	}

	targets := listReadyTargets(s.endpoints, port, isOnLoopback)
	b.app.Store(&s.service.Effective.App)

	var settings api.EndpointsSpec
	if len(s.endpoints) > 0 {
		settings = s.endpoints[0].Spec // all slices have the same
	}

	wakePort := uint16(settings.WakePorts[port])
	b.ports.Store(new(listPorts(targets, wakePort)))

	removed := b.pods.Set(targets)
	b.scaling.update(settings.ReportsDemand, wakePort, len(targets) > 0)

	return removed
}

// listPorts returns the ports of the pods, each once. Without pods, it is the port for a wake if there is one.
func listPorts(targets []upstream.Target, wakePort uint16) (ports []uint16) {
	if len(targets) == 0 && wakePort != 0 {
		return []uint16{wakePort}
	}

	for _, target := range targets {
		if port := target.Address.Port(); !slices.Contains(ports, port) {
			ports = append(ports, port)
		}
	}

	return ports
}

// listReadyTargets returns the pods that have the named port, and accept new requests.
func listReadyTargets(endpoints []*api.Endpoints, port string, isOnLoopback bool) (targets []upstream.Target) {
	for _, slice := range endpoints {
		for _, e := range slice.Spec.Addresses {
			ip, err := netip.ParseAddr(e.IP)
			if err != nil || !canBePod(ip, isOnLoopback) || e.Ports[port] == 0 || e.Draining {
				continue
			}

			targets = append(targets, upstream.Target{
				Name:    e.Pod,
				UID:     e.UID,
				Node:    e.Node,
				Address: netip.AddrPortFrom(ip, uint16(e.Ports[port])),
			})
		}
	}

	return targets
}

// canBePod reports whether a pod can have an address. The servers check that too, but with a wrong one the edge
// would publish the services of its own machine, or its credentials in the cloud.
func canBePod(address netip.Addr, isOnLoopback bool) bool {
	if address.IsLoopback() {
		return isOnLoopback
	}

	return address.Is4() && address.IsGlobalUnicast() && !cloudmetadata.Contains(address)
}

// networks is an address list.
type networks []netip.Prefix

// parseNetworks parses an address list. An invalid entry contains no address.
func parseNetworks(list []string) networks {
	all := make(networks, len(list))
	for i, s := range list {
		all[i], _ = api.ParseAddressOrNetwork(s)
	}

	return all
}

func (n networks) contains(a netip.Addr) bool {
	return slices.ContainsFunc(n, func(p netip.Prefix) bool { return p.Contains(a) })
}

// proxies are the addresses that may name another client.
type proxies struct {
	listed  networks
	cluster netpolicy.Gate
}

// contains reports whether a is a trusted proxy. The network of a load balancer often contains the
// nodes, and every pod has its node's address at other edges. So a node needs an entry of its own,
// and a pod one within the network of pods.
func (p proxies) contains(a netip.Addr) bool {
	return slices.ContainsFunc(p.listed, func(entry netip.Prefix) bool {
		if !entry.Contains(a) {
			return false
		}

		if _, isNode := p.cluster.Nodes[a]; isNode {
			return entry.IsSingleIP()
		}

		return !slices.ContainsFunc(p.cluster.PodNetworks, func(pods netip.Prefix) bool {
			return pods.Contains(a) && entry.Bits() < pods.Bits()
		})
	})
}
