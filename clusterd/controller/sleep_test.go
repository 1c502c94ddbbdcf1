package controller

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// sleepySpec is an app that sleeps after ten minutes. Its verbs take the image, scale.max and more attributes.
const sleepySpec = `{"image":%q,"ports":{"http":"8080"},"scale":{"min":0,"max":%d,"requests":20,"idle":"10m"}%s}`

// fakeEdges answers for all edges about the service web. They follow its endpoints at once.
type fakeEdges struct {
	mu          sync.Mutex
	open        int
	usedAt      time.Time
	isBehind    bool // they keep using the pods
	unreachable []string
}

func (e *fakeEdges) change(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()

	f()
}

func (e *fakeEdges) setOpen(n int) {
	e.change(func() {
		e.open = n
		e.usedAt = time.Now()
	})
}

func (e *fakeEdges) wrap(tc *testCluster, next http.Handler) http.Handler {
	e.usedAt = time.Now()

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/demand" {
			next.ServeHTTP(w, r)
			return
		}

		service, _ := client.Of(tc.client, api.Services).Get(r.Context(), tc.ns, "web")

		e.change(func() {
			d := api.Demand{Namespace: tc.ns, Service: "web", Open: e.open, Average: e.open * 1000}
			d.HasPods = e.isBehind || api.Deref(service).Status.Endpoints > 0

			if e.open == 0 {
				d.IdleSeconds = int(time.Since(e.usedAt).Seconds())
			}

			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(api.DemandAnswer{Items: []api.Demand{d}, Unreachable: e.unreachable})
		})
	})
}

// runSleepyCluster runs f with the app web behind a route, after its first rollout.
func runSleepyCluster(t *testing.T, s *faults, spec string, f func(*testCluster, *fakeEdges)) {
	edges := new(fakeEdges)
	wrap := func(tc *testCluster, next http.Handler) http.Handler { return edges.wrap(tc, s.wrap(tc, next)) }

	runFaultyCluster(t, 2, s, wrap, func(tc *testCluster) {
		tc.putSpec(api.Services.Info(), "web", `{"app":"web","ports":{"http":{"port":80}}}`)
		tc.putSpec(api.Routes.Info(), "web", `{"service":"web","hosts":["web.test"],"http":"only"}`)
		tc.requirePhase(tc.rollOut("web", spec, time.Minute), api.RolloutComplete)
		tc.requireReady("", 1)
		f(tc, edges)
	})
}

func (tc *testCluster) putSpec(kind api.Info, name, spec string) {
	tc.t.Helper()

	body := json.RawMessage(`{"spec":` + spec + `}`)
	if err := tc.client.Call(tc.ctx, http.MethodPut, client.Path(kind, tc.ns, name), nil, body, nil); err != nil {
		tc.t.Fatal(err)
	}
}

// wakeWeb asks for a wake like the edge of node w1.
func (tc *testCluster) wakeWeb() {
	tc.t.Helper()

	node := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleNode, Name: "w1"}))
	request := api.WakeRequest{Services: []api.Ref{api.Services.Ref(tc.ns, "web")}}

	if err := node.Call(tc.ctx, http.MethodPost, "/v1/nodes/w1/wake", nil, request, nil); err != nil {
		tc.t.Fatal(err)
	}
}

func (tc *testCluster) waitForSleep(within time.Duration) {
	tc.t.Helper()
	tc.waitForStored("the app sleeps without pods", within, func() bool {
		return tc.getApp("web").Status.IsSleeping() && len(tc.listPods()) == 0
	})
}

// requireWhy requires that the object web is healthy, and that its summary has a text.
func (tc *testCluster) requireWhy(kind api.Info, want string) {
	tc.t.Helper()
	tc.requireState(kind, api.StateHealthy, want)
}

func (tc *testCluster) requireState(kind api.Info, state, want string) {
	tc.t.Helper()

	var x api.Explanation

	err := tc.client.Call(tc.ctx, http.MethodGet, client.Path(kind, tc.ns, "web")+"/why", nil, nil, &x)
	if err != nil || x.State != state || !strings.Contains(x.Summary, want) {
		tc.t.Fatalf("why %s/web = %+v (%v), want it %s and %q", kind.Plural, x, err, state, want)
	}
}

