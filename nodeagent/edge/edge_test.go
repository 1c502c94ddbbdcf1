//go:build linux

package edge

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// large exceeds the buffers of all sockets between client and pod.
var large = strings.Repeat("0123456789abcdef", 1<<19)

func TestBodies(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.setPaths(`"/h2": {"protocol": "h2c"}`)

		text := large[:200_000]
		for _, path := range []string{"/", "/h2"} {
			f.setService("web") // forgets which pod is ejected
			f.setService("web", f.startPod("good", echo), refusingPod)
			f.expect(
				"POST "+path+" | Body: "+text+" -> 200 | Body: "+text,
				"PUT "+path+" | Expect: 100-continue | Body: x -> 200 | Body: x",
				"GET "+path+" | Body: x -> 200 | Body: x",
				"HEAD "+path+" -> 200",
				"POST "+path+" -> 200 | Body:")
		}

		f.setService("web", refusingPod)
		f.expect("POST / | Body: x -> 502 | Clusterd-Error: pod_unreachable")
	})
}

// TestStreams requires that data passes in both directions before either side has finished.
func TestStreams(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.setPaths(`"/h2": {"protocol": "h2c"}`)
		f.startService("web", func(w http.ResponseWriter, r *http.Request) {
			control := http.NewResponseController(w)
			_ = control.EnableFullDuplex()
			w.Header().Set("Content-Type", "text/event-stream")

			for lines := bufio.NewScanner(r.Body); control.Flush() == nil && lines.Scan(); {
				fmt.Fprintln(w, lines.Text())
			}

			w.Header().Set(http.TrailerPrefix+"Result", "done")
		})

		for _, path := range []string{"/", "/h2"} {
			body, upload := io.Pipe()
			resp := must(f.client.Post("https://shop.test"+path, "", body))
			defer resp.Body.Close()

			lines := bufio.NewScanner(resp.Body)
			for _, line := range []string{"data: 1", "data: 2"} {
				fmt.Fprintln(upload, line)

				if !lines.Scan() || lines.Text() != line {
					t.Fatalf("%s: got %q, %v, want %q", path, lines.Text(), lines.Err(), line)
				}
			}

			upload.Close()

			if lines.Scan() || resp.Trailer.Get("Result") != "done" {
				t.Errorf("%s: got trailers %v (%v), want EOF and Result: done", path, resp.Trailer, lines.Err())
			}
		}
	}, withShortPause)
}

func TestResponseBeforeEndOfUpload(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.setPaths(`"/h2": {"protocol": "h2c"}`)
		f.startService("web", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Connection", "close")
			http.Error(w, "too large", http.StatusRequestEntityTooLarge)
		})

		for _, path := range []string{"/", "/h2"} {
			body, upload := io.Pipe()
			defer upload.Close()
			f.check(path, flatten(f.client.Post("https://shop.test"+path, "", body)), "413")
		}
	}, withShortPause)
}

func TestTruncatedResponse(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.startService("web", func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, large[:10_000])
			abort(w, r)
		})

		if got := f.send("GET /").Get("Status"); got != "truncated" && got != "none" {
			t.Errorf("the client got a complete response with status %s", got)
		}
	})
}

func TestOnlySafeRequestsAreRepeated(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		var tries atomic.Int64
		f.startService("web", func(w http.ResponseWriter, r *http.Request) { tries.Add(1); abort(w, r) })

		for request, want := range map[string]int64{
			"GET /":            4,
			"GET / | Body: x":  1,
			"POST /":           1,
			"POST / | Body: x": 1,
			"DELETE /":         1,
		} {
			f.expect(request + " -> 502 | Clusterd-Error: pod_failed")

			got := tries.Swap(0)
			if got != want {
				t.Errorf("%s reached the pod %d times, want %d", request, got, want)
			}
		}
	})
}

func TestPlainHTTP(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	shop := putRoute(&f.state, "shop", `"service": "web", "http": "redirect", "paths": {"/": {"allow": ["10.99.0.1"]}}`)
	shop.Status.Challenges = map[string]string{"token": "proof"}
	f.setRoute("plain", `"service": "web", "http": "only"`)
	f.expect(
		"GET http://shop.test/a%2Fb?q -> 308 | Location: https://shop.test/a%2Fb?q",
		"GET http://shop.test/ | X-Forwarded-Proto: https -> 308",
		"GET http://shop.test"+challengePath+"token -> 200 | Body: proof",
		"GET http://plain.test"+challengePath+"token -> 200 | Pod: web | Alt-Svc:",
		"GET https://plain.test/ -> none", "GET https://unknown.test/ -> none")
}

