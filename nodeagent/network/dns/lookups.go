//go:build linux

package dns

import (
	"net/netip"
	"strings"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/reach"
)

// maxNameLength is that of a name without escapes. Longer ones are no host names.
const maxNameLength = 253

// reportLookup passes what a reply means for a pod to Config.LookedUp.
func (s *Server) reportLookup(from netip.Addr, query, reply *dns.Msg) {
	if s.cfg.LookedUp == nil || len(query.Question) != 1 {
		return
	}

	s.zone.mu.RLock()
	pod, isPod := s.zone.localPods[from]
	s.zone.mu.RUnlock()

	if !isPod {
		return
	}

	for _, lookup := range interpretReply(pod.Workload.Namespace, query.Question[0], reply) {
		s.cfg.LookedUp(from, lookup)
	}
}

// interpretReply returns what a reply says about the name that a program has asked for. For db, its resolver tries
// db.NAMESPACE.svc.cluster.local, db.NAMESPACE.search.cluster.local and db, until one exists. The first of these may
// also be the name itself, so its miss counts until the second query shows that the search goes on.
func interpretReply(namespace string, q dns.Question, reply *dns.Msg) (lookups []reach.Lookup) {
	name := strings.TrimSuffix(strings.ToLower(q.Name), ".")
	isForAddress := q.Qtype == dns.TypeA || q.Qtype == dns.TypeAAAA

	if !isForAddress || name == "" || len(name) > maxNameLength {
		return nil
	}

	firstDomain := "." + namespace + ".svc." + api.ClusterDomain

	short, isSecondStep := strings.CutSuffix(name, "."+namespace+".search."+api.ClusterDomain)
	if isSecondStep {
		lookups = append(lookups, reach.Lookup{Name: short + firstDomain})
	} else {
		short = strings.TrimSuffix(name, firstDomain)
	}

	if addresses, _ := listAddresses(reply); len(addresses) > 0 {
		return append(lookups, reach.Lookup{Name: name}, reach.Lookup{Name: short, Addresses: addresses})
	}

	// Most names have no IPv6 address, and some servers answer such a query with an error.
	if isSecondStep || q.Qtype != dns.TypeA {
		return lookups
	}

	// A name outside the cluster may have only an IPv6 address. One inside has none while no pod behind it is ready.
	isEmpty := reply.Rcode == dns.RcodeSuccess
	if isEmpty && !strings.HasSuffix(name, "."+api.ClusterDomain) {
		return nil
	}

	// A name without a dot can only be a service. Servers outside the cluster answer it with all kinds of errors.
	if isEmpty || reply.Rcode == dns.RcodeNameError || !strings.Contains(name, ".") {
		return []reach.Lookup{{Name: name, Failure: api.ConnectionUnknown}}
	}

	return []reach.Lookup{{Name: name, Failure: api.ConnectionUnanswered}}
}
