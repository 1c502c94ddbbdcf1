package tunnel

import (
	"context"
	"errors"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// cluster is a hub with real TLS, and the CA that issues certificates.
type cluster struct {
	*Hub
	ca   *pki.CA
	addr string
	// disconnectAll cancels the context of all connections.
	disconnectAll func()
}

func newCluster(t *testing.T) *cluster {
	t.Helper()

	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	own, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"}, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}

	hub := NewHub(nil)
	ctx, disconnectAll := context.WithCancel(context.Background())
	t.Cleanup(disconnectAll)

	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/tunnel", func(w http.ResponseWriter, r *http.Request) {
		role, name, ok := pki.IdentifyPeer(r.TLS)
		if !ok || role != pki.Node {
			http.Error(w, `{"detail":"only a node may connect"}`, http.StatusUnauthorized)
			return
		}

		hub.ServeUpgrade(w, r.WithContext(ctx), name)
	})

	srv := httptest.NewUnstartedServer(mux)
	srv.TLS = own.ServerTLS()
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.StartTLS()
	t.Cleanup(func() {
		hub.Close()
		srv.CloseClientConnections()
		srv.Close()
	})

	return &cluster{Hub: hub, ca: ca, addr: srv.Listener.Addr().String(), disconnectAll: disconnectAll}
}

func (c *cluster) identity(t *testing.T, role pki.Role, name string) *pki.Identity {
	t.Helper()

	id, err := c.ca.NewIdentity(pki.ID{Role: role, Name: name})
	if err != nil {
		t.Fatal(err)
	}

	return id
}

// dial opens a connection without a Dialer, and retries after a timeout as that would.
func (c *cluster) dial(t *testing.T, id *pki.Identity) (conn net.Conn, err error) {
	t.Helper()

	testkit.Eventually(t, "the server responds in time", func() bool {
		r, _ := http.NewRequest(http.MethodGet, "https://x/v1/tunnel", nil)
		conn, err = Dial(t.Context(), c.addr, id.ClientTLS(), r, Protocol)

		return !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, os.ErrDeadlineExceeded)
	})

	return conn, err
}

// connect runs a Dialer for node until stop is called.
func (c *cluster) connect(t *testing.T, node string, h http.Handler) (stop func()) {
	t.Helper()

	return runDialer(t, &Dialer{Addr: c.addr, TLS: c.identity(t, pki.Node, node).ClientTLS(), Handler: h})
}

// runDialer runs d until stop is called or the test ends.
func runDialer(t *testing.T, d *Dialer) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})

	go func() {
		defer close(done)

		_ = d.Run(ctx) // the tests look at the hub
	}()

	stop = func() {
		cancel()
		<-done
	}
	t.Cleanup(stop)

	return stop
}

func (c *cluster) await(t *testing.T, want ...string) {
	t.Helper()

	limit := time.After(testkit.Timeout)
	for {
		got := slices.Sorted(maps.Keys(c.Connected()))
		if slices.Equal(got, want) {
			return
		}

		select {
		case <-c.Changes():
		case <-limit:
			t.Fatalf("connected: %v, want %v", got, want)
		}
	}
}

func get(t *testing.T, h *Hub, node string) string {
	t.Helper()

	client, err := h.Client(node)
	if err != nil {
		t.Fatal(err)
	}

	resp, err := client.Get("http://node/hello")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}

	return string(b)
}

func respondWith(s string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, s) })
}

func TestRequestsReachTheirNode(t *testing.T) {
	c := newCluster(t)
	c.connect(t, "w1", respondWith("I am w1"))
	stop := c.connect(t, "w2", respondWith("I am w2"))
	c.await(t, "w1", "w2")

	for _, n := range []string{"w1", "w2"} {
		if got := get(t, c.Hub, n); got != "I am "+n {
			t.Errorf("%s responded %q, want %q", n, got, "I am "+n)
		}
	}

	stop()
	c.await(t, "w1")

	if _, err := c.Client("w2"); err == nil || err.Error() != "node w2 is not connected to this server" {
		t.Errorf("got %v, want that w2 is not connected", err)
	}
}

func TestNewerConnectionReplacesOlder(t *testing.T) {
	c := newCluster(t)
	id := c.identity(t, pki.Node, "w1")
	dial := func() net.Conn {
		conn, err := c.dial(t, id)
		if err != nil {
			t.Fatal(err)
		}

		t.Cleanup(func() { conn.Close() })

		return conn
	}

	older := dial()
	c.await(t, "w1")
	since := c.Connected()["w1"]
	newer := dial()

	if _, err := io.Copy(io.Discard, older); err != nil && !errors.Is(err, net.ErrClosed) {
		t.Logf("the older connection ended with %v", err)
	}

	if now := c.Connected()["w1"]; !now.After(since) {
		t.Errorf("connected since %s, want a time after %s", now, since)
	}

	newer.Close()
	c.await(t)
}

