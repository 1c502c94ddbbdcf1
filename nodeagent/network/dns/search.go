//go:build linux

package dns

import (
	"slices"
	"strings"

	"github.com/miekg/dns"
	"golang.org/x/net/publicsuffix"
)

// searchSuffix ends the second entry of the search list of pods, which is NAMESPACE.search.cluster.local. Kubernetes
// has svc.cluster.local there. With that entry, a server cannot tell the full name of a service from a public name to
// which a resolver has appended the entry, so a namespace named shop would capture example.shop.
const searchSuffix = ".search." + Domain

// privateDomains are top-level domains that are reserved, or common in private networks.
var privateDomains = []string{
	"alt", "corp", "example", "home", "internal", "intranet", "invalid", "lan", "local", "localdomain", "localhost",
	"private", "test",
}

// expandShort returns the full name for a query below searchSuffix: web.shop and web.shop.svc stand for
// web.shop.svc.cluster.local. It returns "" if the short name may belong to somebody outside the cluster.
// Only the pods of a namespace itself can always omit svc.
func (s *Server) expandShort(name string) string {
	labels := dns.SplitDomainName(strings.TrimSuffix(name, searchSuffix))

	// The shortest form has a service, its namespace, and the namespace of the client.
	if len(labels) < 3 {
		return ""
	}

	ownNamespace := labels[len(labels)-1]
	labels = labels[:len(labels)-1]
	short := strings.Join(labels, ".")
	last := labels[len(labels)-1]

	_, hasOwnServers := s.findDomain(short)
	isForeign := last != ownNamespace && isTopLevelDomain(last)

	switch {
	case hasOwnServers || isForeign:
		return ""
	case last == "svc" && len(labels) > 2:
		return short + "." + Domain
	}

	return short + ".svc." + Domain
}

// isTopLevelDomain reports whether names outside the cluster may end in a label.
func isTopLevelDomain(label string) bool {
	_, isPublic := publicsuffix.PublicSuffix(label)
	_, hasPublicChild := publicsuffix.PublicSuffix("co." + label) // the list has some countries only so, such as za

	return isPublic || hasPublicChild || slices.Contains(privateDomains, label)
}
