//go:build linux

package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
)

func TestEdgeIsConfinedAndObservable(t *testing.T) {
	n := newNode(t)
	n.startAgent("a", 1)

	proc := fmt.Sprintf("/proc/%d/", n.waitForEdge(0))
	got := readFile(proc+"status") + readFile(proc+"cgroup")
	for _, want := range []string{
		"Uid:\t65080\t65080\t65080", "Gid:\t65080\t65080\t65080", "CapPrm:\t0000000000000000", n.cfg.Settings.Cgroup,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the process does not have %q:\n%s", want, got)
		}
	}

	if files, err := os.ReadDir(proc + "root"); err != nil || len(files) > 0 || readFile(proc+"environ") != "" {
		t.Errorf("the process has an environment, or the files %v (%v)", files, err)
	}

	wantAnswer(t, "a")
	testkit.Eventually(t, "the metrics have the request", func() bool {
		return n.readMetric("clusterd_edge_requests_total") == 1 && n.readMetric("clusterd_edge_up") == 1
	})
	testkit.Eventually(t, "the counts for the console have the request", func() bool {
		counts, err := n.TakeTraffic(t.Context())
		return err == nil && api.Deref(counts).Traffic["route/shop/web"].Requests == 1
	})
	testkit.Eventually(t, "the access log has the request", func() bool {
		return strings.Contains(readFile(n.AccessLogPath()), `"namespace":"shop","route":"web"`)
	})
}

func TestConfinedEdgeBuffersInFiles(t *testing.T) {
	n := newNode(t)
	n.route.Effective.Defaults = &api.RouteSettings{Body: &api.RouteBody{Buffer: new(true)}}
	n.startAgent("a", 1)
	n.waitForProblem("", "")

	if got := postBody(strings.Repeat("x", 300<<10)); got != "a" {
		t.Errorf("got %q, want an answer of pod a", got)
	}

	if files, err := os.ReadDir(n.cfg.rootDir()); err != nil || len(files) > 0 {
		t.Errorf("the root has the files %v (%v), want none", files, err)
	}
}

func TestRestartsLoseNoRequest(t *testing.T) {
	n := newNode(t)
	n.startAgent("a", 1)
	pid := n.waitForEdge(0)
	load, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	wg.Go(func() {
		for ; load.Err() == nil && !t.Failed(); time.Sleep(time.Millisecond) {
			wantAnswer(t, "a")
		}
	})
	check(t, syscall.Kill(pid, syscall.SIGTERM))
	pid = n.waitForEdge(pid)

	n.stopAgent()
	wantAnswer(t, "a")
	n.startAgent("a", 2)
	n.waitForProblem("", "")

	if adopted := n.waitForEdge(0); adopted != pid {
		t.Errorf("the next agent replaced edge %d by %d", pid, adopted)
	}

	n.stopAgent()
	n.cfg.Settings.Log.Level = "warn" // like an upgrade
	n.startAgent("a", 3)
	next := n.waitForEdge(pid)
	testkit.Eventually(t, "the outdated edge exits", func() bool { return syscall.Kill(pid, 0) != nil })
	stop()
	wg.Wait()

	check(t, syscall.Kill(next, syscall.SIGKILL))
	wantAnswer(t, "a") // waits in the backlog
}

func TestDrainingEdgeStaysOnlyBesideASuccessor(t *testing.T) {
	arrived := make(chan bool, 1)

	n := newNode(t)
	n.paths = map[string]http.HandlerFunc{"/download": func(_ http.ResponseWriter, r *http.Request) {
		arrived <- true
		<-r.Context().Done()
	}}
	n.startAgent("a", 1)
	n.waitForProblem("", "")
	pid := n.waitForEdge(0)

	c, err := net.Dial("tcp", "localhost:80")
	check(t, err)

	defer c.Close()

	fmt.Fprint(c, "GET /download HTTP/1.1\r\nHost: localhost\r\n\r\n")
	testkit.Receive(t, "the download begins", arrived)
	check(t, syscall.Kill(pid, syscall.SIGTERM))
	n.waitForEdge(pid)

	if got := readFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid)); got != "1000\n" {
		t.Errorf("the draining edge has the OOM score %q, want 1000", got)
	}

	n.stopAgent()

	g := &group{cfg: n.cfg, changed: func() {}}
	g.adopt(t.Context())
	g.stop()

	for _, p := range g.instances {
		p.terminatedAt = p.terminatedAt.Add(-stopTimeout)
	}

	g.stop()

	s, err := bindSockets()
	s.close()
	check(t, err)
}

