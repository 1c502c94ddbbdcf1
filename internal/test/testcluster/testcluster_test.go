package testcluster

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestAcknowledgedWritesSurviveKill (property P1) checks that acknowledged writes exist
// after kill -9.
func TestAcknowledgedWritesSurviveKill(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Separate: true})
	for round := range 3 {
		var acked sync.Map

		var count atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		for w := range 4 {
			cl := c.Client()
			writers.Go(func() {
				for i := 0; ctx.Err() == nil; i++ {
					name := fmt.Sprintf("ns-%d-%d-%d", round, w, i)

					_, err := client.Of(cl, api.Namespaces).Create(ctx, newNamespace(name))
					if err == nil {
						acked.Store(name, true)
						count.Add(1)
					} else {
						pauseClient(ctx)
					}
				}
			})
		}

		c.Await("clients are writing", func(context.Context) (bool, error) { return count.Load() > 50, nil })
		c.Server.Kill()
		stop()
		writers.Wait()
		c.Server.Start()

		have := map[string]bool{}
		for _, ns := range mustList(t, c.Client(), api.Namespaces) {
			have[ns.Meta.Name] = true
		}

		acked.Range(func(name, _ any) bool {
			if !have[name.(string)] {
				t.Errorf("round %d: %s was acknowledged and is lost", round, name)
			}

			return true
		})
	}
}

// TestWatchAfterRestart checks that a watch which was interrupted by a restart either
// continues without a gap, or returns an error so that the client lists again.
func TestWatchAfterRestart(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Etcd: true})
	cl := c.Client()
	namespaces := client.Of(cl, api.Namespaces)
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	create := func(name string) {
		t.Helper()
		mustCreate(t, cl, api.Namespaces, newNamespace(name))
	}
	known := map[string]bool{}
	rev := int64(0)
	list := func() {
		t.Helper()

		items, at, err := namespaces.List(ctx, "", nil)
		if err != nil {
			t.Fatal(err)
		}

		for _, ns := range items {
			known[ns.Meta.Name] = true
		}

		rev = at
	}
	follow := func(until string) {
		t.Helper()

		for !known[until] {
			for ev, err := range client.Watch(ctx, namespaces, "", nil, rev) {
				if api.Is(err, api.Gone) {
					list()
					break
				}

				if err != nil {
					t.Fatalf("waiting for %s: %v", until, err)
				}

				rev = ev.Revision
				if ev.Type == api.EventPut {
					known[ev.Object.Meta.Name] = true
				}

				if known[until] {
					break
				}
			}
		}
	}
	list()
	create("a")
	create("b")
	follow("b")
	create("c")
	c.Server.Stop()
	c.Server.Start()
	create("d")
	follow("d")

	for _, name := range []string{"a", "b", "c", "d"} {
		if !known[name] {
			t.Errorf("%s was skipped", name)
		}
	}
}

// TestAppSurvivesNodeFailure checks that an app gets pods on nodes, and that the pods of a
// failed node are replaced.
func TestAppSurvivesNodeFailure(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Nodes: 3})
	mustCreate(t, c.Client(), api.Apps, newApp("nginx:1.27", 3))

	pods := client.Of(c.Client(), api.Pods)
	serving := func(ctx context.Context) (nodes map[string]int, err error) {
		items, _, err := pods.List(ctx, "", client.By("app", "web"))
		nodes = map[string]int{}
		for _, p := range items {
			if p.Status.Ready {
				nodes[p.Spec.Node]++
			}
		}

		return nodes, err
	}
	c.Await("three pods are ready, one on each node", func(ctx context.Context) (bool, error) {
		nodes, err := serving(ctx)
		return nodes["w1"] == 1 && nodes["w2"] == 1 && nodes["w3"] == 1, err
	})
	c.Nodes["w2"].Kill()
	began := time.Now()
	c.Await("the pod of w2 is replaced on another node", func(ctx context.Context) (bool, error) {
		nodes, err := serving(ctx)
		return nodes["w2"] == 0 && nodes["w1"]+nodes["w3"] == 3, err
	})
	t.Logf("replaced after %s", time.Since(began).Round(10*time.Millisecond))
}

