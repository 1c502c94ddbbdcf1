package controller

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// visitors send requests to random ready pods of the app web, and answer for the edges.
type visitors struct {
	mu       sync.Mutex
	fails    func(pod *api.Pod) bool
	requests []visit
	isSilent bool // no edge answers
	faults   faults
}

type visit struct {
	at     time.Time
	pod    *api.Pod
	failed bool
}

// failsWithTag500 fails the requests to pods of the image good:500.
func failsWithTag500(pod *api.Pod) bool { return strings.HasPrefix(pod.Spec.Image, "good:500") }

func (v *visitors) change(f func()) {
	v.mu.Lock()
	defer v.mu.Unlock()

	f()
}

func (v *visitors) run(ctx context.Context, tc *testCluster, interval time.Duration) {
	random := rand.New(rand.NewPCG(1, 1))

	for wait.Sleep(ctx, interval) == nil {
		pods, _, _ := client.Of(tc.client, api.Pods).List(ctx, tc.ns, nil)
		if pods = slices.DeleteFunc(pods, func(p *api.Pod) bool { return !api.AcceptsConnections(p) }); len(pods) > 0 {
			pod := pods[random.IntN(len(pods))]
			v.change(func() { v.requests = append(v.requests, visit{time.Now(), pod, v.fails(pod)}) })
		}
	}
}

func (v *visitors) wrap(_ *testCluster, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/v1/responses":
			query, _ := api.ParseResponsesQuery(r.URL.Query())
			v.change(func() { _ = json.NewEncoder(w).Encode(v.answer(query)) })
		case strings.HasSuffix(r.URL.Path, "/log-tail"):
			_ = json.NewEncoder(w).Encode(api.LogTail{Log: []string{`"GET /cart?token=secret HTTP/1.1" 500`}})
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func (v *visitors) answer(query api.ResponsesQuery) (answer api.ResponsesAnswer) {
	if v.isSilent {
		return api.ResponsesAnswer{Unreachable: []string{"w1"}}
	}

	answer.Failing = []api.Ref{api.Routes.Ref(api.DefaultNamespace, "web")}

	for _, ref := range query.Objects {
		byRevision := map[string]api.Responses{}

		for _, r := range slices.Backward(v.requests) {
			count := api.ResponseCount{Age: int(time.Now().Unix() - r.at.Unix()), Requests: 1}
			if count.Age >= api.ResponseSeconds {
				break
			}

			revision := ""
			if ref.Kind == api.Apps.Name {
				revision = r.pod.Spec.Revision
			}

			item := byRevision[revision]
			if r.failed {
				count.Failed = 1
				count.FailedPaths = 0b111
				item.LastFailure = api.FailedRequest{
					Method: "GET",
					Path:   "/cart",
					Status: 500,
					App:    "web",
					Pod:    r.pod.Meta.Name,
				}
			}

			if last := len(item.Seconds) - 1; last >= 0 && item.Seconds[last].Age == count.Age {
				item.Seconds[last] = item.Seconds[last].Plus(count)
			} else {
				item.Seconds = append(item.Seconds, count)
			}

			item.Object = ref
			item.Revision = revision
			byRevision[revision] = item
		}

		for _, item := range byRevision {
			answer.Items = append(answer.Items, item)
		}
	}

	return answer
}

// visitedSpec takes the tag of the image, and more attributes.
const visitedSpec = `{"image":"good:%s","ports":{"http":"8080"},"health":{"http":"/"}%s}`

// runVisitedCluster runs f with the app web behind a route, which has had five requests a second for a while.
func runVisitedCluster(t *testing.T, more string, f func(*testCluster, *visitors)) {
	v := &visitors{fails: failsWithTag500}

	runFaultyCluster(t, 2, &v.faults, v.wrap, func(tc *testCluster) {
		if strings.Contains(more, oneGPU) {
			tc.reportDevices(api.Devices{api.NvidiaGPU: 1})
		}

		tc.putSpec(api.Services.Info(), "web", `{"app":"web","ports":{"http":{"port":80}}}`)
		tc.putSpec(api.Routes.Info(), "web", `{"service":"web","hosts":["web.test"],"http":"only"}`)
		tc.requirePhase(tc.rollOut("web", fmt.Sprintf(visitedSpec, "1", more), time.Minute), api.RolloutComplete)

		ctx, cancel := context.WithCancel(tc.ctx)

		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()

		running.Go(func() { v.run(ctx, tc, 200*time.Millisecond) })
		time.Sleep(10 * time.Second)
		f(tc, v)
	})
}

func TestReleaseThatFailsRequests(t *testing.T) {
	for name, c := range map[string]struct {
		more string
		want api.RolloutPhase
	}{
		"one replica":         {"", api.RolloutRolledBack},
		"six replicas":        {`,"replicas":6`, api.RolloutRolledBack},
		"old pod stops first": {`,"update":{"surge":0}`, api.RolloutRolledBack},
		"recreate":            {`,"replicas":2,"update":{"strategy":"recreate"}`, api.RolloutRolledBack},
		"per node":            {`,"per_node":true`, api.RolloutRolledBack},
		"only GPU":            {"," + oneGPU, api.RolloutRolledBack},
		"stateful":            {`,"replicas":2,"stateful":{}`, api.RolloutPaused},
		"canary":              {`,"replicas":6,"update":{"canary":1,"auto_promote":"1s"}`, api.RolloutRolledBack},
		"short deadline":      {`,"replicas":6,"update":{"deadline":"2s"}`, api.RolloutRolledBack},
		"pause":               {`,"update":{"on_failure":"pause"}`, api.RolloutPaused},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "one replica" && name != "canary" {
				testkit.SkipIfRacing(t, "two other cases run the same goroutines")
			}

			runVisitedCluster(t, c.more, func(tc *testCluster, _ *visitors) {
				ro := tc.rollOut("web", fmt.Sprintf(visitedSpec, "500", c.more), 2*time.Minute)
				tc.requireFailure(ro, c.want, api.ReasonRequestsFailed)

				text := strings.Join(explain.CauseLines(ro.Cause), "\n")
				if !strings.Contains(text, "(GET /cart: 500)") || !strings.Contains(text, `"GET /cart HTTP/1.1" 500`) {
					t.Errorf("got %q, want the request, and the log without the query", text)
				}

				tc.requirePhase(
					tc.rollOut("web", fmt.Sprintf(visitedSpec, "2", c.more), 2*time.Minute),
					api.RolloutComplete,
				)
			})
		})
	}
}