func TestObjectsFromDiskAreOnlyForANewEdge(t *testing.T) {
	n := newNode(t)
	n.startAgent("current", 1)
	n.waitForProblem("", "")
	n.stopAgent()
	n.cfg.Settings.Log.Level = "warn" // not even an upgrade may bring them back
	n.startAgent("saved", 0)
	pid := n.waitForEdge(0)
	wantAnswer(t, "current")
	check(t, syscall.Kill(pid, syscall.SIGKILL))
	n.waitForEdge(pid)
	wantAnswer(t, "saved")
	n.feed("next", 2)
	testkit.Eventually(t, "pod next answers", func() bool { return post() == "next" })
}

func TestDrainBarrierWaitsUntilAHungEdgeIsReplaced(t *testing.T) {
	n := newNode(t)

	// Only the request that finds the edge hung has a short timeout.
	var shouldHang atomic.Bool
	asking := make(chan struct{})
	hung, markHung := context.WithCancel(t.Context())

	defer markHung()

	n.timeout = func() time.Duration {
		isNext := shouldHang.Swap(false)
		if !isNext {
			return testkit.Timeout
		}

		close(asking)
		<-hung.Done()

		return time.Second
	}

	n.startAgent("a", 1)
	n.waitForProblem("", "")
	pid := n.waitForEdge(0)
	isStopped := func() bool { return strings.Contains(readFile(fmt.Sprintf("/proc/%d/status", pid)), "(stopped)") }

	shouldHang.Store(true)
	testkit.Receive(t, "the agent checks the edge", asking)
	check(t, syscall.Kill(pid, syscall.SIGSTOP))
	testkit.Eventually(t, "the edge hangs", isStopped)
	n.feed("b", 2)
	markHung()

	acknowledge := n.HoldBack(func(context.Context, int64) error {
		if isStopped() {
			t.Error("the endpoints were acknowledged while an edge did not have them")
		}

		return nil
	})
	testkit.EventuallyNoError(t, "the endpoints are acknowledged", func() error { return acknowledge(t.Context(), 2) })
	n.waitForEdge(pid)
	wantAnswer(t, "b")
}

// TestServingEdgeIsNotKilled blocks the updates of an edge while it serves a download.
func TestServingEdgeIsNotKilled(t *testing.T) {
	const timeout = 3 * time.Second

	for name, isForGood := range map[string]bool{"a slow edge gets the update": false, "a deaf edge drains": true} {
		t.Run(name, func(t *testing.T) {
			var isBlocked atomic.Bool
			isDone := make(chan bool)

			n := newNode(t)
			n.timeout = func() time.Duration {
				if isBlocked.Load() {
					return timeout
				}

				return testkit.Timeout
			}
			n.paths = map[string]http.HandlerFunc{"/download": func(w http.ResponseWriter, r *http.Request) {
				for r.Context().Err() == nil {
					select {
					case <-isDone:
						return
					case <-time.After(10 * time.Millisecond):
						fmt.Fprint(w, "x")
						_ = http.NewResponseController(w).Flush()
					}
				}
			}}
			n.startAgent("a", 1)
			n.waitForProblem("", "")

			download, err := http.Get("http://localhost/download")
			check(t, err)
			defer download.Body.Close()

			// The edge holds the lock for updates while it waits for this body.
			sockets, _ := filepath.Glob(n.cfg.RunDir + "/*.sock")
			blocker, err := net.Dial("unix", sockets[0])
			check(t, err)
			defer blocker.Close()

			fmt.Fprint(
				blocker,
				requestPatch+" HTTP/1.1\r\nHost: edge\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n",
			)
			_, err = blocker.Read(make([]byte, 1))
			check(t, err)

			isBlocked.Store(true)
			n.feed("b", 2)

			if !isForGood {
				time.Sleep(timeout + time.Second)
				blocker.Close()
			}

			testkit.Eventually(t, "pod b answers", func() bool { return post() == "b" })

			if isReplaced := n.group.starts.Load() > 1; isReplaced != isForGood {
				t.Errorf("got a new edge: %t, want %t", isReplaced, isForGood)
			}

			close(isDone)

			if _, err := io.Copy(io.Discard, download.Body); err != nil {
				t.Errorf("the download got %v, want its end", err)
			}
		})
	}
}