func TestCertificateChanges(t *testing.T) {
	f := start(t)
	f.setRoute("shop", `"service": "web"`)

	for _, pair := range []api.KeyPair{newKeyPair("renewed.test"), {Chain: "invalid"}} {
		f.state.KeyPairs["team/shop"] = pair
		f.proxy.Update(f.state)

		c := must(tls.Dial("tcp", f.listeners.HTTPS.Addr().String(), &tls.Config{
			ServerName:         "Shop.test",
			InsecureSkipVerify: true,
		}))
		if err := c.ConnectionState().PeerCertificates[0].VerifyHostname("renewed.test"); err != nil {
			t.Error(err)
		}

		c.Close()
	}
}

func TestHTTP3IsOffByDefault(t *testing.T) {
	f := start(t)
	f.setRoute("shop", `"service": "web"`)
	f.startService("web", echo)
	f.expect(fmt.Sprintf(`GET / -> 200 | Alt-Svc: h3=":%d"; ma=3600`, f.listeners.QUIC.LocalAddr().(*net.UDPAddr).Port))

	f.state.Network.Edge = nil
	f.proxy.Update(f.state)
	f.expect("GET / -> 200 | Alt-Svc:")
	f.useProtocol(3)
	f.expect("GET / -> none")
}

func TestStickySessions(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"sticky": true}`)
	f.setService("web", f.startPod("a", echo), f.startPod("b", echo))
	first := f.send("GET /")

	cookie := must(http.ParseSetCookie(first.Get("Set-Cookie")))
	if !cookie.HttpOnly || !cookie.Secure {
		t.Errorf("got the cookie %s, want HttpOnly and Secure", cookie)
	}

	request := "GET / | Cookie: " + cookie.Name + "=" + cookie.Value
	f.expect(request + " -> 200 | Set-Cookie:")

	// Another edge takes over, and the rule gets a second service.
	f.proxy = newProxy(f.proxy.config)
	f.listeners = Listeners{HTTPS: listen()}
	serve(t, f.proxy, f.listeners)
	f.useProtocol(1)
	f.startService("next", echo)
	f.setPaths(`"/": {"sticky": true, "services": {"web": 1, "next": 9}}`)

	if got := f.count(20, request, "Pod"); got[first.Get("Pod")] != 20 {
		t.Errorf("requests went to %v, want only %s", got, first.Get("Pod"))
	}

	f.setPaths(`"/": {"sticky": true, "services": {"web": 0, "next": 9}}`)

	if got := f.send(request); got.Get("Pod") != "next" || got.Get("Set-Cookie") == "" {
		t.Errorf("got %v, want a cookie for the pod next", got)
	}
}

func TestWebSocketHeadersKeepTheirSpelling(t *testing.T) {
	f := start(t)
	l := listen()
	defer l.Close()
	f.setPaths("")
	f.setService("web", newEndpoint("web", l.Addr()))
	const headers = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Protocol: chat\r\n\r\n"
	client := f.open(rawGet + headers)
	_ = l.(*net.TCPListener).SetDeadline(time.Now().Add(testkit.Timeout))
	pod := must(l.Accept())
	defer pod.Close()
	_, _ = io.WriteString(pod, "HTTP/1.1 101 Switching Protocols\r\n"+headers)
	_ = pod.(*net.TCPConn).CloseWrite()

	for _, c := range []net.Conn{client, pod} {
		if got := string(must(io.ReadAll(c))); !strings.Contains(got, "Sec-WebSocket-Protocol: chat") {
			t.Errorf("the spelling has changed: %q", got)
		}
	}
}

func TestWebSocketSurvivesChanges(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for a timeout")

	f := start(t)
	f.startService("web", echo)
	ping, timeout := f.openWebSocketWithTimeout()
	timedOut := time.After(timeout + 100*time.Millisecond)

	for i := range 100 {
		f.setRoute(fmt.Sprint("other-", i), `"service": "web"`)
		ping()
	}

	f.setPaths("")
	f.setService("web")
	<-timedOut
	ping()
}

// openWebSocketWithTimeout opens a websocket on a rule with a timeout. That includes the handshake, so
// a busy machine gets a longer one.
func (f *fixture) openWebSocketWithTimeout() (ping func(), timeout time.Duration) {
	for timeout = time.Second; ; timeout *= 2 {
		f.setPaths(fmt.Sprintf(`"/": {"timeout": "%.0fs"}`, timeout.Seconds()))

		began := time.Now()
		ping, err := f.dialWebSocket()

		if time.Since(began) >= timeout && timeout < testkit.Timeout {
			continue
		}

		if err != nil {
			f.t.Fatalf("open a websocket: %v", err)
		}

		return ping, timeout
	}
}

// underLoad calls step n times while four clients send requests, none of which may fail.
func (f *fixture) underLoad(n int, step func(i int)) {
	var clients sync.WaitGroup
	var isDone atomic.Bool
	answered := make(chan bool)
	defer clients.Wait()
	defer isDone.Store(true)

	for range 4 {
		clients.Go(func() {
			for !isDone.Load() && !f.t.Failed() {
				f.expect("GET / -> 200", "POST / | Body: text -> 200 | Body: text")

				select {
				case answered <- true:
				case <-time.After(time.Millisecond):
				}
			}
		})
	}

	for i := range n {
		for range 8 {
			testkit.Receive(f.t, "a client gets an answer", answered)
		}

		step(i)
	}
}

// TestRollouts kills each pod as soon as it has no pending request.
func TestRollouts(t *testing.T) {
	f := start(t)
	f.setPaths("")
	slowEcho := func(w http.ResponseWriter, r *http.Request) { time.Sleep(2 * time.Millisecond); echo(w, r) }
	pod, server := f.startPodOn(listen(), "first", slowEcho)
	f.setService("web", pod)
	f.underLoad(20, func(i int) {
		old := pod
		oldServer := server
		old.Draining = true
		pod, server = f.startPodOn(listen(), fmt.Sprint(i), slowEcho)
		f.setService("web", old, pod)
		testkit.Eventually(t, "no request is pending", func() bool { return len(f.proxy.ListPending()) == 0 })
		oldServer.Close()
	})
}

func TestRestarts(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for edges to drain")

	t.Parallel()

	for major := 1; major <= 2; major++ {
		t.Run(fmt.Sprint("http", major), func(t *testing.T) {
			f := start(t)
			f.useProtocol(major)
			f.setPaths("")
			f.startService("web", echo)
			socket := must(f.listeners.HTTPS.(*net.TCPListener).File())
			defer socket.Close()
			replace := func(int) {
				f.proxy.closeNotice = testkit.Timeout // the clients close their connections, however slow they are
				stop := f.stop

				f.proxy = newProxy(Config{})
				f.proxy.Update(f.state)
				f.stop = serve(t, f.proxy, Listeners{HTTPS: must(net.FileListener(socket))})
				stop()
			}
			replace(0)
			f.underLoad(3, replace)
			f.client.CloseIdleConnections()
		})
	}
}

func TestShutdownWaitsForRequests(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for the edge to drain")

	f := start(t)
	f.proxy.config.ShutdownTimeout = testkit.Timeout
	f.setPaths("")
	f.startService("web", func(http.ResponseWriter, *http.Request) {
		go f.stop()
		time.Sleep(closeNotice + 300*time.Millisecond)
	})
	f.expect("POST / -> 200")
}

// node is a listener whose sockets can drop all packets, like a machine without power.
type node struct {
	net.Listener
	sockets sync.Map
}

func (n *node) Accept() (net.Conn, error) {
	c, err := n.Listener.Accept()
	if err == nil {
		n.sockets.Store(c, true)
	}

	return c, err
}

func listenOnNode(t *testing.T) *node {
	config := net.ListenConfig{KeepAlive: -1}
	config.SetMultipathTCP(false) // it has no socket filters

	n := &node{Listener: must(config.Listen(t.Context(), "tcp", "127.0.0.1:0"))}
	t.Cleanup(func() { n.Close() })

	return n
}

func (n *node) cutPower()     { n.passBytes(0) }
func (n *node) restorePower() { n.passBytes(math.MaxUint32) }

// passBytes sets how much of each packet reaches the sockets.
func (n *node) passBytes(count uint32) {
	n.sockets.Store(n.Listener, true)

	for socket := range n.sockets.Range {
		_ = must(socket.(syscall.Conn).SyscallConn()).Control(func(fd uintptr) {
			filter := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET, K: count}}
			must(0, unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filter))
		})
	}
}

func TestDeadNode(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for timeouts of TCP")

	t.Parallel()

	for _, name := range []string{
		"http1/before-connect", "http1/while-idle", "http1/during-request", "h2c/while-idle", "h2c/during-request",
	} {
		t.Run(name, func(t *testing.T) {
			protocol, when, _ := strings.Cut(name, "/")
			p := newProxy(Config{})
			p.podTimeouts = upstream.DefaultTimeouts
			p.podTimeouts.Ejection = testkit.Timeout
			p.podTimeouts.KeepAlive = 0 // or no idle connection would be used
			dying := listenOnNode(t)
			p.nodes.ProbeTimeout = time.Second
			p.nodes.ProbePorts = []int{dying.Addr().(*net.TCPAddr).Port}

			f := startProxy(t, p)
			f.state.ProbeAddresses = map[string]netip.Addr{"node-dying": netip.MustParseAddr("127.0.0.1")}
			f.setPaths(`"/": {"protocol": "` + protocol + `"}`)
			pod, _ := f.startPodOn(dying, "dying", func(w http.ResponseWriter, r *http.Request) {
				if when == "during-request" {
					dying.cutPower()
					hang(w, r)
				}
			})
			f.setService("web", pod, f.startPod("good", echo))

			if when == "while-idle" {
				f.count(2, "GET /", "")
			}

			if when != "during-request" {
				dying.cutPower()
			}

			began := time.Now()
			f.expect(twoGets...)
			t.Logf("answered after %s", time.Since(began))
			f.setPaths(`"/": {"retry": {"attempts": 0}}`)
			f.expect(twoGets...) // the pod is avoided
		})
	}
}

// TestPodPausesUpload requires that a full TCP window does not count as a dead node.
func TestPodPausesUpload(t *testing.T) {
	testkit.SkipIfShort(t, "its pod pauses for seconds")

	f := start(t)
	f.useProtocol(2)
	f.setPaths("")
	f.startService("web", func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(5 * time.Second)
		fmt.Fprint(w, must(io.Copy(io.Discard, r.Body)))
	})
	f.expect(fmt.Sprint("POST / | Body: ", large, " -> 200 | Body: ", len(large)))
}

// slowClient is an upload that records the read deadline of its connection.
type slowClient struct {
	http.ResponseWriter

	deadline       time.Time
	deadlineOfRead time.Time
}

func (c *slowClient) SetReadDeadline(deadline time.Time) error {
	c.deadline = deadline
	return nil
}

func (c *slowClient) Read(p []byte) (int, error) {
	c.deadlineOfRead = c.deadline
	time.Sleep(time.Second)

	return len(p), nil
}

// TestPauseOfPodIsNotChargedToClient requires that the stall timeout runs only while the edge waits
// for the client. In HTTP/2, a deadline that passes between two reads would end the upload.
func TestPauseOfPodIsNotChargedToClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		proxy := New(Config{IsOnLoopback: true})
		client := &slowClient{}
		body := newRequestBody(client, &http.Request{ProtoMajor: 2, Body: io.NopCloser(client)}, proxy.stallTimeout)

		for range 2 {
			want := time.Now().Add(proxy.stallTimeout)
			must(body.Read(make([]byte, 1)))

			if !client.deadlineOfRead.Equal(want) {
				t.Errorf("deadline during a read: got %s, want %s", client.deadlineOfRead, want)
			}

			if !client.deadline.IsZero() {
				t.Errorf("deadline after a read: got %s, want none", client.deadline)
			}

			time.Sleep(2 * proxy.stallTimeout) // the pod pauses
		}
	})
}

func TestAccessLogAndMetrics(t *testing.T) {
	var log bytes.Buffer
	registry := prometheus.NewRegistry()
	f := startProxy(t, newProxy(Config{AccessLog: &log, Metrics: registry}))
	f.setPaths(`"/private": {"deny": ["127.0.0.0/8"]}`)
	f.startService("web", echo)
	f.expect("POST /cart?token=secret | Body: text -> 200", "GET /private -> 403")
	f.setEdge(api.Edge{AccessLog: new(false)})
	f.expect("GET /secret -> 200")
	f.stop()
	gather := func() (text string) {
		for _, family := range must(registry.Gather()) {
			for _, m := range family.Metric {
				text += family.GetName()
				for _, label := range m.Label {
					text += " " + label.GetValue()
				}

				text += fmt.Sprintln(" =", m.Counter.GetValue()+float64(m.Histogram.GetSampleCount()))
			}
		}

		return text
	}

	got := log.String() + gather()
	for _, want := range []string{
		`"client":"127.0.0.1","protocol":"HTTP/1.1","method":"POST","scheme":"https","host":"shop.test","path":"/cart","status":200,"bytes":4,`,
		`"namespace":"team","route":"shop","rule":"/","service":"web","pod":"web"`,
		`"rule":"/private","reason":"address_denied"`,
		"requests_total 200 team shop web = 2",
		"errors_total team address_denied shop = 1",
		"duration_seconds team shop = 3",
	} {
		if !strings.Contains(got, want) || strings.Contains(got, "secret") {
			t.Errorf("want %s and no secret in\n%s", want, got)
		}
	}

	f.proxy.Update(State{})

	if strings.Contains(gather(), "shop") {
		t.Errorf("a deleted route has metrics:\n%s", gather())
	}
}
