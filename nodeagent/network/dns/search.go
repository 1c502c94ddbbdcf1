//go:build linux

package dns

import (
	"strings"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/shortname"
)

// searchSuffix ends the second entry of the search list of pods, which is NAMESPACE.search.cluster.local. Kubernetes
// has svc.cluster.local there. With that entry, a server cannot tell the full name of a service from a public name to
// which a resolver has appended the entry, so a namespace named shop would capture example.shop.
const searchSuffix = ".search." + Domain

// expandShort returns the full name for a query below searchSuffix: web.shop and web.shop.svc stand for
// web.shop.svc.cluster.local. It returns "" if the short name may belong to somebody outside the cluster.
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

	switch {
	case hasOwnServers || shortname.IsForeign(last, ownNamespace):
		return ""
	case last == "svc" && len(labels) > 2:
		return short + "." + Domain
	}

	return short + ".svc." + Domain
}
