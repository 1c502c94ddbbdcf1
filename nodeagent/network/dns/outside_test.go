//go:build linux

package dns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/resolver"
)

// Access rules must learn only what upstream servers say about a name, and under that name.
func TestServiceForOutsideHost(t *testing.T) {
	var reported string

	s := newServer(Config{
		Machine: resolver.Config{Servers: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.53:53")}},
		Resolved: func(_ netip.Addr, host string, addresses []netip.Addr, _ time.Duration) error {
			reported = fmt.Sprint(host, addresses)
			return nil
		},
	})

	s.machine.Load().upstreams.exchange = func(_ context.Context, _ string, _ netip.AddrPort, q *dns.Msg) *dns.Msg {
		answer := new(dns.Msg).SetReply(q)

		switch name := q.Question[0].Name; {
		case name == "silent.test.":
			return nil
		case name == "loop.test.":
			answer.Answer = []dns.RR{&dns.CNAME{Hdr: newHeader(name, dns.TypeCNAME), Target: "loop.shop.svc." + Domain}}
		case name != "db.test.":
			answer.Rcode = dns.RcodeNameError
		case q.Question[0].Qtype == dns.TypeA:
			answer.Answer = []dns.RR{newA(name, netip.MustParseAddr("192.0.2.1"))}
		}

		return answer
	}

	var services []*api.Service
	for name, hosts := range map[string][]string{
		"db": {"DB.test."}, "gone": {"gone.test"}, "silent": {"silent.test"}, "loop": {"loop.test"},
		"listed": {"192.0.2.5", "192.0.2.6", "2001:db8::5"},
	} {
		meta := api.Meta{Namespace: "shop", Name: name}
		services = append(services, &api.Service{Meta: meta, Effective: api.ServiceSpec{ResolvesTo: hosts}})
	}

	s.Reset(services, nil, 1)

	for _, c := range []struct {
		name           string
		typ            uint16
		want, reported string
	}{
		{"db.shop.svc", dns.TypeA, "NOERROR ; 192.0.2.1 ; db.test.", "db.test[192.0.2.1]"},
		{"db.shop.svc.bank.search", dns.TypeA, "NOERROR ; 192.0.2.1 ; db.test.", "db.test[192.0.2.1]"},
		{"db.shop.svc", dns.TypeAAAA, "NOERROR ; db.test.", ""}, // after NXDOMAIN, musl would drop the A record, too
		{"db.shop.svc", dns.TypeCNAME, "NOERROR ; db.test.", ""},
		{"example.db.shop.svc", dns.TypeA, "NXDOMAIN", ""},
		{"gone.shop.svc", dns.TypeA, "NXDOMAIN ; gone.test.", ""},
		{"silent.shop.svc", dns.TypeA, "SERVFAIL ; silent.test.", ""},
		{"loop.shop.svc", dns.TypeA, "NOERROR ; loop.shop.svc.cluster.local. ; loop.test.", ""},
		{"listed.shop.svc", dns.TypeA, "NOERROR ; 192.0.2.5 ; 192.0.2.6", ""},
		{"listed.shop.svc", dns.TypeAAAA, "NOERROR ; 2001:db8::5", ""},
	} {
		reported = ""

		query, err := new(dns.Msg).SetQuestion(c.name+"."+Domain, c.typ).Pack()
		if err != nil {
			t.Fatal(err)
		}

		reply := new(dns.Msg)
		if err := reply.Unpack(s.answerPacked(query, &net.UDPAddr{IP: net.ParseIP("10.244.1.2")})); err != nil {
			t.Fatal(err)
		}

		if got := text(reply); got != c.want || reported != c.reported {
			t.Errorf("%s %s: got %s and the report %q, want %s and %q",
				dns.TypeToString[c.typ], c.name, got, reported, c.want, c.reported)
		}
	}
}