func TestRetryOfPausedReleaseFailsAgain(t *testing.T) {
	const more = `,"stateful":{}`

	runVisitedCluster(t, more, func(tc *testCluster, _ *visitors) {
		failed := tc.rollOut("web", fmt.Sprintf(visitedSpec, "500", more), time.Minute)
		tc.requireFailure(failed, api.RolloutPaused, api.ReasonRequestsFailed)
		time.Sleep(api.ResponseSeconds * time.Second) // the edges forget the healthy revision

		app := tc.getApp("web")
		app.Status.Intent.Restart = api.Now()

		if _, err := client.Of(tc.client, api.Apps).PutPart(tc.ctx, app, "intent"); err != nil {
			t.Fatal(err)
		}

		time.Sleep(20 * time.Second)
		tc.requireFailure(
			tc.getApp("web").Status.RolloutOfNumber(failed.Number+1),
			api.RolloutPaused,
			api.ReasonRequestsFailed,
		)
	})
}

func TestReleaseIsNotHeldBack(t *testing.T) {
	for name, c := range map[string]struct {
		tag, more string
		prepare   func(*visitors)
	}{
		"good":   {"2", "", func(*visitors) {}},
		"outage": {"2", "", func(v *visitors) { v.fails = func(*api.Pod) bool { return true } }},
		"repair": {"2", "", func(v *visitors) {
			v.fails = func(p *api.Pod) bool { return strings.HasPrefix(p.Spec.Image, "good:1") }
		}},
		"silent edges": {"500", "", func(v *visitors) { v.isSilent = true }},
		"turned off":   {"500", `,"update":{"check_requests":false}`, func(*visitors) {}},
	} {
		t.Run(name, func(t *testing.T) {
			runVisitedCluster(t, "", func(tc *testCluster, v *visitors) {
				v.change(func() { c.prepare(v) })

				// The pod starts for a second, and proves itself for five.
				ro := tc.rollOut("web", fmt.Sprintf(visitedSpec, c.tag, c.more), 7*time.Second)
				tc.requirePhase(ro, api.RolloutComplete)
			})
		})
	}
}

