package probe

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

func TestDialer(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("/ok", func(w http.ResponseWriter, r *http.Request) {})
	mux.HandleFunc("/moved", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "/broken", http.StatusFound)
	})
	mux.HandleFunc("/broken", func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	mux.HandleFunc("/slow", func(w http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	srv := httptest.NewServer(mux)
	defer srv.Close()

	host, port, err := net.SplitHostPort(srv.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}

	n, _ := strconv.Atoi(port)

	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	closed.Close()

	none := closed.Addr().(*net.TCPAddr).Port
	for _, c := range []struct {
		path string
		port int
		want string // part of the error; empty: healthy
	}{
		{"/ok", n, ""},
		{"/moved", n, ""},
		{"", n, ""},
		{"/broken", n, "/broken: answered 502 Bad Gateway"},
		{"/slow", n, "no answer within 200ms"},
		{"/ok", none, "connection refused"},
		{"", none, "connect to 127.0.0.1"},
	} {
		err := Dialer{}.Probe(t.Context(), Target{
			IP:      host,
			Port:    c.port,
			HTTP:    c.path,
			Timeout: 200 * time.Millisecond,
		})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q on %d: %v, want %q", c.path, c.port, err, c.want)
		}
	}
}

// A server that speaks the gRPC health protocol is asked by it.
func TestDialerGRPC(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	says := health.NewServer()
	says.SetServingStatus("shop.Orders", healthpb.HealthCheckResponse_NOT_SERVING)
	srv := grpc.NewServer()
	healthpb.RegisterHealthServer(srv, says)
	go srv.Serve(l)
	defer srv.Stop()
	plain := grpc.NewServer()

	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	go plain.Serve(mute)
	defer plain.Stop()

	at := l.Addr().(*net.TCPAddr).Port
	for _, c := range []struct {
		port    int
		service string
		want    string // the error; empty: healthy
	}{
		{at, "", ""},
		{at, "shop.Orders", fmt.Sprintf("gRPC health of shop.Orders at 127.0.0.1:%d: answered NOT_SERVING", at)},
		{at, "shop.Nope", `the server has no service "shop.Nope"`},
		{mute.Addr().(*net.TCPAddr).Port, "", "the server does not implement the gRPC health protocol"},
		{1, "", "connection refused"},
	} {
		err := Dialer{}.Probe(t.Context(), Target{
			IP:      "127.0.0.1",
			Port:    c.port,
			GRPC:    &c.service,
			Timeout: 2 * time.Second,
		})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q on %d: %v, want %q", c.service, c.port, err, c.want)
		}
	}
}

// A refused connection says where the program listens instead.
func TestRefusedConnectionNamesListeners(t *testing.T) {
	local, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer local.Close()

	at := local.Addr().(*net.TCPAddr)
	if all := listListeners(os.Getpid()); !slices.Contains(all, at.AddrPort()) {
		t.Errorf("listeners are %v, want %s among them", all, at)
	}

	for _, c := range []struct {
		listeners []string
		want      string
	}{
		{nil, ""},
		{[]string{"127.0.0.1:9000"}, ""},
		{[]string{"[::]:3000", "0.0.0.0:3000", "10.0.0.1:2000"}, "; the program listens on port 2000, 3000"},
		{
			[]string{"0.0.0.0:3000", "127.0.0.1:80"},
			"; the program listens only at 127.0.0.1:80, which cannot be reached from outside the pod: make it listen at 0.0.0.0",
		},
		{[]string{"127.0.0.1:80", "0.0.0.0:80"}, ""}, // it has begun to listen after the check
		{
			[]string{"0.0.0.0:10000", "0.0.0.0:9", "0.0.0.0:8", "0.0.0.0:7", "0.0.0.0:6", "0.0.0.0:5", "0.0.0.0:4"},
			"; the program listens on port 4, 5, 6, 7, 8 and 2 others",
		},
		{
			[]string{"[::1]:80"},
			"; the program listens only at [::1]:80, which cannot be reached from outside the pod: make it listen at 0.0.0.0",
		},
	} {
		var listeners []netip.AddrPort
		for _, l := range c.listeners {
			listeners = append(listeners, netip.MustParseAddrPort(l))
		}

		if got := describeListeners(listeners, 80); got != c.want {
			t.Errorf("%v: got %q, want %q", c.listeners, got, c.want)
		}
	}

	none := httptest.NewServer(http.NotFoundHandler())

	target := Target{
		IP:      "127.0.0.1",
		Port:    none.Listener.Addr().(*net.TCPAddr).Port,
		PID:     os.Getpid(),
		HTTP:    "/",
		Timeout: time.Second,
	}
	if _, isRejected := errors.AsType[*RejectedError](Dialer{}.Probe(t.Context(), target)); !isRejected {
		t.Error("an answer 404 does not count as rejected")
	}

	none.Close()

	if err := (Dialer{}).Probe(t.Context(), target); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("got error %v, want a refused connection", err)
	}
}
