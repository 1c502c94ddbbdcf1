//go:build linux

package dns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/resolver"
)

func TestSettingsOfTheMachineAreReadAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "resolv.conf")
		changes := make(chan struct{}, 10)

		s := newServer(Config{MachineFile: path, UpstreamsChanged: func() { changes <- struct{}{} }})
		go s.followMachine(t.Context())

		time.Sleep(rereadInterval / 2)

		for _, step := range []struct {
			name, text  string
			reads       int
			wantLack    bool
			wantChanges int
		}{
			{"before DHCP", "# nothing yet", 2, true, 0},
			{"after DHCP", "nameserver 192.0.2.53", 2, false, 1},
			{"while it is written", "", 1, false, 1},
			{"written again", "nameserver 192.0.2.53", 2, false, 1},
			{"removed", "", 2, true, 2},
		} {
			if err := os.WriteFile(path, []byte(step.text), 0o644); err != nil {
				t.Fatal(err)
			}

			time.Sleep(time.Duration(step.reads) * rereadInterval)

			if got := s.LacksUpstreams(); got != step.wantLack || len(changes) != step.wantChanges {
				t.Errorf("%s: got no servers = %t after %d changes, want %t after %d",
					step.name, got, len(changes), step.wantLack, step.wantChanges)
			}

			synctest.Wait()
		}

		s.SetDomains(map[string][]string{".": {"192.0.2.1"}})

		if s.LacksUpstreams() {
			t.Error("the servers of the network settings do not count")
		}
	})
}

func TestPodsGetTheSearchDomainsOfTheMachine(t *testing.T) {
	hosts := []string{"db01.b.test.", "db01.prod.a.test.", "web.a.test.", "example.com.", "example.com.a.test."}
	hosts = append(hosts, "empty.b.test.")

	for _, c := range []struct{ name, want, wantAsked string }{
		{"db01", "db01.b.test", "db01.a.test. db01.b.test."},
		{"db01.prod", "db01.prod.a.test", "db01.prod. db01.prod.a.test."},
		{"typo", "", "typo.a.test. typo.b.test."},
		{"example.com", "", "example.com."},
		{"web", "", ""},
		{"web.shop", "", ""},
		{"web-2.web", "", ""},
		{"db.billing.svc", "", ""},
		{"typo.consul", "", ""},
		{"empty", "empty.b.test", "empty.a.test. empty.a.test. empty.a.test. empty.b.test."},
		{"web.shop.svc.cluster.local", "", ""},
	} {
		var asked []string
		var allowed string

		s := newServer(Config{Resolved: func(_ netip.Addr, host string, _ []netip.Addr, _ time.Duration) error {
			allowed = host
			return nil
		}})
		s.Reset([]*api.Service{service("shop", "web", "web", "10.96.0.10")}, nil, 1)
		s.SetDomains(map[string][]string{"consul": nil})
		s.setMachine(resolver.Config{
			Servers: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.53:53")},
			Search:  []string{"svc.cluster.local", "a.test", "b.test"},
		})

		s.machine.Load().upstreams.exchange = func(_ context.Context, _ string, _ netip.AddrPort, q *dns.Msg) *dns.Msg {
			name := q.Question[0].Name
			asked = append(asked, name)

			if name == "empty.a.test." { // as a signed zone at Cloudflare answers for a name that it lacks (RFC 9824)
				return new(dns.Msg).SetReply(q)
			}

			if !slices.Contains(hosts, name) {
				return new(dns.Msg).SetRcode(q, dns.RcodeNameError)
			}

			answer := new(dns.Msg).SetReply(q)
			answer.Answer = []dns.RR{newA(name, netip.MustParseAddr("192.0.2.1"))}

			return answer
		}

		query, _ := new(dns.Msg).SetQuestion(c.name+".shop"+searchSuffix, dns.TypeA).Pack()

		var reply dns.Msg
		if err := reply.Unpack(s.answerPacked(query, &net.UDPAddr{})); err != nil {
			t.Fatal(err)
		}

		isFound := reply.Rcode == dns.RcodeSuccess && strings.Contains(reply.String(), "192.0.2.1")
		if got := strings.Join(asked, " "); allowed != c.want || isFound != (c.want != "") || got != c.wantAsked {
			t.Errorf("%s: got the host %q after queries for %q, want %q after %q:\n%s",
				c.name, allowed, got, c.want, c.wantAsked, &reply)
		}
	}
}

func TestPodsGetTheNodesAddressForItsLoopbackNames(t *testing.T) {
	for name, c := range map[string]struct {
		host, address, want string
		isAuthoritative     bool
	}{
		"name of the machine": {"shop.example.", "127.0.1.1", "192.0.2.1", true},
		"the same for IPv6":   {"shop.example.", "::1", "", true},
		"other machine":       {"db.example.", "192.0.2.7", "192.0.2.7", true},
		"localhost":           {"app.Localhost.", "127.0.0.1", "127.0.0.1", true},
		"blocklist for mail":  {"2.0.0.127.list.example.", "127.0.0.2", "127.0.0.2", false},
	} {
		t.Run(name, func(t *testing.T) {
			ip := netip.MustParseAddr(c.address)

			record := dns.RR(&dns.AAAA{Hdr: newHeader(c.host, dns.TypeAAAA), AAAA: ip.AsSlice()})
			if ip.Is4() {
				record = newA(c.host, ip)
			}

			stub := serveUDP(t, func(w dns.ResponseWriter, q *dns.Msg) {
				reply := new(dns.Msg).SetReply(q)
				reply.Authoritative = c.isAuthoritative
				reply.Answer = []dns.RR{record}
				_ = w.WriteMsg(reply)
			})
			s := newServer(Config{
				Node:    netip.MustParseAddr("192.0.2.1"),
				Machine: resolver.Config{Servers: []netip.AddrPort{stub}},
			})

			query := new(dns.Msg).SetQuestion(c.host, record.Header().Rrtype)
			addresses, _ := listAddresses(s.selectUpstreams(c.host).exchange(t.Context(), "udp", stub, query))

			if got, want := fmt.Sprint(addresses), "["+c.want+"]"; got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
}