func TestSuspiciousReleaseWaitsForBoundedTime(t *testing.T) {
	const more = `,"replicas":4,"update":{"deadline":"10s"}`

	runVisitedCluster(t, more, func(tc *testCluster, v *visitors) {
		generation := tc.applyApp("web", fmt.Sprintf(visitedSpec, "500", more))
		tc.waitFor("the rollout is suspicious", 10*time.Second, func() bool {
			return !tc.getApp("web").Status.Rollout.SuspectSince.IsZero()
		})
		v.change(func() { v.isSilent = true })
		time.Sleep(55 * time.Second)

		if st := tc.getApp(
			"web",
		).Status; st.Updated != 1 || st.Ready != 5 ||
			!strings.Contains(st.Message, "waits for more") {
			t.Errorf(
				"got %d new and %d ready pods, and %q; want 1 beside all old ones, and why",
				st.Updated,
				st.Ready,
				st.Message,
			)
		}

		tc.requirePhase(tc.waitForRollout("web", generation, 20*time.Second), api.RolloutComplete)
	})
}

// The new pod fails requests while no leader runs, and is old enough to replace the other one when the next starts.
func TestNewLeaderAsksEdgesBeforeItContinues(t *testing.T) {
	runVisitedCluster(t, "", func(tc *testCluster, v *visitors) {
		v.change(func() { v.isSilent = true })

		generation := tc.applyApp("web", fmt.Sprintf(visitedSpec, "500", ""))
		time.Sleep(4 * time.Second)
		v.faults.deaths.Notify()
		time.Sleep(10 * time.Second)

		v.change(func() { v.isSilent = false })
		tc.requireFailure(
			tc.waitForRollout("web", generation, 5*time.Second),
			api.RolloutRolledBack,
			api.ReasonRequestsFailed,
		)
	})
}

func TestHeldCanaryIsStillJudged(t *testing.T) {
	const more = `,"update":{"canary":1}`

	runVisitedCluster(t, more, func(tc *testCluster, v *visitors) {
		generation := tc.applyApp("web", fmt.Sprintf(visitedSpec, "2", more))
		time.Sleep(90 * time.Second)

		v.change(func() { v.fails = func(p *api.Pod) bool { return strings.HasPrefix(p.Spec.Image, "good:2") } })
		tc.requireFailure(
			tc.waitForRollout("web", generation, 30*time.Second),
			api.RolloutRolledBack,
			api.ReasonRequestsFailed,
		)
	})
}

func TestFailingRouteIsExplainedUntilRepaired(t *testing.T) {
	runVisitedCluster(t, "", func(tc *testCluster, v *visitors) {
		isFailing := func(kind api.Info) bool {
			var x api.Explanation
			if err := tc.client.Call(
				tc.ctx,
				http.MethodGet,
				client.Path(kind, tc.ns, "web")+"/why",
				nil,
				nil,
				&x,
			); err != nil {
				t.Fatal(err)
			}

			return slices.ContainsFunc(
				x.Causes,
				func(c api.ObjectCause) bool { return c.Reason == api.ReasonRequestsFailed },
			) &&
				x.State != api.StateHealthy
		}

		v.change(func() { v.fails = func(*api.Pod) bool { return true } })
		tc.waitFor("the app fails", 40*time.Second, func() bool { return isFailing(api.Apps.Info()) })

		v.change(func() { v.isSilent = true })
		time.Sleep(30 * time.Second)

		if !isFailing(api.Routes.Info()) {
			t.Error("the route is healthy, although no edge has reported a repair")
		}

		v.change(func() {
			v.isSilent = false
			v.fails = failsWithTag500
		})
		tc.waitFor("the app is healthy", 25*time.Second, func() bool { return !isFailing(api.Apps.Info()) })
	})
}
