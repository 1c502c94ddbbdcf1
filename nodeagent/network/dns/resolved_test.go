//go:build linux

package dns

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestAnswerNeedsSuccessOfResolved(t *testing.T) {
	s, err := Listen(Config{
		Address:   netip.MustParseAddrPort(testkit.FreeAddress(t)),
		Upstreams: []netip.AddrPort{upstreamServer(t, "198.18.0.1")},
		Resolved:  func(netip.Addr, string, []netip.Addr, time.Duration) error { return errors.New("no firewall") },
	})
	if err != nil {
		t.Fatal(err)
	}

	fill(s)
	run(t, s)

	for name, want := range map[string]string{
		"example.com.":                "SERVFAIL",
		"web.shop.svc.cluster.local.": "NOERROR ; 10.96.0.10",
	} {
		for _, network := range []string{"udp", "tcp"} {
			if got := text(exchange(t, s, network, name, dns.TypeA)); got != want {
				t.Errorf("%s over %s: got %s, want %s", name, network, got, want)
			}
		}
	}
}