// TestServerRestartDoesNotAffectPods (property P9) checks that a restart of the control
// plane changes no pod's readiness, replaces no pod, and changes no node's health.
func TestServerRestartDoesNotAffectPods(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{Nodes: 3, Separate: true})
	cl := c.Client()

	mustCreate(t, cl, api.Apps, newApp("nginx:1.27", 3))

	state := func(ctx context.Context) (ready int, all string, err error) {
		pods, _, err := client.Of(cl, api.Pods).List(ctx, "", nil)
		if err != nil {
			return 0, "", err
		}

		for _, p := range pods {
			all += fmt.Sprintln(p.Meta.Name, p.Meta.UID, p.Status.Phase, p.Status.Ready, p.Status.ReadyAt)
			if p.Status.Ready {
				ready++
			}
		}

		nodes, _, err := client.Of(cl, api.Nodes).List(ctx, "", nil)
		for _, n := range nodes {
			all += fmt.Sprintln(n.Meta.Name, n.Status.Health)
			if n.Status.Health.Verdict == api.VerdictReady {
				ready++
			}
		}

		return ready, all, err
	}

	var before, after string

	c.Await("three pods and three nodes are ready", func(ctx context.Context) (bool, error) {
		ready, all, err := state(ctx)
		before = all

		return ready == 6, err
	})

	c.Server.Kill()
	time.Sleep(6 * time.Second) // longer than all health signals take to fail
	c.Server.Start()
	time.Sleep(15 * time.Second) // longer than a new leader waits before it evaluates the health of nodes

	err := retryUnready(t, func() (err error) {
		_, after, err = state(t.Context())
		return err
	})
	if err != nil || after != before {
		t.Errorf("after the restart: got\n%s(%v), want as before\n%s", after, err, before)

		for _, ring := range mustList(t, cl, api.EventRings) {
			t.Logf("events of %s: %+v", ring.Meta.Name, ring.Spec.Entries)
		}
	}
}

// TestLogsAndExec checks streams from the user through the server and the tunnel to the
// agent, and their errors.
func TestLogsAndExec(t *testing.T) {
	t.Parallel()
	c := Start(t, Config{Nodes: 1})
	cl := c.Client()

	mustCreate(t, cl, api.Apps, &api.App{
		Meta: api.Meta{Name: "web", Namespace: api.DefaultNamespace},
		Spec: api.AppSpec{PodTemplate: api.PodTemplate{Container: api.Container{Image: "nginx:1.27"}}},
	})

	pod := c.awaitOnlyPod()
	path := client.Path(api.Pods.Info(), pod.Meta.Namespace, pod.Meta.Name)

	logs := func() (string, error) {
		resp, err := cl.Do(t.Context(), client.Request{Method: http.MethodGet, Path: path + "/logs"})
		if err != nil {
			return "", err
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)

		return string(b), err
	}
	c.Await("the log has the first line", func(context.Context) (bool, error) {
		got, err := logs()
		return strings.Contains(got, "listening"), err
	})

	roots, err := pki.LoadRoots(c.CAFile())
	if err != nil {
		t.Fatal(err)
	}

	r, err := http.NewRequest(http.MethodPost, c.URL()+path+"/exec?command=echo&command=hello", nil)
	if err != nil {
		t.Fatal(err)
	}

	r.Header.Set("Authorization", "Bearer "+c.Token())

	conn, err := tunnel.Dial(t.Context(), c.Addr(), roots, r, tunnel.ExecProtocol)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	frames := tunnel.NewFrames(conn)
	out := ""
	for {
		kind, b, err := frames.Read()
		if err != nil {
			t.Fatalf("after %q: %v", out, err)
		}

		if kind == tunnel.FrameExit {
			if string(b) != `{"code":0}` {
				t.Errorf("exec exited with %s, want code 0", b)
			}

			break
		}

		out += string(b)
	}

	if out != "hello\n" {
		t.Errorf("exec printed %q, want hello", out)
	}

	c.Nodes["w1"].Agent.Kill()
	c.Await("the node is disconnected", func(context.Context) (bool, error) {
		_, err := logs()
		return api.Is(err, api.Unready) && strings.Contains(err.Error(), "node w1 is not connected"), nil
	})
}