func TestIdleAppSleepsAndWakes(t *testing.T) {
	for name, more := range map[string]string{
		"stateless":     "",
		"without surge": `,"update":{"surge":0}`,
		"stateful":      `,"stateful":{},"mounts":{"/data":{"volume":"data","size":"1Gi"}}`,
	} {
		t.Run(name, func(t *testing.T) {
			s := new(faults)
			runSleepyCluster(t, s, fmt.Sprintf(sleepySpec, "good:1", 3, more), func(tc *testCluster, edges *fakeEdges) {
				edges.setOpen(1) // a websocket
				time.Sleep(15 * time.Minute)
				edges.setOpen(0)
				time.Sleep(9 * time.Minute)
				tc.requireReady("", 1)

				s.deaths.Notify() // the next leader does not start the idle time again
				tc.waitForSleep(2 * time.Minute)
				tc.requireWhy(api.Apps.Info(), "sleeping")
				tc.requireWhy(api.Services.Info(), "sleeping")

				revision := tc.getApp("web").Meta.Revision
				s.deaths.Notify()
				time.Sleep(5 * time.Minute)

				if got := tc.getApp("web"); got.Meta.Revision != revision {
					t.Errorf("the sleeping app has changed: %+v", got.Status)
				}

				tc.wakeWeb()
				tc.waitFor("the app has a pod", 100*time.Millisecond, func() bool { return len(tc.listPods()) == 1 })
				tc.waitFor("the pod is ready", 10*time.Second, func() bool { return tc.countReady("") == 1 })

				if tc.listPods()[0].Spec.Wake == nil {
					t.Error("the pod is not marked as awaited")
				}

				time.Sleep(9 * time.Minute) // no edge has had a request, as after a forged wake
				tc.requireReady("", 1)
				tc.waitForSleep(2 * time.Minute)
				tc.requireGeneration("web", 1)
			})
		})
	}
}

// TestPodStaysUntilEdgesConfirmTheSleep checks the race between a request and the sleep.
func TestPodStaysUntilEdgesConfirmTheSleep(t *testing.T) {
	for name, interrupt := range map[string]func(*testCluster, *fakeEdges){
		"a request has reached the pod": func(_ *testCluster, e *fakeEdges) { e.setOpen(1) },
		"a request is held":             func(tc *testCluster, _ *fakeEdges) { tc.wakeWeb() },
		"an edge is silent": func(_ *testCluster, e *fakeEdges) {
			e.change(func() { e.unreachable = []string{"w2"} })
		},
	} {
		t.Run(name, func(t *testing.T) {
			spec := fmt.Sprintf(sleepySpec, "good:1", 3, "")
			runSleepyCluster(t, &faults{}, spec, func(tc *testCluster, edges *fakeEdges) {
				uid := tc.listPods()[0].Meta.UID
				countEndpoints := func() int {
					service, _ := client.Of(tc.client, api.Services).Get(tc.ctx, tc.ns, "web")
					return service.Status.Endpoints
				}

				edges.change(func() { edges.isBehind = true })
				tc.waitForStored("the endpoints drain", 11*time.Minute, func() bool { return countEndpoints() == 0 })
				time.Sleep(time.Minute)

				interrupt(tc, edges)
				edges.change(func() { edges.isBehind = false })
				tc.waitForStored("the endpoints are back", 10*time.Second, func() bool { return countEndpoints() == 1 })

				if pods := tc.listPods(); len(pods) != 1 || pods[0].Meta.UID != uid || pods[0].Meta.IsDeleting() {
					t.Errorf("the app has the pods %+v, want its first one", pods)
				}
			})
		})
	}
}

func TestWakeKeepsPodWhileTheCacheIsStale(t *testing.T) {
	s := new(faults)
	runSleepyCluster(t, s, fmt.Sprintf(sleepySpec, "good:1", 3, ""), func(tc *testCluster, edges *fakeEdges) {
		edges.change(func() { edges.isBehind = true })
		tc.waitForStored("the app sleeps", 11*time.Minute, func() bool { return tc.getApp("web").Status.IsSleeping() })
		time.Sleep(time.Second)

		s.stallFeed(15 * time.Second)
		tc.wakeWeb()
		edges.change(func() { edges.isBehind = false })
		time.Sleep(10 * time.Second)
		tc.requireReady("", 1)
	})
}

