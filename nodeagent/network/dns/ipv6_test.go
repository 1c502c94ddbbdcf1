//go:build linux

package dns

import (
	"net/netip"
	"testing"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestOnlyServicesWithIPv6HaveAAAARecords(t *testing.T) {
	s := start(t)
	dual := service("shop", "dual", "dual", "10.96.0.10")
	dual.Effective.IPv6 = new(true)
	s.Reset([]*api.Service{dual, service("shop", "old", "old", "10.96.0.11")},
		[]*api.Endpoints{slice("shop", "dual", 0, "10.244.1.2", "10.89.0.5"), slice("shop", "old", 0, "10.244.1.3")}, 1)
	s.SetIPv6(netip.MustParsePrefix("fd00:c1::/96"), netip.MustParsePrefix("10.244.0.0/16"))

	for name, want := range map[string]string{
		"dual.shop.svc":       "NOERROR ; fd00:c1::a60:a",
		"tasks.dual.shop.svc": "NOERROR ; fd00:c1::af4:102",
		"dual.shop.app":       "NOERROR ; fd00:c1::af4:102",
		"old.shop.svc":        "NOERROR",
		"old.shop.app":        "NOERROR",
	} {
		t.Run(name, func(t *testing.T) {
			if got := text(exchange(t, s, "udp", name+"."+Domain, dns.TypeAAAA)); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}

	for address, isOurs := range map[string]bool{"fd00:c1::a60:a": true, "fd00:c2::a60:a": false} {
		name, _ := dns.ReverseAddr(address)
		if got := text(exchange(t, s, "udp", name, dns.TypePTR)); (got == "NOERROR ; dual.shop.svc."+Domain) != isOurs {
			t.Errorf("name of %s: got %q, want the name of the service: %v", address, got, isOurs)
		}
	}
}
