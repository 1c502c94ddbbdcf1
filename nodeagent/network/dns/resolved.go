//go:build linux

package dns

import (
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// reportResolved passes the addresses of a reply to Config.Resolved. They belong to the name in the query, also if they
// are at the end of a chain of CNAME records. Access rules with DNS names allow these addresses.
func (s *Server) reportResolved(from net.Addr, q, reply *dns.Msg) error {
	addresses, ttl := listAddresses(reply)
	if len(addresses) == 0 || s.cfg.Resolved == nil {
		return nil
	}

	host := strings.ToLower(q.Question[0].Name)

	// Rules have the full name of a host that a pod has found by a search domain of the machine, or by a service. The
	// addresses that a service lists are never reported: a team could otherwise open any address with them.
	if alias, isAlias := reply.Answer[0].(*dns.CNAME); isAlias && dns.IsSubDomain(Domain, host) {
		host = alias.Target
	}

	host = strings.TrimSuffix(host, ".")

	// Rules name pods by their workloads, not by DNS.
	if strings.HasSuffix(host, "."+api.ClusterDomain) {
		return nil
	}

	return s.cfg.Resolved(limit.AddressOf(from), host, addresses, time.Duration(ttl)*time.Second)
}

// listAddresses returns the addresses in a reply, and their longest time to live in seconds.
func listAddresses(reply *dns.Msg) (addresses []netip.Addr, ttl uint32) {
	for _, record := range reply.Answer {
		var ip net.IP
		switch r := record.(type) {
		case *dns.A:
			ip = r.A
		case *dns.AAAA:
			ip = r.AAAA
		}

		if a, ok := netip.AddrFromSlice(ip); ok {
			addresses = append(addresses, a.Unmap())
			ttl = max(ttl, record.Header().Ttl)
		}
	}

	return addresses, ttl
}