func TestConnectionEndsWithContext(t *testing.T) {
	c := newCluster(t)

	conn, err := c.dial(t, c.identity(t, pki.Node, "w1"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	c.await(t, "w1")
	c.disconnectAll()
	c.await(t)
}

func TestOnlyNodesConnect(t *testing.T) {
	c := newCluster(t)

	_, err := c.dial(t, c.identity(t, pki.Server, "s2"))
	if s, ok := errors.AsType[*StatusError](err); !ok || s.Status != 401 || err.Error() != "only a node may connect" {
		t.Errorf("got %v, want status 401 with the server's message", err)
	}
}

// TestUpgradeThroughServer checks an exec session: client → reverse proxy of the server →
// node.
func TestUpgradeThroughServer(t *testing.T) {
	c := newCluster(t)
	c.connect(t, "w1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, err := Accept(w, r, ExecProtocol)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		defer conn.Close()

		f := NewFrames(conn)
		for { // cat
			kind, b, err := f.Read()
			if err != nil {
				t.Errorf("node: %v", err)
				return
			}

			if kind == FrameCloseStdin {
				_ = f.WriteJSON(FrameExit, Exit{Code: 7}) // the client checks that it arrives
				return
			}

			checkNoError(t, f.Write(FrameStdout, b))
		}
	}))
	c.await(t, "w1")

	client, err := c.Client("w1")
	if err != nil {
		t.Fatal(err)
	}

	front := httptest.NewServer(&httputil.ReverseProxy{
		Transport: client.Transport,
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL.Scheme = "http"
			p.Out.URL.Host = "w1"
		},
	})
	defer front.Close()

	raw, err := net.Dial("tcp", front.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}

	r, _ := http.NewRequest(http.MethodPost, front.URL+"/exec", nil)

	conn, err := Upgrade(t.Context(), raw, r, ExecProtocol)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	f := NewFrames(conn)
	long := strings.Repeat("x", 3*MaxFrame+5)

	go func() {
		// If a write fails, the output below is incomplete.
		_ = f.Write(FrameStdin, []byte(long))
		_ = f.Write(FrameCloseStdin, nil)
	}()

	var out strings.Builder
	for {
		kind, b, err := f.Read()
		if err != nil {
			t.Fatal(err)
		}

		if kind == FrameExit {
			if string(b) != `{"code":7}` {
				t.Errorf("got exit frame %s, want code 7", b)
			}

			break
		}

		out.Write(b)
	}

	if out.String() != long {
		t.Errorf("got %d of %d bytes back", out.Len(), len(long))
	}
}

// TestConnectionEndsWithCertificate checks that a node is disconnected when its certificate
// expires. There is no revocation list, so this is how a removed node loses access.
func TestConnectionEndsWithCertificate(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for a certificate to expire")

	c := newCluster(t)

	// On a busy machine, a certificate may expire before the node has connected. Try a longer lifetime then.
	for c.ca.Lifetime = 2 * time.Second; c.ca.Lifetime < testkit.Timeout; c.ca.Lifetime *= 2 {
		stop := c.connect(t, "w1", respondWith("here"))

		select {
		case <-c.Changes(): // the node has connected
			c.await(t)
			return
		case <-time.After(c.ca.Lifetime):
			stop()
		}
	}

	t.Fatal("the node never connected")
}

func TestReconnects(t *testing.T) {
	c := newCluster(t)
	c.connect(t, "w1", respondWith("here"))
	c.await(t, "w1")

	l, err := c.findLink("w1")
	if err != nil {
		t.Fatal(err)
	}

	l.mux.Close()
	testkit.Eventually(t, "the node has a new connection", func() bool {
		current, err := c.findLink("w1")
		return err == nil && current != l
	})

	if got := get(t, c.Hub, "w1"); got != "here" {
		t.Errorf("got %q, want here", got)
	}
}

