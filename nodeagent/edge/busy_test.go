//go:build linux

package edge

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// synchronousPod has one worker and a short listen queue, like gunicorn or uWSGI. At first the worker is busy, and
// the queue is full.
type synchronousPod struct {
	api.Endpoint
	resume func() // lets the worker continue
}

func (f *fixture) startSynchronousPod(name string) synchronousPod {
	const backlog = 4

	config := net.ListenConfig{}
	config.SetMultipathTCP(false) // its TCP_INFO has no queue
	l := must(config.Listen(f.t.Context(), "tcp", "127.0.0.1:0")).(*net.TCPListener)
	raw := must(l.SyscallConn())
	must(0, raw.Control(func(fd uintptr) { must(0, unix.Listen(int(fd), backlog)) }))

	for range backlog + 1 {
		must(net.Dial("tcp", l.Addr().String())).Close()
	}

	testkit.Eventually(f.t, "the listen queue is full", func() (isFull bool) {
		must(0, raw.Control(func(fd uintptr) {
			isFull = must(unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)).Unacked > backlog
		}))

		return isFull
	})

	busy, resume := context.WithCancel(f.t.Context())

	var worker sync.WaitGroup
	worker.Go(func() {
		<-busy.Done()

		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			if r, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
				body, _ := io.ReadAll(r.Body)
				fmt.Fprintf(c, "HTTP/1.0 200 OK\r\nPod: %s\r\nContent-Length: %d\r\n\r\n%s", name, len(body), body)
			}

			c.Close()
		}
	})
	f.t.Cleanup(func() {
		l.Close()
		worker.Wait()
	})

	return synchronousPod{Endpoint: newEndpoint(name, l.Addr()), resume: resume}
}

// startImpatient returns a proxy that takes a pod for busy at once, and retries nothing. The channel gets a
// value when it probes the node of the pod "busy", which is alive.
func startImpatient(t *testing.T) (_ *fixture, probed <-chan bool) {
	probeAddress := listen()
	probes := make(chan bool, 1)

	t.Cleanup(func() { probeAddress.Close() })

	go func() {
		for c, err := probeAddress.Accept(); err == nil; c, err = probeAddress.Accept() {
			c.Close()

			select {
			case probes <- true:
			default:
			}
		}
	}()

	p := newProxy(Config{})
	p.podTimeouts.Connect = 50 * time.Millisecond
	p.nodes.ProbePorts = []int{probeAddress.Addr().(*net.TCPAddr).Port}

	f := startProxy(t, p)
	f.state.ProbeAddresses = map[string]netip.Addr{"node-busy": netip.MustParseAddr("127.0.0.1")}
	f.setPaths(`"/": {"retry": {"attempts": 0}}, "/sticky": {"sticky": true, "retry": {"attempts": 0}}`)

	return f, probes
}

// expectLater checks an exchange n times at once, in the background.
func (f *fixture) expectLater(n int, exchange string) (wait func()) {
	var clients sync.WaitGroup
	for range n {
		clients.Go(func() { f.expect(exchange) })
	}

	return clients.Wait
}

func TestRequestsWaitForABusyPod(t *testing.T) {
	f, probed := startImpatient(t)
	pod := f.startSynchronousPod("busy")
	f.setService("web", pod.Endpoint)

	defer f.expectLater(12, "PUT / | Body: text -> 200 | Body: text")()

	testkit.Receive(t, "the edge probes the node", probed)
	pod.resume()
}

func TestRequestsLeaveABusyPodForAFreeOne(t *testing.T) {
	f, probed := startImpatient(t)
	pod := f.startSynchronousPod("busy")
	f.setService("web", pod.Endpoint)

	defer f.expectLater(3, "PUT / | Body: text -> 200 | Pod: free | Body: text")()

	testkit.Receive(t, "the edge probes the node", probed)
	f.setService("web", pod.Endpoint, f.startPod("free", echo))
}

func TestSessionStaysOnABusyPod(t *testing.T) {
	f, probed := startImpatient(t)
	pod := f.startSynchronousPod("busy")
	free := f.startPod("free", echo)

	// The cookie depends only on the UID.
	twin := free
	twin.UID = pod.UID
	f.setService("web", twin)
	cookie := must(http.ParseSetCookie(f.send("GET /sticky").Get("Set-Cookie")))

	f.setService("web", pod.Endpoint, free)

	defer f.expectLater(1, "GET /sticky | Cookie: "+cookie.Name+"="+cookie.Value+" -> 200 | Pod: busy")()

	for range 2 {
		testkit.Receive(t, "the edge probes the node", probed)
	}

	pod.resume()
}

