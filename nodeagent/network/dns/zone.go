//go:build linux

package dns

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Domain is the root of the cluster's names as a fully qualified name.
const Domain = api.ClusterDomain + "."

// ttl is the time to live of the cluster's records, in seconds. For that long, programs may
// use the address of a pod that is gone.
const ttl = 5

// key identifies an object of the cluster.
type key struct{ namespace, name string }

// zone has the names of the cluster.
type zone struct {
	mu        sync.RWMutex
	known     bool
	ready     chan struct{} // closed once known is true
	services  map[key]*api.Service
	endpoints map[key]map[string]*api.Endpoints // of services, by slice name
	apps      map[key]map[string]bool           // names of the services of each app
	headless  map[key]map[string]*api.Endpoints // of apps without a service, by slice name
	vips      map[netip.Addr]key                // services by virtual IP
	names     map[string]int                    // number of services by namespace

	ipv6 netip.Prefix // not valid if pods have no IPv6 addresses
	pods netip.Prefix
}

// Reset replaces all services and endpoints.
func (s *Server) Reset(services []*api.Service, endpoints []*api.Endpoints, _ int64) {
	z := &s.zone
	z.mu.Lock()
	defer z.mu.Unlock()

	if !z.known {
		close(z.ready)
	}

	z.known = true
	z.services = map[key]*api.Service{}
	z.endpoints = map[key]map[string]*api.Endpoints{}
	z.headless = map[key]map[string]*api.Endpoints{}

	z.apps = map[key]map[string]bool{}
	z.vips = map[netip.Addr]key{}
	z.names = map[string]int{}
	for _, s := range services {
		z.putService(s)
	}

	for _, e := range endpoints {
		z.putSlice(e)
	}
}

// Service takes in a change of a service.
func (s *Server) Service(ev api.WatchEvent[*api.Service]) {
	if ev.Object == nil {
		return
	}

	s.zone.mu.Lock()
	defer s.zone.mu.Unlock()
	s.zone.removeService(key{ev.Object.Meta.Namespace, ev.Object.Meta.Name})

	if ev.Type != api.EventDelete {
		s.zone.putService(ev.Object)
	}
}

// Endpoints takes in a change of an endpoint slice.
func (s *Server) Endpoints(ev api.WatchEvent[*api.Endpoints]) {
	if ev.Object == nil {
		return
	}

	s.zone.mu.Lock()
	defer s.zone.mu.Unlock()

	if ev.Type != api.EventDelete {
		s.zone.putSlice(ev.Object)
		return
	}

	slices, owner := s.zone.slicesOf(ev.Object)
	delete(slices[owner], ev.Object.Meta.Name)

	if len(slices[owner]) == 0 {
		delete(slices, owner)
	}
}

func (z *zone) putService(svc *api.Service) {
	k := key{svc.Meta.Namespace, svc.Meta.Name}
	z.services[k] = svc
	z.names[k.namespace]++
	if ip, err := netip.ParseAddr(svc.Effective.IP); err == nil {
		z.vips[ip] = k
	}

	app := key{k.namespace, svc.Effective.App}
	if z.apps[app] == nil {
		z.apps[app] = map[string]bool{}
	}

	z.apps[app][k.name] = true
}

func (z *zone) removeService(k key) {
	svc := z.services[k]
	if svc == nil {
		return
	}

	delete(z.services, k)

	z.names[k.namespace]--
	if z.names[k.namespace] == 0 {
		delete(z.names, k.namespace)
	}

	if ip, err := netip.ParseAddr(svc.Effective.IP); err == nil && z.vips[ip] == k {
		delete(z.vips, ip)
	}

	app := key{k.namespace, svc.Effective.App}
	delete(z.apps[app], k.name)

	if len(z.apps[app]) == 0 {
		delete(z.apps, app)
	}
}

// slicesOf returns the map that a slice belongs to, and its key there: a service, or an
// app.
func (z *zone) slicesOf(e *api.Endpoints) (slices map[key]map[string]*api.Endpoints, owner key) {
	if e.Spec.App != "" {
		return z.headless, key{e.Meta.Namespace, e.Spec.App}
	}

	return z.endpoints, key{e.Meta.Namespace, e.Spec.Service}
}

