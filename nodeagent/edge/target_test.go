//go:build linux

package edge

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// startTLSPod serves HTTP/1 and HTTP/2 with a certificate. Responses have the server name in Got-Name.
func (f *fixture) startTLSPod(name string, certificate tls.Certificate) api.Endpoint {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Got-Name", r.TLS.ServerName)
		w.Header().Set("Got-Peer", r.RemoteAddr)
		echo(w, r)
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.EnableHTTP2 = true
	server.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}, NextProtos: []string{"h2", "http/1.1"}}
	server.StartTLS()
	f.t.Cleanup(server.Close)

	return newEndpoint(name, server.Listener.Addr())
}

func TestPodsWithTLS(t *testing.T) {
	f := start(t)
	inner := newAuthority()
	f.setService("web", f.startTLSPod("web", inner.issue("web")))
	f.setRoute("shop", `"service": "web", "defaults": {"protocol": "https"}, "paths": {
		"/verified": {"verify": {"ca": "trust/ca.crt"}},
		"/renamed": {"verify": {"ca": "trust/ca.crt", "name": "api"}},
		"/public": {"verify": {}}}`)
	f.expect(
		"POST / | Body: order -> 200 | Body: order | Got-Proto: HTTP/1.1 | Got-Host: shop.test | Got-User-Agent: "+
			"Go-http-client/1.1",
		"POST / | Content-Type: application/grpc | Body: call -> 200 | Body: call | Got-Proto: HTTP/2.0",
		"GET /verified -> 503 | Clusterd-Error: trust_missing",
	)
	f.openWebSocket()()

	f.trust("shop", inner)
	f.expect(
		"GET /verified -> 200 | Got-Name: web",
		"GET /renamed -> 502 | Clusterd-Error: certificate_invalid",
		"GET /public -> 502 | Clusterd-Error: certificate_invalid",
	)

	loggedIn := f.send("GET / | Authorization: Negotiate abc").Get("Got-Peer")
	if next := f.send("GET /").Get("Got-Peer"); next == loggedIn {
		t.Errorf("the next client got the connection %s, which has a login", next)
	}

	f.trust("shop", newAuthority())
	f.expect("GET /verified -> 502 | Clusterd-Error: certificate_invalid")
}

func TestPodWithAWrongCertificateLosesNoRequest(t *testing.T) {
	f := start(t)
	inner := newAuthority()
	f.setService("web", f.startTLSPod("good", inner.issue("web")), f.startTLSPod("bad", newAuthority().issue("web")))
	f.trust("shop", inner)
	f.setPaths(`"/": {"protocol": "https", "verify": {"ca": "trust/ca.crt"}}`)

	if got := f.count(10, "POST / | Body: order", "Body"); got["order"] != 10 {
		t.Errorf("got the bodies %v, want 10 times order", got)
	}
}

// startResolver answers names such as 127-0-0-1.test with that IPv4 address.
func startResolver(t *testing.T) netip.AddrPort {
	socket := must(net.ListenPacket("udp", "127.0.0.1:0"))
	server := &dns.Server{PacketConn: socket, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		name := query.Question[0].Name
		label, _, _ := strings.Cut(name, ".")
		kind := dns.TypeToString[query.Question[0].Qtype]

		reply := new(dns.Msg).SetReply(query)
		reply.RecursionAvailable = true

		if record, err := dns.NewRR(name + " " + kind + " " + strings.ReplaceAll(label, "-", ".")); err == nil {
			reply.Answer = append(reply.Answer, record)
		}

		_ = w.WriteMsg(reply)
	})}

	go func() { _ = server.ActivateAndServe() }()
	t.Cleanup(func() { socket.Close() })

	return netip.MustParseAddrPort(socket.LocalAddr().String())
}

func TestURLTargets(t *testing.T) {
	p := newProxy(Config{Resolver: startResolver(t)})
	p.checkOutside = func(netip.Addr) error { return nil }
	f := startProxy(t, p)

	old := newAuthority()
	plain := fmt.Sprint("127-0-0-1.test:", f.startPod("plain", echo).Ports["http"])
	encrypted := fmt.Sprint("127-0-0-1.test:", f.startTLSPod("tls", old.issue("127-0-0-1.test")).Ports["http"])
	edge := fmt.Sprint("127-0-0-1.test:", f.listeners.HTTP.Addr().(*net.TCPAddr).Port)

	f.trust("shop", old)
	f.setPaths(fmt.Sprintf(`"/": {"url": "http://%s"},
		"/tls": {"url": "https://%[2]s", "verify": {"ca": "trust/ca.crt"}, "rewrite": {"host": "shop.test", "prefix": "/v1"}},
		"/untrusted": {"url": "https://%[2]s"},
		"/unknown": {"url": "http://unknown.test"},
		"/loop": {"url": "http://%s", "rewrite": {"host": "shop.test"}}`, plain, encrypted, edge))
	f.expect(
		"POST /a%2Fb?c | Body: order -> 200 | Body: order | Got-Uri: /a%2Fb?c | Got-Host: "+plain+
			" | Got-X-Forwarded-Host: shop.test",
		"GET /tls/a -> 200 | Got-Uri: /v1/a | Got-Host: shop.test | Got-Name: 127-0-0-1.test",
		"GET /untrusted -> 502 | Clusterd-Error: certificate_invalid",
		"GET /unknown -> 502 | Clusterd-Error: url_unreachable",
		"GET /loop -> 508 | Clusterd-Error: loop",
	)
	f.openWebSocket()()
}

func TestURLNeverLeadsIntoTheCluster(t *testing.T) {
	f := startProxy(t, newProxy(Config{Resolver: startResolver(t)}))
	port := f.startPod("secret", echo).Ports["http"]

	// Only the test's own pod gets a request, because a broken guard would forward it.
	wantRefusal := func(addresses ...string) {
		t.Helper()

		const host = "127-0-0-1.test"

		f.setPaths(fmt.Sprintf(`"/": {"url": "http://%s:%d"}`, host, port))
		f.check(host, f.send("GET /"), "502 | Clusterd-Error: url_forbidden")

		for _, address := range addresses {
			if f.proxy.checkOutside(netip.MustParseAddr(address)) == nil {
				t.Errorf("%s is accepted, want a refusal", address)
			}
		}
	}

	wantRefusal("198.51.100.1") // while the addresses of the cluster are unknown

	f.state.Cluster = []netip.Prefix{netip.MustParsePrefix("10.64.0.0/12"), netip.MustParsePrefix("192.0.2.7/32")}
	f.state.Network.Addresses = []string{"203.0.113.10-203.0.113.20"}

	wantRefusal("0.0.0.0", "::1", "169.254.169.254", "100.100.100.200", "fd00:ec2::254",
		"10.64.3.4", "::ffff:a40:304", "64:ff9b::a40:304", "192.0.2.7", "203.0.113.15")

	if err := f.proxy.checkOutside(netip.MustParseAddr("198.51.100.1")); err != nil {
		t.Errorf("an address outside is refused: %v", err)
	}
}

func TestPodWithoutTLSIsNotCalledUnreachable(t *testing.T) {
	f := start(t)
	f.startService("web", func(http.ResponseWriter, *http.Request) {})
	f.setPaths(`"/": {"protocol": "https"}`)
	f.expect("GET / -> 502 | Clusterd-Error: pod_failed")
}
