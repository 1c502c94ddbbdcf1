//go:build linux

package dns

import (
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestPodIsReportedWhileClientsMayHaveCachedIt(t *testing.T) {
	web := service("shop", "web", "db", "10.96.0.10")
	web.Effective.IPv6 = new(true)

	peers := service("shop", "peers", "db", "")
	peers.Effective.Ports = nil

	services := []*api.Service{web, peers}
	listSlices := func(isDraining bool) []*api.Endpoints {
		all := []*api.Endpoints{slice("shop", "web", 0), slice("shop", "peers", 0), slice("shop", "db", 0)}
		all[2].Spec = api.EndpointsSpec{App: "db"}

		for _, s := range all {
			s.Spec.Addresses = []api.Endpoint{
				{UID: "stops", IP: "10.244.1.2", Host: "db-0", Draining: isDraining},
				{UID: "stays", IP: "10.244.1.3", Host: "db-1"},
			}
		}

		return all
	}
	send := func(s *Server, event api.WatchEvent[*api.Endpoints]) {
		for _, event.Object = range listSlices(true) {
			s.Endpoints(event)
		}
	}
	drain := func(s *Server) { send(s, api.WatchEvent[*api.Endpoints]{Type: api.EventPut}) }
	remove := func(s *Server) { send(s, api.WatchEvent[*api.Endpoints]{Type: api.EventDelete}) }
	reset := func(s *Server) { s.Reset(services, listSlices(true), 2) }

	const age = 300 * time.Millisecond

	for name, test := range map[string]struct {
		question string
		typ      uint16
		age      time.Duration // of the answer at the change
		change   func(*Server)
		want     string
	}{
		"service without ports": {"peers.shop.svc.", dns.TypeA, age, drain, "stops"},
		"tasks":                 {"tasks.web.shop.svc.", dns.TypeA, age, drain, "stops"},
		"IPv6":                  {"tasks.web.shop.svc.", dns.TypeAAAA, age, drain, "stops"},
		"app":                   {"db.shop.app.", dns.TypeA, age, drain, "stops"},
		"ordinal":               {"db-0.db.shop.app.", dns.TypeA, age, drain, ""},
		"deleted slices":        {"db.shop.app.", dns.TypeA, age, remove, "stays stops"},
		"new list":              {"db.shop.app.", dns.TypeA, age, reset, "stops"},
		"virtual IP":            {"web.shop.svc.", dns.TypeA, age, drain, ""},
		"expired answer":        {"peers.shop.svc.", dns.TypeA, clientCacheTime, drain, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var reported atomic.Value
				reported.Store("")

				s := newServer(Config{ReportCached: func(uids []string) { reported.Store(strings.Join(uids, " ")) }})
				s.SetIPv6(netip.MustParsePrefix("fd00::/96"), netip.MustParsePrefix("10.244.0.0/16"))
				s.Reset(services, listSlices(false), 1)

				expect := func(when, want string) {
					if got := reported.Load(); got != want {
						t.Errorf("%s: got the pods %q, want %q", when, got, want)
					}
				}

				question := dns.Question{Name: test.question + Domain, Qtype: test.typ}
				s.zone.answer(question, netip.Addr{}, new(dns.Msg))
				time.Sleep(test.age)

				test.change(s)
				expect("at once", test.want)

				time.Sleep(clientCacheTime - test.age - time.Millisecond)
				s.zone.answer(question, netip.Addr{}, new(dns.Msg)) // the name of an ordinal still resolves
				expect("before the answer expires", test.want)

				time.Sleep(time.Millisecond)
				synctest.Wait()
				expect("afterwards", "")
			})
		})
	}
}