func TestPendingRequestsAreReportedAndDelayNoUpdate(t *testing.T) {
	var pending atomic.Value

	arrived := make(chan bool, 1)
	busy, resume := context.WithCancel(t.Context())

	defer resume()

	n := newNode(t)
	n.cfg.ReportPending = func(uids []string) { pending.Store(strings.Join(uids, ",")) }
	n.work = func(pod string) {
		if pod == "a" {
			arrived <- true
			<-busy.Done()
		}
	}

	n.startAgent("a", 1)
	n.waitForProblem("", "")

	answer := make(chan string, 1)
	go func() { answer <- post() }()

	testkit.Receive(t, "the request arrives", arrived)
	n.feed("b", 2)

	acknowledge := n.HoldBack(func(context.Context, int64) error { return nil })
	testkit.EventuallyNoError(t, "the endpoints are acknowledged", func() error { return acknowledge(t.Context(), 2) })

	if got := pending.Load(); got != "a" {
		t.Errorf("got the pending pods %q with the acknowledgement, want a", got)
	}

	wantAnswer(t, "b")
	resume()

	if got := testkit.Receive(t, "the request ends", answer); got != "a" {
		t.Errorf("got %q, want an answer of pod a", got)
	}

	testkit.Eventually(t, "no pod is pending", func() bool { return pending.Load() == "" })
}

func TestPausedEdgeWithAFullQueueIsAdopted(t *testing.T) {
	n := newNode(t)
	n.startAgent("a", 1)
	n.waitForProblem("", "")
	pid := n.waitForEdge(0)

	n.stopAgent()
	socket := n.group.instances[0].socket
	check(t, syscall.Kill(pid, syscall.SIGSTOP))

	conn, err := net.Dial("unix", socket)
	for ; err == nil; conn, err = net.Dial("unix", socket) {
		check(t, conn.Close())
	}

	if !errors.Is(err, syscall.EAGAIN) {
		t.Fatalf("filling the queue ended with %v, want %v", err, syscall.EAGAIN)
	}

	asking := make(chan struct{})
	markAsking := sync.OnceFunc(func() { close(asking) })
	n.timeout = func() time.Duration {
		markAsking()
		return testkit.Timeout
	}

	n.startAgent("b", 2)
	testkit.Receive(t, "the agent updates the edge", asking)
	check(t, syscall.Kill(pid, syscall.SIGCONT))

	// The agent may adopt the edge before it has the new endpoints.
	testkit.Eventually(t, "pod b answers", func() bool { return post() == "b" })

	if adopted := n.waitForEdge(0); adopted != pid {
		t.Errorf("the next agent replaced edge %d by %d", pid, adopted)
	}
}

func TestTakenPortIsReportedAndRetried(t *testing.T) {
	n := newNode(t)
	other, err := net.Listen("tcp", "127.0.0.1:443")
	check(t, err)
	defer other.Close()
	n.startAgent("a", 1)
	n.waitForProblem(api.ReasonEdgePortUnavailable, "TCP port 443")
	n.wantFailure("TCP port 443")

	if up := n.readMetric("clusterd_edge_up"); up != 0 {
		t.Errorf("clusterd_edge_up is %v, want 0", up)
	}

	check(t, n.HoldBack(func(context.Context, int64) error { return nil })(t.Context(), 1))
	other.Close()
	n.waitForProblem("", "")
	n.wantFailure("")
	wantAnswer(t, "a")
}

