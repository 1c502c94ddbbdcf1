//go:build linux

package dns

import (
	"math/rand/v2"
	"net"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// listOutsideRecords returns the records of a service with resolves_to: a CNAME record, or addresses in random order.
func listOutsideRecords(name string, spec api.ServiceSpec) (records []dns.RR) {
	if host := spec.OutsideHost(); host != "" {
		return []dns.RR{&dns.CNAME{Hdr: newHeader(name, dns.TypeCNAME), Target: dns.Fqdn(host)}}
	}

	for _, ip := range spec.OutsideAddresses() {
		if ip.Is4() {
			records = append(records, newA(name, ip))
		} else {
			records = append(records, &dns.AAAA{Hdr: newHeader(name, dns.TypeAAAA), AAAA: ip.AsSlice()})
		}
	}

	rand.Shuffle(len(records), func(i, j int) { records[i], records[j] = records[j], records[i] })

	return records
}

// followAlias adds the records of the target to a reply that is a CNAME record of the zone. The resolvers of glibc,
// musl and Go expect the whole chain in one reply.
func (s *Server) followAlias(from net.Addr, query, reply *dns.Msg) {
	qtype := query.Question[0].Qtype
	if len(reply.Answer) == 0 || qtype == dns.TypeCNAME || qtype == dns.TypeANY {
		return
	}

	alias, isAlias := reply.Answer[0].(*dns.CNAME)
	if !isAlias {
		return
	}

	answer := s.forwardAs(from, query, alias.Target, qtype)

	reply.Rcode = answer.Rcode // that of the last name in a chain (RFC 6604, section 3)
	reply.Truncated = answer.Truncated
	reply.Answer = append(reply.Answer, answer.Answer...)
	reply.Ns = answer.Ns
}

// forwardAs returns the upstream answer to a query with another name and type.
func (s *Server) forwardAs(from net.Addr, query *dns.Msg, name string, qtype uint16) *dns.Msg {
	renamed := query.Copy()
	renamed.Question[0].Name = name
	renamed.Question[0].Qtype = qtype

	return s.selectUpstreams(name).forward(s.identify(from), renamed, new(dns.Msg), from.Network(), dns.MaxMsgSize)
}
