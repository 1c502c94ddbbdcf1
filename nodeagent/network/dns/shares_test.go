//go:build linux

package dns

import (
	"context"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestBusyNamespaceLeavesForwardingToOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(Config{
			Upstreams: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:53")},
			FindWorkload: func(a netip.Addr) api.Ref {
				return api.Apps.Ref([]string{"busy", "quiet"}[a.As4()[2]], "web")
			},
		})
		s.upstreams.exchange = func(ctx context.Context, _ string, _ netip.AddrPort, query *dns.Msg) *dns.Msg {
			if query.Question[0].Name == "slow.example." {
				<-ctx.Done()
				return nil
			}

			return new(dns.Msg).SetReply(query)
		}

		ask := func(namespace, pod byte, name string) int {
			from := &net.UDPAddr{IP: net.IPv4(10, 244, namespace, pod)}
			return s.answer(new(dns.Msg).SetQuestion(name, dns.TypeA), from).Rcode
		}
		flood := func(pods byte) {
			for i := range maxForwarded {
				go ask(0, byte(i)%pods, "slow.example.")
			}

			synctest.Wait()
		}
		check := func(what string, namespace, pod byte, want int) {
			t.Helper()

			if got := ask(namespace, pod, "fast.example."); got != want {
				t.Errorf("%s: got %s, want %s", what, dns.RcodeToString[got], dns.RcodeToString[want])
			}
		}

		flood(1)
		check("the busy pod", 0, 0, dns.RcodeServerFailure)
		check("another pod of its namespace", 0, 1, dns.RcodeSuccess)

		flood(100)
		check("another pod of a busy namespace", 0, 200, dns.RcodeServerFailure)
		check("another namespace", 1, 0, dns.RcodeSuccess)

		time.Sleep(2 * forwardTimeout)
		check("the pod after its queries have ended", 0, 0, dns.RcodeSuccess)
	})
}

func TestPodGetsOnlyItsShareOfTCPConnections(t *testing.T) {
	tcp, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()

	listener := sharedListener{
		Listener: tcp,
		slots:    newSlots(3, "test", hclog.NewNullLogger()),
		identify: newServer(Config{}).identify,
	}
	dial := func(host byte) net.Conn {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, host)}}

		conn, err := dialer.Dial("tcp4", tcp.Addr().String())
		if err != nil {
			t.Fatal(err)
		}

		t.Cleanup(func() { conn.Close() })

		return conn
	}
	accept := func(want net.Conn) net.Conn {
		t.Helper()

		conn, err := listener.Accept()
		if err != nil || conn.RemoteAddr().String() != want.LocalAddr().String() {
			t.Fatalf("got another connection (%v), want that from %s", err, want.LocalAddr())
		}

		t.Cleanup(func() { conn.Close() })

		return conn
	}

	first := accept(dial(1))
	excess := dial(1)
	other := accept(dial(2))

	excess.SetDeadline(time.Now().Add(testkit.Timeout))

	if _, err := io.ReadAll(excess); err != nil {
		t.Errorf("reading the connection above the share: got %v, want its end", err)
	}

	first.Close()
	other.Close()
	accept(dial(1))
}
