//go:build linux

package dns

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// plainQuery is a query whose answer other clients can reuse. The upstream query is built from it alone, so
// nothing else that a client sends can influence the answer.
type plainQuery struct {
	name    string // in lower case
	network string // some servers omit records over UDP without setting the TC bit
	qtype   uint16
	udpSize uint16 // 0 without EDNS

	rd, ad, cd, do bool // the bits of these names
}

// parsePlainQuery returns false for a query whose answer may be meant for one client, such as one with a client
// subnet or a signature. It drops cookies and padding, which concern only one hop.
func parsePlainQuery(query *dns.Msg, network string) (plainQuery, bool) {
	plain := plainQuery{
		name:    strings.ToLower(query.Question[0].Name),
		network: network,
		qtype:   query.Question[0].Qtype,
		rd:      query.RecursionDesired,
		ad:      query.AuthenticatedData,
		cd:      query.CheckingDisabled,
	}
	records := len(query.Answer) + len(query.Ns) + len(query.Extra)

	opt := query.IsEdns0()
	if opt == nil {
		return plain, records == 0
	}

	plain.udpSize = max(opt.UDPSize(), dns.MinMsgSize) // smaller sizes mean 512 (RFC 6891), and 0 would lose EDNS
	plain.do = opt.Do()

	hasOtherOptions := slices.ContainsFunc(opt.Option, func(o dns.EDNS0) bool {
		return o.Option() != dns.EDNS0COOKIE && o.Option() != dns.EDNS0PADDING
	})

	// The one record is the OPT record of EDNS itself. buildMessage could not reproduce any other, nor another version.
	return plain, records == 1 && opt.Version() == 0 && !hasOtherOptions
}

// buildMessage returns the upstream query. Its ID is random: a client that knew it could forge the answer.
func (q plainQuery) buildMessage() *dns.Msg {
	query := new(dns.Msg).SetQuestion(q.name, q.qtype)
	query.RecursionDesired = q.rd
	query.AuthenticatedData = q.ad
	query.CheckingDisabled = q.cd

	if q.udpSize > 0 {
		query.SetEdns0(q.udpSize, q.do)
	}

	return query
}

// computeLifetime returns how long an answer may be cached, or 0.
func computeLifetime(q plainQuery, answer *dns.Msg) time.Duration {
	isFailure := answer.Rcode != dns.RcodeSuccess && answer.Rcode != dns.RcodeNameError
	if isFailure || answer.Truncated || !answer.Response || len(answer.Question) != 1 {
		return 0
	}

	// A faulty server's answer to another question must not be served to all clients that ask this one.
	question := answer.Question[0]
	if !strings.EqualFold(question.Name, q.name) || question.Qtype != q.qtype || question.Qclass != dns.ClassINET {
		return 0
	}

	// A negative answer needs an SOA record (RFC 2308, section 5), also at the end of a chain of CNAME records.
	isNegative := answer.Rcode == dns.RcodeNameError || !hasType(answer.Answer, q.qtype)
	if isNegative && !hasType(answer.Ns, dns.TypeSOA) {
		return 0
	}

	lifetime := maxCacheTime
	visitTTLs(answer, func(_ *dns.RR_Header, ttl uint32) { lifetime = min(lifetime, time.Duration(ttl)*time.Second) })

	return lifetime
}

func hasType(records []dns.RR, rrtype uint16) bool {
	return slices.ContainsFunc(records, func(record dns.RR) bool { return record.Header().Rrtype == rrtype })
}

// visitTTLs calls visit with the header and the effective TTL of each record that has one.
func visitTTLs(answer *dns.Msg, visit func(header *dns.RR_Header, ttl uint32)) {
	for i, record := range slices.Concat(answer.Answer, answer.Ns, answer.Extra) {
		header := record.Header()
		if header.Rrtype == dns.TypeOPT { // it has flags in that field
			continue
		}

		ttl := header.Ttl
		if ttl > math.MaxInt32 { // a TTL with the highest bit set counts as 0 (RFC 2181, section 8)
			ttl = 0
		}

		// An SOA record outside the answer section limits how long a negative answer lasts (RFC 2308, section 3).
		if soa, ok := record.(*dns.SOA); ok && i >= len(answer.Answer) { // RFC 2308, section 3
			ttl = min(ttl, soa.Minttl)
		}

		visit(header, ttl)
	}
}

// adaptAnswer changes the copy of a shared answer for one client. name is spelled as in the client's query.
func adaptAnswer(answer *dns.Msg, name string, age time.Duration) {
	for i, question := range answer.Question {
		if strings.EqualFold(question.Name, name) {
			answer.Question[i].Name = name
		}
	}

	elapsed := uint32(math.Ceil(age.Seconds()))

	visitTTLs(answer, func(header *dns.RR_Header, ttl uint32) {
		header.Ttl = ttl - min(ttl, elapsed)

		if strings.EqualFold(header.Name, name) {
			header.Name = name
		}
	})

	shuffleRecordSets(answer.Answer)
}

// shuffleRecordSets spreads clients that use the first record. The sets keep their order, because glibc needs
// a CNAME record before its target.
func shuffleRecordSets(records []dns.RR) {
	for len(records) > 0 {
		first := records[0].Header()

		n := 1
		for n < len(records) && records[n].Header().Rrtype == first.Rrtype && records[n].Header().Name == first.Name {
			n++
		}

		rand.Shuffle(n, func(i, j int) { records[i], records[j] = records[j], records[i] })
		records = records[n:]
	}
}
