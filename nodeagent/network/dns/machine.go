//go:build linux

package dns

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/resolver"
)

// The search domains of the machine are not in the resolv.conf of pods. With ndots:5, every outside name, and also
// web.shop.svc.cluster.local, would first be sent upstream with each of them. Instead, the server applies them when a
// pod asks for its last search domain, and no name of the cluster fits. So running pods follow a change, too.

const (
	// rereadInterval is how often the machine's resolv.conf is read. DHCP may write it after the agent has started.
	rereadInterval = time.Second
	// maxSearchDomains limits the upstream queries for one of a pod. Older versions of glibc have the same limit.
	maxSearchDomains = 6
)

// machine has the DNS settings of the node.
type machine struct {
	config    resolver.Config
	upstreams *upstreams
}

// setMachine takes in the settings of the node. The cached answers of the previous ones are no longer used.
func (s *Server) setMachine(config resolver.Config) {
	upstreams := s.newUpstreams(config.Servers)
	upstreams.exchange = s.exchangeForPods

	s.machine.Store(&machine{config: config, upstreams: upstreams})
}

// LacksUpstreams reports whether neither the machine nor the network settings have servers for all outside names.
func (s *Server) LacksUpstreams() bool { return len(s.selectUpstreams(".").servers) == 0 }

// followMachine takes in the changes of the machine's resolv.conf until ctx ends.
func (s *Server) followMachine(ctx context.Context) {
	previous := s.machine.Load().config

	for wait.SleepUntilTick(ctx, rereadInterval) == nil {
		config, err := resolver.ReadConfig(s.cfg.MachineFile)
		if err != nil {
			continue // such as without free descriptors; the settings have not changed for that
		}

		// A file that is being written is empty or cut off for a moment, so two reads must agree.
		isSettled := config.Equal(previous)
		previous = config

		if isSettled && !config.Equal(s.machine.Load().config) {
			s.log.Info("DNS settings of the machine changed", "servers", config.Servers, "search", config.Search)
			s.setMachine(config)
			s.cfg.UpstreamsChanged()
		}
	}
}

// exchangeForPods is exchangeWithServer, but gives the node's address where the machine's own resolver, such as
// systemd-resolved, names the machine by a loopback address. cloud-init writes "127.0.1.1 shop.example.com" into
// /etc/hosts, and a pod that calls its own site would connect to itself.
//
// Only answers from /etc/hosts are authoritative. Others stay, because blocklists for mail answer with 127.0.0.2.
func (s *Server) exchangeForPods(ctx context.Context, network string, server netip.AddrPort, query *dns.Msg) *dns.Msg {
	answer := exchangeWithServer(ctx, network, server, query)

	isOfMachine := answer != nil && answer.Authoritative && server.Addr().IsLoopback()
	if !isOfMachine || !s.cfg.Node.Is4() || strings.Contains(strings.ToLower(query.Question[0].Name), "localhost") {
		return answer
	}

	answer.Answer = slices.DeleteFunc(answer.Answer, func(record dns.RR) bool {
		aaaa, isIPv6 := record.(*dns.AAAA)
		return isIPv6 && aaaa.AAAA.IsLoopback()
	})

	for _, record := range answer.Answer {
		if a, isIPv4 := record.(*dns.A); isIPv4 && a.A.IsLoopback() {
			a.A = s.cfg.Node.AsSlice()
		}
	}

	return answer
}

// searchMachineDomains resolves a query below searchSuffix with the search domains of the machine. It returns an alias
// of the first name that exists, with the records of that name, or nil.
func (s *Server) searchMachineDomains(from net.Addr, query *dns.Msg) []dns.RR {
	q := query.Question[0]
	domains := s.machine.Load().config.Search

	withNamespace, isSearch := strings.CutSuffix(strings.ToLower(q.Name), searchSuffix)
	end := strings.LastIndexByte(withNamespace, '.')

	if !isSearch || end < 0 || len(domains) == 0 {
		return nil
	}

	short, namespace := withNamespace[:end], withNamespace[end+1:]

	if s.isOwnName(short, namespace) {
		return nil
	}

	ask := func(name string, qtype uint16) *dns.Msg { return s.forwardAs(from, query, name, qtype) }

	// As on the machine, a name with a dot is first tried as it is. The pod asks for it next, and finds it cached.
	if strings.Contains(short, ".") && ask(short+".", q.Qtype).Rcode != dns.RcodeNameError {
		return nil
	}

	// An empty answer does not show that a host exists: signed zones at Cloudflare give it for any name (RFC 9824). But
	// NXDOMAIN for the AAAA record of a host that has an A record would make musl give up both.
	hasAddress := func(name string) bool {
		return len(ask(name, dns.TypeA).Answer) > 0 || len(ask(name, dns.TypeAAAA).Answer) > 0
	}

	for _, domain := range domains[:min(len(domains), maxSearchDomains)] {
		name := short + "." + domain + "."
		if _, isValid := dns.IsDomainName(name); !isValid || dns.IsSubDomain(Domain, name) {
			continue
		}

		answer := ask(name, q.Qtype)
		if answer.Rcode == dns.RcodeServerFailure {
			return nil // the pod would not wait for a second timeout
		}

		if answer.Rcode == dns.RcodeSuccess && (len(answer.Answer) > 0 || hasAddress(name)) {
			alias := &dns.CNAME{Hdr: newHeader(q.Name, dns.TypeCNAME), Target: name}
			return append([]dns.RR{alias}, answer.Answer...)
		}
	}

	return nil
}

// isOwnName reports whether a short name belongs to the cluster, or to a domain with its own servers. Other servers
// must not learn such a name, and a wildcard record in a search domain must not answer for it.
func (s *Server) isOwnName(short, namespace string) bool {
	_, hasOwnServers := s.findDomain(short)
	last := short[strings.LastIndexByte(short, '.')+1:]

	// The last label of db and db-2.db is a service. glibc gets here if that has no ready pod, or no such ordinal yet.
	isOfService := last == "svc" || s.zone.hasName(last+"."+namespace+".svc")

	return hasOwnServers || isOfService || dns.IsSubDomain(Domain, short+".")
}

// hasName reports whether a name below the cluster's domain exists, even without records.
func (z *zone) hasName(name string) bool {
	z.mu.RLock()
	defer z.mu.RUnlock()

	exists, _ := z.lookup(name, dns.Question{Name: name + "." + Domain}, netip.Addr{})

	return exists
}