// TestLateServerPingsAgain checks that a server which was suspended does not take its nodes
// for failed.
func TestLateServerPingsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := []struct {
			after time.Duration
			err   error
		}{
			{0, nil},
			{heartbeatTimeout + 2*time.Second, yamux.ErrTimeout},
			{time.Minute, yamux.ErrTimeout},
			{time.Second, nil},
			{heartbeatTimeout, yamux.ErrTimeout},
		}
		pings := 0
		never := func() bool { return false }

		began := time.Now()
		failed := sendHeartbeats(func() (time.Duration, error) {
			a := answers[pings]
			pings++
			time.Sleep(a.after)

			return a.after, a.err
		}, never, nil)
		want := 3*heartbeatInterval + 2*heartbeatTimeout + time.Minute + 3*time.Second
		if !failed || pings != len(answers) || time.Since(began) != want {
			t.Errorf("got failed = %t after %d pings and %s, want true after %d and %s",
				failed, pings, time.Since(began), len(answers), want)
		}

		over := make(chan struct{})
		close(over)

		if sendHeartbeats(func() (time.Duration, error) { return 0, yamux.ErrSessionShutdown }, never, over) {
			t.Error("a closed connection counts as failed")
		}
	})
}

func TestHeartbeatWaitsForProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const answeredAfter = heartbeatInterval + time.Second

		began := time.Now()
		isProbing := func() bool { return time.Since(began) < answeredAfter }

		sendHeartbeats(func() (time.Duration, error) { return 0, yamux.ErrTimeout }, isProbing, nil)

		if got := time.Since(began); got != answeredAfter {
			t.Errorf("got the first heartbeat after %s, want %s", got, answeredAfter)
		}
	})
}

// TestHangingPeer checks that both sides detect a peer that hangs. Machine tests cover
// failed machines, which the kernel detects sooner.
//
// The test runs in its own process: yamux keeps timers in a global pool, and timers created
// in a synctest bubble must not be used outside.
func TestHangingPeer(t *testing.T) {
	const alone = "TUNNEL_TEST_ALONE"
	if os.Getenv(alone) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), alone+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("the test failed in its own process: %v\n%s", err, out)
		}

		return
	}

	synctest.Test(t, func(t *testing.T) {
		hub := NewHub(nil)
		lis := newPipeListener()
		srv := &http.Server{
			Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { hub.ServeUpgrade(w, r, "w1") }),
		}

		go func() { _ = srv.Serve(lis) }()

		cables := make(chan *cable, 10)
		ended := make(chan struct{}, 10)
		d := &Dialer{
			Addr:    "s1:7443",
			Handler: respondWith(""),
			dial: func(ctx context.Context) (net.Conn, error) {
				select {
				case ended <- struct{}{}:
				default:
				}

				a, b := net.Pipe()
				cut := new(atomic.Bool)
				near := &cable{Conn: a, cut: cut}
				far := &cable{Conn: b, cut: cut}

				select {
				case lis.conns <- far:
				case <-ctx.Done():
					return nil, ctx.Err()
				}

				cables <- near

				return near, nil
			},
		}
		stop := runDialer(t, d)

		cab := <-cables
		<-ended
		<-hub.Changes()
		time.Sleep(time.Minute)

		if len(hub.Connected()) != 1 {
			t.Fatal("an idle connection was closed")
		}

		cut := time.Now()
		cab.cut.Store(true)
		<-hub.Changes()

		if took := time.Since(cut); took > heartbeatInterval+heartbeatTimeout || len(hub.Connected()) != 0 {
			t.Errorf("after %s the server has the nodes %v, want none within %s",
				took, hub.Connected(), heartbeatInterval+heartbeatTimeout)
		}

		<-ended

		if took := time.Since(cut); took < idleTimeout-heartbeatInterval || took > idleTimeout+time.Second {
			t.Errorf("the node connected again after %s, want about %s", took, idleTimeout)
		}

		<-hub.Changes() // connected again, over a new connection

		stop()
		hub.Close()
		srv.Close()
		lis.Close()
	})
}

// cable is a connection that can be cut without notifying its ends.
type cable struct {
	net.Conn
	cut    *atomic.Bool
	closed atomic.Bool
}

func (c *cable) Write(b []byte) (int, error) {
	if c.cut.Load() {
		return len(b), nil
	}

	return c.Conn.Write(b)
}

func (c *cable) Close() error {
	if !c.cut.Load() {
		return c.Conn.Close()
	}

	c.closed.Store(true)

	return c.SetDeadline(time.Unix(1, 0))
}

func (c *cable) SetReadDeadline(t time.Time) error {
	if c.closed.Load() {
		return net.ErrClosed
	}

	return c.Conn.SetReadDeadline(t)
}

type pipeListener struct {
	conns chan net.Conn
	done  chan struct{}
}

func newPipeListener() *pipeListener {
	return &pipeListener{make(chan net.Conn), make(chan struct{})}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	select {
	case <-l.done:
	default:
		close(l.done)
	}

	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe", Net: "unix"} }
