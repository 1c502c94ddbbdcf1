//go:build linux

package dns

import (
	"net"
	"testing"

	"github.com/miekg/dns"
)

func TestLongestDomainSelectsUpstream(t *testing.T) {
	s := newServer(Config{})
	fill(s)
	check := func(name, want string) {
		t.Helper()

		query := func() *dns.Msg { return s.answer(new(dns.Msg).SetQuestion(name, dns.TypeA), &net.UDPAddr{}) }

		got := text(query())
		if got == "SERVFAIL" && got != want {
			got = text(retryServerFailure(t, query))
		}

		if got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	s.SetDomains(map[string][]string{
		".":                {upstreamServer(t, "198.51.100.1").String()},
		"corp.example":     {upstreamServer(t, "198.51.100.2").String()},
		"lab.corp.example": {upstreamServer(t, "198.51.100.3").String()},
		"down.example":     {"127.0.0.1:1"},
	})
	check("notcorp.example.", "NOERROR ; 198.51.100.1")
	check("corp.example.", "NOERROR ; 198.51.100.2")
	check("Git.CORP.example.", "NOERROR ; 198.51.100.2")
	check("a.b.lab.corp.example.", "NOERROR ; 198.51.100.3")
	check("private.down.example.", "SERVFAIL")
	check("web.shop.svc.cluster.local.", "NOERROR ; 10.96.0.10")

	s.SetDomains(map[string][]string{"corp.example": {upstreamServer(t, "198.51.100.4").String()}})
	check("corp.example.", "NOERROR ; 198.51.100.4") // not the cached answer

	s.SetDomains(nil)
	check("corp.example.", "REFUSED") // this node has no servers of its own
}