func TestCountsOfAKilledEdgeAreLost(t *testing.T) {
	n := newNode(t)
	n.startAgent("a", 1)

	wantLost := func(want bool) {
		t.Helper()

		counts, err := n.TakeTraffic(t.Context())
		if err != nil || counts == nil || counts.IsLost != want {
			t.Errorf("got the counts %+v (%v), want lost: %t", counts, err, want)
		}
	}

	pid := n.waitForEdge(0)
	wantLost(false)

	check(t, syscall.Kill(pid, syscall.SIGKILL))
	n.waitForEdge(pid)
	wantLost(true)
	wantLost(false)
}

func TestCrashLoopIsReported(t *testing.T) {
	n := newNode(t)
	n.startAgent("a", 1)

	pid := n.waitForEdge(0)
	for range maxCrashes {
		n.wantFailure("")
		check(t, syscall.Kill(pid, syscall.SIGKILL))
		pid = n.waitForEdge(pid)
	}

	n.wantFailure("keeps crashing")
}

func TestAccessRulesReachTheEdge(t *testing.T) {
	n := newNode(t)
	n.startAgent("a", 1)
	n.waitForProblem("", "")
	n.clients = []string{}
	n.feed("a", 2)
	testkit.Eventually(t, "requests are refused", func() bool { return strings.HasPrefix(post(), "access_denied") })
	n.clients = nil
	n.feed("a", 3)
	testkit.Eventually(t, "requests are allowed again", func() bool { return post() == "a" })
}

func TestKeysAreKeptOnlyWhileNeeded(t *testing.T) {
	n := newNode(t)
	n.startAgent("a", 1)
	path := n.cfg.keyFile().journal.Path
	issue := func(key string) {
		n.key.Store(key)
		n.route = new(*n.route)
		n.route.Meta.Revision++
		n.route.Status.Certificate = &api.Certificate{Fingerprint: fmt.Sprint(n.route.Meta.Revision)}
		n.feed("a", n.route.Meta.Revision)
	}
	wantKey := func(key string) {
		t.Helper()

		if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 || !strings.Contains(readFile(path), key) {
			t.Errorf("got the file %q (%v), want mode 0600 and the key %s", readFile(path), err, key)
		}
	}
	issue("first")
	n.waitForProblem("", "")
	issue("")
	n.waitForProblem(api.ReasonEdgeOutdated, "fetch the certificate")
	wantKey("first")
	n.key.Store("second")
	n.waitForProblem("", "")
	wantKey("second")

	others := &api.Network{Effective: api.NetworkSpec{Edge: &api.Edge{Nodes: map[string]string{"role": "edge"}}}}
	n.SetNetwork(mirror.Snapshot[*api.Network]{Objects: []*api.Network{others}, Revision: 9})
	testkit.Eventually(t, "the keys are deleted, and the ports are free", func() bool {
		s, err := bindSockets()
		s.close()

		return err == nil && readFile(path) == ""
	})
}

func TestHealthCheckFailsWhileTheNodeDrainsOrShutsDown(t *testing.T) {
	n := newNode(t)
	n.startAgent("a", 1)
	n.waitForProblem("", "")

	waitForStatus := func(want int) {
		t.Helper()
		testkit.Eventually(t, fmt.Sprint("the health check gets ", want), func() bool {
			c := http.Client{Timeout: testkit.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}

			resp, err := c.Get("http://127.0.0.1/healthz")
			if err != nil {
				return false
			}
			defer resp.Body.Close()

			return resp.StatusCode == want
		})
		wantAnswer(t, "a")
	}

	waitForStatus(http.StatusOK)
	n.SetNodes([]*api.Node{{Meta: api.Meta{Name: "w1"}, Spec: api.NodeSpec{Drain: &api.Drain{}}}})
	waitForStatus(http.StatusServiceUnavailable)
	n.SetNodes([]*api.Node{{Meta: api.Meta{Name: "w1"}, Spec: api.NodeSpec{Cordoned: true}}})
	waitForStatus(http.StatusOK)
	n.SetNodeShutdown(true)
	waitForStatus(http.StatusServiceUnavailable)
}
