//go:build linux

package dns

import (
	"net/netip"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// SetDomains sets the upstream servers by domain, as in api.NetworkSpec.DNS. Each domain has
// its own limit of parallel queries, so that unreachable servers do not delay other domains.
func (s *Server) SetDomains(domains map[string][]string) {
	byDomain := map[string]upstreams{}
	for domain, addresses := range domains {
		var servers []netip.AddrPort
		for _, address := range addresses {
			if server, err := api.ParseDNSServer(address); err == nil {
				servers = append(servers, server)
			}
		}

		byDomain[dns.CanonicalName(domain)] = newUpstreams(servers, s.cfg.Address)
	}

	s.domains.Store(&byDomain)
}

// selectUpstreams returns the servers of the longest domain that contains name, or else those
// of the node. There is no fallback between them, so private names never reach other servers.
func (s *Server) selectUpstreams(name string) upstreams {
	byDomain := api.Deref(s.domains.Load())
	name = dns.CanonicalName(name)

	// Each label starts a domain, and the final dot is the root domain.
	starts := append(dns.Split(name), len(name)-1)
	for _, start := range starts {
		if servers, ok := byDomain[name[start:]]; ok {
			return servers
		}
	}

	return s.upstreams
}