func (z *zone) putSlice(e *api.Endpoints) {
	slices, owner := z.slicesOf(e)
	if slices[owner] == nil {
		slices[owner] = map[string]*api.Endpoints{}
	}

	slices[owner][e.Meta.Name] = e
}

// answer adds the cluster's answer to reply. It returns false for names outside the
// cluster.
func (z *zone) answer(q dns.Question, reply *dns.Msg) bool {
	name := strings.ToLower(dns.Fqdn(q.Name))
	inDomain := dns.IsSubDomain(Domain, name)
	if !inDomain && !strings.HasSuffix(name, ".in-addr.arpa.") && !strings.HasSuffix(name, ".ip6.arpa.") {
		return false
	}

	z.mu.RLock()
	defer z.mu.RUnlock()

	if !inDomain {
		return z.answerReverse(name, q, reply)
	}

	reply.Authoritative = true
	if !z.known {
		reply.Rcode = dns.RcodeServerFailure
		return true
	}

	exists, records := z.lookup(strings.TrimSuffix(strings.TrimSuffix(name, Domain), "."), q)
	for _, rr := range records {
		if t := rr.Header().Rrtype; t == q.Qtype || q.Qtype == dns.TypeANY {
			reply.Answer = append(reply.Answer, rr)
		}
	}

	if !exists {
		reply.Rcode = dns.RcodeNameError
	}

	if len(reply.Answer) == 0 {
		reply.Ns = []dns.RR{soa()} // its TTL limits how long the negative answer is cached
	}

	return true
}

// lookup returns the records of a name below the cluster's domain. exists is true if the
// name, or one below it, exists.
func (z *zone) lookup(name string, q dns.Question) (exists bool, records []dns.RR) {
	labels := strings.Split(name, ".")
	slices.Reverse(labels) // svc, namespace, service, _protocol, _port

	label := func(i int) string {
		if i < len(labels) {
			return labels[i]
		}

		return ""
	}
	kind := label(0)
	k := key{label(1), label(2)}
	switch {
	case name == "":
		return true, []dns.RR{soa()}
	case len(labels) == 1:
		return kind == "svc" || kind == "app", nil
	case len(labels) == 2:
		return kind == "svc" && z.names[k.namespace] > 0 || kind == "app" && z.hasAppNames(k.namespace), nil
	case kind == "svc" && len(labels) <= 5:
		svc := z.services[k]
		if svc == nil {
			return false, nil
		}

		exists, records = z.lookupService(svc, labels[3:], q)

		return exists, z.addIPv6(records, api.Deref(svc.Effective.IPv6))
	case kind == "app" && len(labels) == 3:
		if z.apps[k] == nil && z.headless[k] == nil {
			return false, nil
		}

		endpoints := []map[string]*api.Endpoints{z.headless[k]}
		for svc := range z.apps[k] {
			endpoints = append(endpoints, z.endpoints[key{k.namespace, svc}])
		}

		return true, z.addIPv6(readyPods(q.Name, endpoints...), z.hasIPv6Service(k))
	case kind == "app" && len(labels) == 4:
		return z.lookupOrdinal(k, label(3), q)
	}

	return false, nil
}

// lookupOrdinal returns the address of one ordinal of a stateful app, even if it is not
// ready.
func (z *zone) lookupOrdinal(app key, host string, q dns.Question) (exists bool, records []dns.RR) {
	for _, s := range z.headless[app] {
		for _, e := range s.Spec.Addresses {
			ip, err := netip.ParseAddr(e.IP)
			if err == nil && e.Host == host {
				records = append(records, a(q.Name, ip))
			}
		}
	}

	return len(records) > 0, z.addIPv6(records, z.hasIPv6Service(app))
}

// hasAppNames reports whether a namespace has names below app.
func (z *zone) hasAppNames(namespace string) bool {
	for k := range z.headless {
		if k.namespace == namespace {
			return true
		}
	}

	return z.names[namespace] > 0 // each service has an app
}

