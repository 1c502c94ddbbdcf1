package api

import (
	"fmt"
	"net/netip"
)

// maxDNSServers is the maximum number of servers of one domain, as in resolv.conf.
const maxDNSServers = 3

// ParseDNSServer parses an IP address with an optional port, which defaults to 53.
func ParseDNSServer(s string) (netip.AddrPort, error) {
	server, err := netip.ParseAddrPort(s)
	if err != nil {
		var ip netip.Addr
		ip, err = netip.ParseAddr(s)
		server = netip.AddrPortFrom(ip, 53)
	}

	if err != nil || server.Port() == 0 || server.Addr().IsUnspecified() || server.Addr().IsMulticast() {
		return netip.AddrPort{}, fmt.Errorf(
			"%q is not the address of a DNS server: "+
				"use an IP address with an optional port, such as 10.0.0.2 or 10.0.0.2:8600",
			s,
		)
	}

	return server, nil
}

// checkDNS validates DNS servers by domain.
func checkDNS(domains map[string][]string) error {
	var errs Errors
	for _, domain := range sortedKeys(domains) {
		at := keyPath(domain)
		servers := domains[domain]
		switch {
		// The root domain is valid: it replaces the servers in /etc/resolv.conf of the nodes.
		case domain == ".":
		case !isHostName(domain):
			errs.Add(at, checkDNSDomain(domain))
		case MatchesHost("*."+ClusterDomain, "."+domain):
			errs.Addf(at, "the cluster itself resolves %s: use another domain", ClusterDomain)
		}

		if len(servers) == 0 || len(servers) > maxDNSServers {
			errs.Addf(at, "must have between 1 and %d servers, got %d", maxDNSServers, len(servers))
		}

		for i, server := range servers {
			_, err := ParseDNSServer(server)
			errs.Add(index(at, i), err)
		}
	}

	return errs.Err()
}