func TestPodThatAcceptsNothingIsUnreachable(t *testing.T) {
	p := newProxy(Config{})
	p.podTimeouts.Connect = 10 * time.Millisecond
	p.podTimeouts.Accept = 50 * time.Millisecond

	f := startProxy(t, p)
	f.setPaths("")
	f.setService("web", f.startSynchronousPod("hung").Endpoint)
	f.expect("POST / -> 502 | Clusterd-Error: pod_unreachable")
}

// TestSilentSocketOnALiveNode lets the kernel drop the packets of an established connection, as it does when the
// listen queue fills up during the handshake.
func TestSilentSocketOnALiveNode(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for retransmissions")

	f, probed := startImpatient(t)
	machine := listenOnNode(t)
	pod, _ := f.startPodOn(machine, "busy", func(http.ResponseWriter, *http.Request) {
		machine.cutPower()
		defer machine.restorePower()

		// Meanwhile several keepalive packets get no answer.
		for range 4 {
			select {
			case <-probed:
			case <-t.Context().Done():
			}
		}
	})
	f.setService("web", pod)
	f.expect("POST / | Body: text -> 200")
}

// TestPodThatClosesWithoutNotice has a pod that closes each connection as late as possible: when the next request
// arrives on it.
func TestPodThatClosesWithoutNotice(t *testing.T) {
	p := newProxy(Config{})
	p.podTimeouts.KeepAlive = testkit.Timeout

	f := startProxy(t, p)
	f.setPaths("")
	f.startService("web", func(w http.ResponseWriter, _ *http.Request) {
		c, rest, _ := http.NewResponseController(w).Hijack()
		defer c.Close()

		_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
		_, _ = rest.ReadByte()
	})

	defer f.setService("web") // closes the idle connections

	f.expect("DELETE / -> 200", "DELETE / -> 200", "DELETE / -> 200")
}

func TestConnectionsThatStayOpenAreReused(t *testing.T) {
	p := newProxy(Config{})
	p.podTimeouts.KeepAlive = 10 * time.Millisecond

	f := startProxy(t, p)
	f.setPaths("")
	f.startService("web", func(w http.ResponseWriter, r *http.Request) { w.Header().Set("Peer", r.RemoteAddr) })
	testkit.Eventually(t, "requests share a connection", func() bool { return len(f.count(5, "POST /", "Peer")) == 1 })
}

func TestRemovedPodsArePendingUntilTheyAnswer(t *testing.T) {
	t.Parallel()

	for name, remove := range map[string]func(f *fixture, pod, idle api.Endpoint){
		"it drains": func(f *fixture, pod, idle api.Endpoint) {
			pod.Draining = true
			idle.Draining = true
			f.setService("web", pod)
			f.setService("other", idle)
		},
		"it is not ready": func(f *fixture, _, _ api.Endpoint) { f.setService("web") },
		"its route takes another service": func(f *fixture, _, _ api.Endpoint) {
			f.setRoute("shop", `"service": "other"`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f, probed := startImpatient(t)
			pod := f.startSynchronousPod("busy")
			idle := f.startPod("idle", echo)
			f.setService("web", pod.Endpoint)
			f.setService("other", idle)
			f.setRoute("other", `"service": "other"`)

			wait := f.expectLater(1, "PATCH / | Body: text -> 200 | Pod: busy")
			defer wait()
			defer pod.resume()

			testkit.Receive(t, "the edge probes the node", probed)
			remove(f, pod.Endpoint, idle)

			if got := f.proxy.ListPending(); !slices.Equal(got, []string{pod.UID}) {
				t.Errorf("got the pending pods %v, want %s", got, pod.UID)
			}

			pod.resume()
			wait()

			if got := f.proxy.ListPending(); len(got) > 0 {
				t.Errorf("after the response: got the pending pods %v, want none", got)
			}
		})
	}
}

func TestWebSocketsHaveTheirOwnBudget(t *testing.T) {
	f := startProxy(t, newProxy(Config{MaxSockets: 100})) // 30 requests and 50 websockets
	f.setEdge(trustLoopback)
	f.setPaths("")
	f.startService("web", echo)

	open := func(client int) http.Header {
		c := f.open(rawGet + strings.Join([]string{
			fmt.Sprint("X-Forwarded-For: 10.99.0.", client),
			"Connection: Upgrade",
			"Upgrade: websocket",
			"Sec-WebSocket-Version: 13",
			"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
			"\r\n",
		}, "\r\n"))

		return flatten(http.ReadResponse(bufio.NewReader(c), nil))
	}

	for client := range 38 {
		f.check("within the budget", open(client), "101")
	}

	f.check("above the budget", open(99), "503 | Clusterd-Error: overloaded")
	f.expect("GET / -> 200")
}