// lookupService returns the records of a service, of its pods (tasks.<service>), or of one
// of its ports. below has the labels before the service's name, the nearest first.
func (z *zone) lookupService(svc *api.Service, below []string, q dns.Question) (exists bool, records []dns.RR) {
	ip, err := netip.ParseAddr(svc.Effective.IP)
	if len(below) == 0 {
		if err == nil {
			records = append(records, a(q.Name, ip))
		}

		for _, name := range slices.Sorted(maps.Keys(svc.Effective.Ports)) {
			records = append(records, srv(q.Name, svc, svc.Effective.Ports[name].Port))
		}

		return true, records
	}

	if len(below) == 1 && below[0] == "tasks" {
		return true, readyPods(q.Name, z.endpoints[key{svc.Meta.Namespace, svc.Meta.Name}])
	}

	for name, p := range svc.Effective.Ports {
		if below[0] != "_"+p.Protocol || len(below) == 2 && below[1] != "_"+name {
			continue
		}

		exists = true

		if len(below) == 2 {
			records = append(records, srv(q.Name, svc, p.Port))
		}
	}

	return exists, records
}

// readyPods returns a record for each pod in the endpoints that accepts new connections, in
// random order.
func readyPods(name string, endpoints ...map[string]*api.Endpoints) (records []dns.RR) {
	ips := map[netip.Addr]bool{}
	for _, slices := range endpoints {
		for _, s := range slices {
			for _, e := range s.Spec.Addresses {
				if ip, err := netip.ParseAddr(e.IP); err == nil && !e.Draining {
					ips[ip] = true
				}
			}
		}
	}

	for ip := range ips {
		records = append(records, a(name, ip))
	}

	rand.Shuffle(len(records), func(i, j int) { records[i], records[j] = records[j], records[i] })

	return records
}

// answerReverse answers a query for the name of a virtual IP, or of a pod of a stateful app.
func (z *zone) answerReverse(name string, q dns.Question, reply *dns.Msg) bool {
	ip := z.parseReverse(name)
	if !ip.IsValid() {
		return false
	}

	var target string
	if k, ok := z.vips[ip]; ok {
		target = api.ServiceDNSName(k.namespace, k.name)
	} else if target = z.ordinalOf(ip); target == "" {
		return false
	}

	reply.Authoritative = true
	if q.Qtype == dns.TypePTR || q.Qtype == dns.TypeANY {
		reply.Answer = []dns.RR{&dns.PTR{Hdr: header(q.Name, dns.TypePTR), Ptr: target + "."}}
	}

	return true
}

// ordinalOf returns the name of the pod with an address if it belongs to a stateful app, or "".
func (z *zone) ordinalOf(ip netip.Addr) string {
	text := ip.String()
	for app, slices := range z.headless {
		for _, s := range slices {
			for _, e := range s.Spec.Addresses {
				if e.IP == text && e.Host != "" {
					return e.Host + "." + app.name + "." + app.namespace + ".app." + api.ClusterDomain
				}
			}
		}
	}

	return ""
}

func header(name string, typ uint16) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: typ, Class: dns.ClassINET, Ttl: ttl}
}

func a(name string, ip netip.Addr) dns.RR {
	return &dns.A{Hdr: header(name, dns.TypeA), A: ip.AsSlice()}
}

func srv(name string, svc *api.Service, port int) dns.RR {
	return &dns.SRV{
		Hdr:    header(name, dns.TypeSRV),
		Weight: 100,
		Port:   uint16(port),
		Target: api.ServiceDNSName(svc.Meta.Namespace, svc.Meta.Name) + ".",
	}
}

func soa() dns.RR {
	return &dns.SOA{
		Hdr:     header(Domain, dns.TypeSOA),
		Ns:      "ns." + Domain,
		Mbox:    "hostmaster." + Domain,
		Serial:  1,
		Refresh: 7200,
		Retry:   1800,
		Expire:  86400,
		Minttl:  ttl,
	}
}
