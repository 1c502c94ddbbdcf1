//go:build linux

package dns

import (
	"maps"
	"net/netip"
	"testing"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestOnlyTheEndOfASearchIsAFailure(t *testing.T) {
	const (
		first, second = ".shop.svc.cluster.local", ".shop.search.cluster.local"
		found, empty  = -1, dns.RcodeSuccess
		missing       = dns.RcodeNameError
		broken        = dns.RcodeServerFailure
	)

	type failures = map[string]api.ConnectionFailure

	for name, c := range map[string]struct {
		host    string
		qtype   uint16
		results []int // for each search domain, and for the name itself
		want    failures
	}{
		"own service":     {"db", dns.TypeA, []int{found}, nil},
		"other namespace": {"db.billing", dns.TypeA, []int{missing, found}, nil},
		"outside":         {"example.com", dns.TypeA, []int{missing, missing, found}, nil},
		"full name":       {"db" + first, dns.TypeA, []int{missing, missing, found}, nil},
		"slow upstream":   {"example.com", dns.TypeA, []int{missing, missing}, nil},
		"only IPv6":       {"example.com", dns.TypeA, []int{missing, missing, empty}, nil},
		"no IPv6":         {"example.com", dns.TypeAAAA, []int{missing, missing, missing}, nil},
		"SRV":             {"_pg._tcp.db", dns.TypeSRV, []int{missing, missing, missing}, nil},

		"typo":          {"bd", dns.TypeA, []int{missing, missing, broken}, failures{"bd": "unknown"}},
		"typo outside":  {"a.test", dns.TypeA, []int{missing, missing, missing}, failures{"a.test": "unknown"}},
		"no ready pod":  {"db", dns.TypeA, []int{empty}, failures{"db" + first: "unknown"}},
		"no search":     {"bd", dns.TypeA, []int{missing}, failures{"bd" + first: "unknown"}},
		"dead upstream": {"a.test", dns.TypeA, []int{missing, missing, broken}, failures{"a.test": "unanswered"}},
	} {
		t.Run(name, func(t *testing.T) {
			got := failures{}

			for i, result := range c.results {
				q := dns.Question{Name: c.host + []string{first, second, ""}[i] + ".", Qtype: c.qtype}

				reply := &dns.Msg{MsgHdr: dns.MsgHdr{Rcode: max(result, 0)}}
				if result == found {
					reply.Answer = []dns.RR{newA(q.Name, netip.MustParseAddr("192.0.2.1"))}
				}

				for _, l := range interpretReply("shop", q, reply) {
					got[l.Name] = l.Failure
				}
			}

			maps.DeleteFunc(got, func(_ string, f api.ConnectionFailure) bool { return f == "" })

			if !maps.Equal(got, c.want) {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}