func TestWokenPodPrefersTheNodeWithItsImage(t *testing.T) {
	runSleepyCluster(t, &faults{}, fmt.Sprintf(sleepySpec, "good:1", 3, ""), func(tc *testCluster, _ *fakeEdges) {
		node := tc.listPods()[0].Spec.Node
		tc.waitForSleep(11 * time.Minute)

		filler := fmt.Sprintf(`{"image":"good:1","cpu":"1500m","placement":{"require":{"zone":"z%s"}}}`, node[1:])
		tc.rollOut("filler", filler, time.Minute)
		tc.wakeWeb()
		tc.waitFor("both apps are ready", 10*time.Second, func() bool { return tc.countReady("") == 2 })

		for _, pod := range tc.listPods() {
			if pod.Spec.Node != node {
				t.Errorf("pod %s is on %s, want %s", pod.Meta.Name, pod.Spec.Node, node)
			}
		}
	})
}

func TestSilentEdgeKeepsAppAwake(t *testing.T) {
	runSleepyCluster(t, &faults{}, fmt.Sprintf(sleepySpec, "good:1", 3, ""), func(tc *testCluster, edges *fakeEdges) {
		edges.change(func() { edges.unreachable = []string{"w2"} })
		time.Sleep(12 * time.Minute)
		tc.requireWhy(api.Apps.Info(), "the edge of node w2 does not answer")

		edges.change(func() { edges.unreachable = nil })
		tc.waitForSleep(time.Minute)
	})
}

func TestRolloutOfSleepingAppStartsPod(t *testing.T) {
	runSleepyCluster(t, &faults{}, fmt.Sprintf(sleepySpec, "good:1", 3, ""), func(tc *testCluster, _ *fakeEdges) {
		tc.waitForSleep(11 * time.Minute)
		tc.requirePhase(
			tc.rollOut("web", fmt.Sprintf(sleepySpec, "bad:1", 3, ""), 5*time.Minute),
			api.RolloutRolledBack,
		)

		tc.waitForSleep(12 * time.Minute)
		tc.requirePhase(tc.rollOut("web", fmt.Sprintf(sleepySpec, "good:2", 3, ""), time.Minute), api.RolloutComplete)
		tc.requireReady("", 1)

		// A canary runs beside the previous version, and keeps the app awake.
		tc.waitForSleep(11 * time.Minute)
		tc.applyApp("web", fmt.Sprintf(sleepySpec, "good:3", 3, `,"update":{"canary":1}`))
		time.Sleep(12 * time.Minute)
		tc.requireReady("", 2)
	})
}

func TestAppFollowsItsRequests(t *testing.T) {
	runSleepyCluster(t, &faults{}, fmt.Sprintf(sleepySpec, "good:1", 5, ""), func(tc *testCluster, edges *fakeEdges) {
		edges.setOpen(70)
		tc.waitForStored("four pods", time.Minute, func() bool { return tc.countReady("") == 4 })

		edges.setOpen(30)
		tc.waitForStored("two pods", 6*time.Minute, func() bool { return tc.countReady("") == 2 })

		edges.setOpen(0)
		tc.waitForSleep(11 * time.Minute)
	})
}

func TestAppKnowsThatNoRouteLeadsToIt(t *testing.T) {
	runSleepyCluster(t, &faults{}, fmt.Sprintf(sleepySpec, "good:1", 3, ""), func(tc *testCluster, _ *fakeEdges) {
		tc.waitForSleep(11 * time.Minute)

		for _, c := range []struct {
			rule         string
			wantUnrouted bool
		}{
			{`{"service":"other","mirror":{"web":100}}`, true},
			{`{"services":{"other":1,"web":1}}`, false},
			{`{"service":"other","errors":{"service":"web","statuses":[503]}}`, true},
			{`{"service":"other","auth":{"service":"default/web"}}`, false},
			{`{"services":{"other":1,"web":0}}`, true},
		} {
			tc.putSpec(api.Routes.Info(), "web", `{"hosts":["web.test"],"http":"only","paths":{"/":`+c.rule+`}}`)
			tc.waitFor(fmt.Sprint("unrouted is ", c.wantUnrouted, " with ", c.rule), time.Second, func() bool {
				return tc.getApp("web").Status.Unrouted == c.wantUnrouted
			})
		}

		tc.requireWhy(api.Apps.Info(), "no route leads to the app")
	})
}
