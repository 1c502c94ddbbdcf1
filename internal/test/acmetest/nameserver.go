package acmetest

import (
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// The TSIG key with which a name server accepts updates. Its algorithm is hmac-sha256.
const (
	TSIGName   = "acme"
	TSIGSecret = "YSBUU0lHIGtleSB0aGF0IGlzIGZvciB0ZXN0cyBvbmx5IQ=="
)

// NameServer is an authoritative DNS server for all names, by TCP. It accepts dynamic updates (RFC 2136).
type NameServer struct {
	Address string // ip:port

	mu      sync.Mutex
	records []dns.RR
	primary *NameServer // see Follow
}

// StartNameServer runs a name server on loopback until the end of the test. records are lines of a zone file.
func StartNameServer(t testing.TB, records ...string) *NameServer {
	t.Helper()

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { listener.Close() })

	s := &NameServer{Address: listener.Addr().String()}
	for _, line := range records {
		rr, err := dns.NewRR(line)
		if err != nil {
			t.Fatal(err)
		}

		s.records = append(s.records, rr)
	}

	// The default MsgAcceptFunc would refuse updates.
	server := &dns.Server{
		Listener:      listener,
		Handler:       s,
		ReadTimeout:   time.Minute,
		TsigSecret:    map[string]string{dns.Fqdn(TSIGName): TSIGSecret},
		MsgAcceptFunc: func(dns.Header) dns.MsgAcceptAction { return dns.MsgAccept },
	}

	go func() { _ = server.ActivateAndServe() }() // ends with the listener

	return s
}

// Follow makes the server answer with the records of another one, like a secondary server that has caught up.
func (s *NameServer) Follow(primary *NameServer) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.primary = primary
}

func (s *NameServer) listRecords() []dns.RR {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.primary != nil {
		return s.primary.listRecords()
	}

	return slices.Clone(s.records)
}

// ListTXT returns all TXT records as "name value", sorted.
func (s *NameServer) ListTXT() (all []string) {
	for _, rr := range s.listRecords() {
		if txt, ok := rr.(*dns.TXT); ok {
			all = append(all, txt.Hdr.Name+" "+strings.Join(txt.Txt, ""))
		}
	}

	slices.Sort(all)

	return all
}

// ServeDNS answers a query or an update.
func (s *NameServer) ServeDNS(w dns.ResponseWriter, request *dns.Msg) {
	reply := new(dns.Msg).SetReply(request)
	reply.Authoritative = true

	switch {
	case request.Opcode == dns.OpcodeQuery:
		reply.Answer = s.answer(request.Question[0])
	case request.IsTsig() == nil:
		reply.Rcode = dns.RcodeRefused
	case w.TsigStatus() != nil:
		reply.Rcode = dns.RcodeNotAuth
	default:
		reply.Rcode = s.update(request.Question[0].Name, request.Ns)
		reply.SetTsig(dns.Fqdn(TSIGName), dns.HmacSHA256, 300, time.Now().Unix())
	}

	_ = w.WriteMsg(reply) // the client reports a missing answer
}

// answer returns the records of a name, or else those of the closest wildcard.
func (s *NameServer) answer(q dns.Question) (answer []dns.RR) {
	records := s.listRecords()
	owners := []string{q.Name}

	for _, start := range dns.Split(q.Name)[1:] {
		owners = append(owners, "*."+q.Name[start:])
	}

	i := slices.IndexFunc(owners, func(owner string) bool {
		return slices.ContainsFunc(records, func(rr dns.RR) bool { return rr.Header().Name == owner })
	})

	for _, rr := range records {
		h := rr.Header()

		isAsked := h.Rrtype == q.Qtype || h.Rrtype == dns.TypeCNAME
		if i >= 0 && h.Name == owners[i] && isAsked {
			rr = dns.Copy(rr)
			rr.Header().Name = q.Name
			answer = append(answer, rr)
		}
	}

	return answer
}

// update adds and removes single records of a zone, and returns the code of the reply.
func (s *NameServer) update(zone string, changes []dns.RR) int {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, change := range changes {
		h := change.Header()
		if !dns.IsSubDomain(zone, h.Name) {
			return dns.RcodeNotZone
		}

		// RFC 2136 marks a removal with the class NONE. IsDuplicate compares classes, so the real one is put back.
		isRemoval := h.Class == dns.ClassNONE
		h.Class = dns.ClassINET

		s.records = slices.DeleteFunc(s.records, func(rr dns.RR) bool { return dns.IsDuplicate(rr, change) })
		if !isRemoval {
			s.records = append(s.records, change)
		}
	}

	return dns.RcodeSuccess
}

// LookUpTXT asks the name server at ip:port for the TXT records of a name, and follows CNAMEs.
func LookUpTXT(server, name string) ([]dns.RR, error) {
	client := &dns.Client{Net: "tcp", Timeout: time.Minute}

	reply, _, err := client.Exchange(new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeTXT), server)
	if err != nil || len(reply.Answer) == 0 {
		return nil, err
	}

	if cname, ok := reply.Answer[0].(*dns.CNAME); ok {
		return LookUpTXT(server, cname.Target)
	}

	return reply.Answer, nil
}
