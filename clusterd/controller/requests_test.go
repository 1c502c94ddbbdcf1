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

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/service"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/objectlist"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// visitors send requests to random ready pods of the app web, and answer for the edges.
type visitors struct {
	mu       sync.Mutex
	fails    func(pod *api.Pod) bool
	refuses  func(pod *api.Pod) bool // with 404; may be nil
	requests []visit
	isSilent bool // no edge answers
	isBroken bool // the question about front pages fails
	// frontPage returns the status of the front page at a pod. It is 200 if that is nil.
	frontPage func(pod *api.Pod) int
	faults    faults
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
		pods, unexposed := listServing(ctx, tc)
		if len(pods) == 0 {
			pods = unexposed
		}

		if len(pods) > 0 {
			pod := pods[random.IntN(len(pods))]
			v.change(func() { v.requests = append(v.requests, visit{time.Now(), pod, v.fails(pod)}) })
		}
	}
}

// listServing returns the ready pods of the app web, apart from those that get no visitors yet.
func listServing(ctx context.Context, tc *testCluster) (serving, unexposed []*api.Pod) {
	app, err := client.Of(tc.client, api.Apps).Get(ctx, tc.ns, "web")
	if err != nil {
		return nil, nil
	}

	pods, _, _ := client.Of(tc.client, api.Pods).List(ctx, tc.ns, nil)
	for _, pod := range pods {
		switch {
		case !api.AcceptsConnections(pod):
		case slices.Contains(service.DescribeRolloutToEdges(app).Unexposed, pod.Spec.Revision):
			unexposed = append(unexposed, pod)
		default:
			serving = append(serving, pod)
		}
	}

	return serving, unexposed
}

func (v *visitors) wrap(tc *testCluster, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/v1/responses":
			query, _ := api.ParseResponsesQuery(r.URL.Query())
			v.change(func() { _ = json.NewEncoder(w).Encode(v.answer(query)) })
		case r.URL.Path == "/v1/front-pages":
			revision := r.FormValue("revision")
			pods, unexposed := listServing(r.Context(), tc)
			pods = append(
				pods,
				slices.DeleteFunc(unexposed, func(p *api.Pod) bool { return p.Spec.Revision != revision })...)
			v.change(func() {
				if v.isBroken {
					w.WriteHeader(http.StatusBadRequest)
				}

				_ = json.NewEncoder(w).Encode(v.compareFrontPages(pods, revision))
			})
		case strings.HasSuffix(r.URL.Path, "/log-tail"):
			_ = json.NewEncoder(w).Encode(api.LogTail{Log: []string{`"GET /cart?token=secret HTTP/1.1" 500`}})
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func (v *visitors) compareFrontPages(pods []*api.Pod, revision string) api.FrontPagesAnswer {
	if v.isSilent {
		return api.FrontPagesAnswer{}
	}

	page := api.FrontPage{URL: "web.test/"}

	for _, pod := range pods {
		result := api.PageResult{Status: http.StatusOK}
		if v.frontPage != nil {
			result.Status = v.frontPage(pod)
		}

		if pod.Spec.Revision == revision {
			page.New, page.Pod = result, pod.Meta.Name
		} else {
			page.Old = result
		}
	}

	return api.FrontPagesAnswer{Items: []api.FrontPage{page}}
}

func (v *visitors) answer(query api.ResponsesQuery) (answer api.ResponsesAnswer) {
	if v.isSilent {
		return api.ResponsesAnswer{Unreachable: []string{"w1"}}
	}

	answer.Failing = []api.Ref{api.Routes.Ref(api.DefaultNamespace, "web")}

	for _, ref := range query.Objects {
		byRevision := map[string]api.Responses{}

		for _, r := range slices.Backward(v.requests) {
			count := api.ResponseCount{Age: int(time.Now().Unix() - r.at.Unix()), Requests: 1, Spread: 1}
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
				count.SpreadFailed = 1
				item.LastFailure = api.FailedRequest{
					Method: "GET",
					Path:   "/cart",
					Status: 500,
					App:    "web",
					Pod:    r.pod.Meta.Name,
				}
			}

			if v.refuses != nil && v.refuses(r.pod) {
				count.ClientErrors = 1
				item.LastClientError = api.FailedRequest{Method: "GET", Path: "/products/7", Status: 404}
			}

			if last := len(item.Seconds) - 1; last >= 0 && item.Seconds[last].Age == count.Age {
				item.Seconds[last] = item.Seconds[last].Plus(count)
			} else {
				item.Seconds = append(item.Seconds, count)
			}

			item.Object = ref
			item.Revision = revision

			if ref.Kind == api.Routes.Name {
				item.App = "web"
			}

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

		if more == withVolume {
			tc.putSpec(api.Volumes.Info(), "data", `{"size":"64Mi"}`)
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
		"old pod stops first": {`,"update":{"surge":0}`, api.RolloutComplete},
		"recreate":            {`,"replicas":2,"update":{"strategy":"recreate"}`, api.RolloutComplete},
		"per node":            {`,"per_node":true`, api.RolloutRolledBack},
		"only GPU":            {"," + oneGPU, api.RolloutComplete},
		"stateful":            {`,"replicas":2,"stateful":{}`, api.RolloutPaused},
		"volume":              {withVolume, api.RolloutComplete},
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
				if c.want == api.RolloutComplete { // no old pod has run beside the new one
					tc.requireWarning(ro, "(GET /cart: 500)")
					return
				}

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

// requireWarning requires a complete rollout with a warning that contains a text.
func (tc *testCluster) requireWarning(ro *api.Rollout, text string) {
	tc.t.Helper()
	tc.requirePhase(ro, api.RolloutComplete)

	if got := strings.Join(explain.ListCheckWarnings(ro.Checks), "; "); !strings.Contains(got, text) {
		tc.t.Errorf("got the warnings %q, want one with %q", got, text)
	}
}

// withVolume lets the app write to the volume data.
const withVolume = `,"mounts":{"/data":{"volume":"data"}}`

func TestReleaseThatBreaksItsFrontPage(t *testing.T) {
	for name, c := range map[string]struct {
		more string
		want api.RolloutPhase
	}{
		"one replica":         {"", api.RolloutRolledBack},
		"no proof":            {`,"replicas":4,"update":{"healthy_for":"0s"}`, api.RolloutRolledBack},
		"old pod stops first": {`,"update":{"surge":0}`, api.RolloutRolledBack},
		"recreate":            {`,"update":{"strategy":"recreate"}`, api.RolloutRolledBack},
		"stateful":            {`,"stateful":{}`, api.RolloutPaused},
		"volume":              {withVolume, api.RolloutPaused},
		"canary":              {`,"update":{"canary":1}`, api.RolloutRolledBack},
		"turned off":          {`,"update":{"check_requests":false}`, api.RolloutComplete},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "one replica" {
				testkit.SkipIfRacing(t, "another case runs the same goroutines")
			}

			runVisitedCluster(t, c.more, func(tc *testCluster, v *visitors) {
				v.change(func() { v.frontPage = answerTag403 })

				ro := tc.rollOut("web", fmt.Sprintf(visitedSpec, "403", c.more), time.Minute)
				if c.want == api.RolloutComplete {
					tc.requirePhase(ro, c.want)
					return
				}

				tc.requireFailure(ro, c.want, api.ReasonRequestsFailed)

				if !strings.Contains(ro.Cause.Message, "web.test/ (403)") || len(ro.Cause.Log) == 0 ||
					ro.Checks != nil {
					t.Errorf(
						"got %+v and %+v, want the page and the log of a revision without visitors",
						ro.Cause,
						ro.Checks,
					)
				}

				if c.want == api.RolloutPaused { // no old pod is left to compare with
					tc.requireFailure(tc.retry(ro), c.want, api.ReasonRequestsFailed)

					ro = tc.rollOut("web", fmt.Sprintf(visitedSpec, "403-too", c.more), time.Minute)
					tc.requireFailure(ro, c.want, api.ReasonRequestsFailed)
				}
			})
		})
	}
}

// answerTag403 breaks the front page of the image good:403.
func answerTag403(pod *api.Pod) int {
	if strings.HasPrefix(pod.Spec.Image, "good:403") {
		return http.StatusForbidden
	}

	return http.StatusOK
}

func TestReleaseSaysWhatWasChecked(t *testing.T) {
	runVisitedCluster(t, "", func(tc *testCluster, _ *visitors) {
		ro := tc.rollOut("web", fmt.Sprintf(visitedSpec, "2", ""), 7*time.Second)

		if c := ro.Checks; c == nil || len(c.FrontPages) != 1 || c.Requests == 0 ||
			len(explain.ListCheckWarnings(c)) > 0 {
			t.Errorf("got the checks %+v, want a front page, requests and no warning", c)
		}
	})
}

func TestUndoIsNotJudged(t *testing.T) {
	runVisitedCluster(t, "", func(tc *testCluster, v *visitors) {
		earlier := tc.rollOut("web", fmt.Sprintf(visitedSpec, "403", ""), time.Minute)
		tc.rollOut("web", fmt.Sprintf(visitedSpec, "2", ""), time.Minute)
		v.change(func() { v.frontPage = answerTag403 })

		apps := client.Edit(tc.client, api.Apps)

		declared, err := apps.GetDeclared(tc.ctx, tc.ns, "web")
		if err != nil {
			t.Fatal(err)
		}

		declared.Spec = earlier.Spec

		undone, err := apps.RestoreRollout(tc.ctx, declared, declared.Meta.Generation, earlier.Number)
		if err != nil {
			t.Fatal(err)
		}

		tc.requirePhase(tc.waitForRollout("web", undone.Meta.Generation, time.Minute), api.RolloutComplete)

		// The next change is judged again.
		tc.rollOut("web", fmt.Sprintf(visitedSpec, "3", ""), time.Minute)
		tc.requirePhase(tc.rollOut("web", fmt.Sprintf(visitedSpec, "403", ""), time.Minute), api.RolloutRolledBack)
	})
}

func TestRouteThatFailsAfterReleaseNamesIt(t *testing.T) {
	runVisitedCluster(t, "", func(tc *testCluster, v *visitors) {
		ro := tc.rollOut("web", fmt.Sprintf(visitedSpec, "2", ""), time.Minute)
		v.change(func() { v.fails = func(*api.Pod) bool { return true } })

		tc.waitFor("the route names the rollout", time.Minute, func() bool {
			var x api.Explanation

			err := tc.client.Call(
				tc.ctx,
				http.MethodGet,
				client.Path(api.Routes.Info(), tc.ns, "web")+"/why",
				nil,
				nil,
				&x,
			)

			return err == nil && slices.ContainsFunc(x.Causes, func(c api.Finding) bool {
				return strings.Contains(c.Message, fmt.Sprint("rollout of generation ", ro.Generation)) &&
					strings.Contains(c.Fix, "clusterd rollout undo app/web")
			})
		})
	})
}

func TestAcceptedVersionIsReleased(t *testing.T) {
	for name, more := range map[string]string{"rolled back": "", "paused": withVolume} {
		t.Run(name, func(t *testing.T) {
			runVisitedCluster(t, more, func(tc *testCluster, v *visitors) {
				v.change(func() { v.frontPage = answerTag403 })

				spec := fmt.Sprintf(visitedSpec, "403", more)

				failed := tc.rollOut("web", spec, time.Minute)
				lines := explain.FailureLines(new(api.Deref(failed.Cause)), tc.getApp("web").Ref())

				if !strings.Contains(strings.Join(lines, "\n"), "clusterd rollout promote app/web") {
					t.Fatalf("got the cause %+v, want the way out", failed.Cause)
				}

				time.Sleep(20 * time.Second)
				tc.putIntent(func(intent *api.Intent) { intent.Accept = tc.getApp("web").FindAcceptable().Number })
				time.Sleep(time.Second)

				tc.requirePhase(tc.rollOut("web", spec, time.Minute), api.RolloutComplete)

				if ro := tc.getApp("web").FindAcceptable(); ro != nil {
					t.Errorf("got the rollout %d, want none that is left to accept", ro.Number)
				}

				tc.requirePhase(
					tc.rollOut("web", fmt.Sprintf(visitedSpec, "2", more), time.Minute),
					api.RolloutComplete,
				)

				// That release has ended the acceptance.
				tc.requireFailure(tc.rollOut("web", spec, time.Minute), failed.Phase, api.ReasonRequestsFailed)
				time.Sleep(20 * time.Second)

				next := tc.rollOut("web", fmt.Sprintf(visitedSpec, "403-too", more), time.Minute)
				tc.requireFailure(next, failed.Phase, api.ReasonRequestsFailed)
			})
		})
	}
}

// forgetGate stores the rollouts of the app web as a leader without Rollout.Gate does, and starts the next leader.
func (tc *testCluster) forgetGate(v *visitors) {
	app := tc.getApp("web")

	app.Status.Rollout.Gate = ""
	for i := range app.Status.History {
		app.Status.History[i].Gate = ""
	}

	leader := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "loops"}))
	if _, err := client.Of(leader, api.Apps).PutStatus(tc.ctx, app); err != nil {
		tc.t.Fatal(err)
	}

	v.faults.deaths.Notify()
}

func TestRolloutWithoutStoredGateContinues(t *testing.T) {
	const canary, pause = `,"update":{"canary":1}`, `,"update":{"on_failure":"pause"}`

	promote := func(tc *testCluster, _ *visitors) { tc.putIntent(func(i *api.Intent) { i.Promote = 2 }) }
	accept := func(tc *testCluster, _ *visitors) { tc.putIntent(func(i *api.Intent) { i.Accept = 2 }) }
	fail := func(_ *testCluster, v *visitors) {
		v.change(func() { v.fails = func(p *api.Pod) bool { return strings.HasPrefix(p.Spec.Image, "good:2") } })
	}

	for name, c := range map[string]struct {
		tag, more string
		after     time.Duration
		state     api.GateState                 // at that time
		then      func(*testCluster, *visitors) // if the rollout waits for a user
		want      api.RolloutPhase
	}{
		"a broken front page": {"403", "", 4 * time.Second, api.GateSmokeTest, nil, api.RolloutRolledBack},
		"a good release":      {"2", `,"replicas":4`, 4 * time.Second, api.GateAnalysis, nil, api.RolloutComplete},
		"a good canary":       {"2", canary, time.Minute, api.GateAnalysis, promote, api.RolloutComplete},
		"a canary that fails": {"2", canary, time.Minute, api.GateAnalysis, fail, api.RolloutRolledBack},
		"a paused front page": {"403", pause, time.Minute, api.GateSmokeTestFailed, accept, api.RolloutComplete},
		"paused for requests": {"500", pause, time.Minute, api.GateFailed, accept, api.RolloutComplete},
	} {
		t.Run(name, func(t *testing.T) {
			runVisitedCluster(t, c.more, func(tc *testCluster, v *visitors) {
				v.change(func() { v.frontPage = answerTag403 })

				generation := tc.applyApp("web", fmt.Sprintf(visitedSpec, c.tag, c.more))
				time.Sleep(c.after)

				before := tc.getApp("web")
				if got := before.Status.Rollout.Gate; got != c.state {
					tc.t.Fatalf("got the state %s, want %s", got, c.state)
				}

				tc.forgetGate(v)

				if c.then != nil {
					time.Sleep(time.Minute)

					describe := func(app *api.App) string {
						ro := app.Status.Rollout
						return fmt.Sprint(ro.Number, ro.Phase, ro.HeldSince, service.DescribeRolloutToEdges(app))
					}
					if got, want := describe(tc.getApp("web")), describe(before); got != want {
						t.Errorf("got %s, want %s as before", got, want)
					}

					c.then(tc, v)
					time.Sleep(time.Second)
				}

				tc.requirePhase(tc.waitForRollout("web", generation, 2*time.Minute), c.want)
			})
		})
	}
}

func TestWaitingCanaryShowsWhatItRefuses(t *testing.T) {
	const more = `,"update":{"canary":1}`

	runVisitedCluster(t, more, func(tc *testCluster, v *visitors) {
		tc.applyApp("web", fmt.Sprintf(visitedSpec, "2", more))
		time.Sleep(70 * time.Second)

		v.change(func() { v.refuses = func(p *api.Pod) bool { return strings.HasPrefix(p.Spec.Image, "good:2") } })
		time.Sleep(5 * time.Second)
		v.change(func() { v.refuses = nil })
		time.Sleep(70 * time.Second)

		cluster := explain.Cluster{Objects: objectlist.New(), Now: api.Now()}
		x := cluster.Explain(tc.getApp("web"), explain.Inquiry{})
		namesPath := func(c api.Finding) bool { return strings.Contains(c.Message, "(GET /products/7: 404)") }

		if !slices.ContainsFunc(x.Causes, namesPath) {
			t.Errorf("got %+v, want the path that the canary has refused", x.Causes)
		}
	})
}

func TestRetryOfPausedReleaseWarns(t *testing.T) {
	const more = `,"replicas":2,"stateful":{}`

	runVisitedCluster(t, more, func(tc *testCluster, _ *visitors) {
		failed := tc.rollOut("web", fmt.Sprintf(visitedSpec, "500", more), time.Minute)
		tc.requireFailure(failed, api.RolloutPaused, api.ReasonRequestsFailed)

		if ro := tc.retry(failed); ro.Phase == api.RolloutComplete {
			tc.requireWarning(ro, "(GET /cart: 500)")
		} else {
			tc.requireFailure(ro, api.RolloutPaused, api.ReasonRequestsFailed)
		}
	})
}

// retry restarts the app web like an apply after a pause, and returns that rollout after 20 seconds.
func (tc *testCluster) retry(failed *api.Rollout) *api.Rollout {
	tc.putIntent(func(intent *api.Intent) { intent.Restart = api.Now() })
	time.Sleep(20 * time.Second)

	return tc.getApp("web").Status.RolloutOfNumber(failed.Number + 1)
}

func (tc *testCluster) putIntent(change func(*api.Intent)) {
	app := tc.getApp("web")
	change(&app.Status.Intent)

	if _, err := client.Of(tc.client, api.Apps).PutPart(tc.ctx, app, "intent"); err != nil {
		tc.t.Fatal(err)
	}
}

func TestAccidentDoesNotLetBrokenFrontPagePass(t *testing.T) {
	answer404 := func(pod *api.Pod) int {
		if strings.HasPrefix(pod.Spec.Image, "good:404") {
			return http.StatusNotFound
		}

		return http.StatusOK
	}

	for name, c := range map[string]struct {
		more     string
		accident func(*visitors)
	}{
		"the agent is down": {"", func(v *visitors) {
			v.change(func() { v.isSilent = true })
			time.Sleep(15 * time.Second)
			v.change(func() { v.isSilent = false })
		}},
		"the old pod fails once": {"", func(v *visitors) {
			statuses := map[int]int{http.StatusOK: http.StatusInternalServerError, http.StatusNotFound: http.StatusNotFound}

			v.change(func() { v.frontPage = func(pod *api.Pod) int { return statuses[answer404(pod)] } })
			time.Sleep(time.Second)
			v.change(func() { v.frontPage = answer404 })
		}},
		"the leader changes": {`,"update":{"surge":0}`, func(v *visitors) { v.faults.deaths.Notify() }},
	} {
		t.Run(name, func(t *testing.T) {
			runVisitedCluster(t, c.more, func(tc *testCluster, v *visitors) {
				v.change(func() { v.frontPage = answer404 })

				generation := tc.applyApp("web", fmt.Sprintf(visitedSpec, "404", c.more))
				time.Sleep(8 * time.Second)
				c.accident(v)

				ro := tc.waitForRollout("web", generation, 2*time.Minute)
				tc.requireFailure(ro, api.RolloutRolledBack, api.ReasonRequestsFailed)
			})
		})
	}
}

func TestReleaseGoesOnIfNoEdgeAnswers(t *testing.T) {
	runVisitedCluster(t, "", func(tc *testCluster, v *visitors) {
		v.change(func() { v.isBroken = true })

		ro := tc.rollOut("web", fmt.Sprintf(visitedSpec, "2", ""), 20*time.Second)
		if tc.requirePhase(ro, api.RolloutComplete); len(explain.ListCheckWarnings(ro.Checks)) != 1 {
			t.Errorf("got the checks %+v, want a warning", ro.Checks)
		}
	})
}

// The program answers 503 and then 404, each for less than its patience. Then it fails all pages but the first.
func TestSlowStarterIsStillJudgedByRequests(t *testing.T) {
	runVisitedCluster(t, "", func(tc *testCluster, v *visitors) {
		began := time.Now()

		v.change(func() {
			v.fails = func(pod *api.Pod) bool { return failsWithTag500(pod) && time.Since(began) > 42*time.Second }
			v.frontPage = func(pod *api.Pod) int {
				if phase := int(time.Since(began) / (14 * time.Second)); failsWithTag500(pod) && phase < 3 {
					return []int{503, 503, 404}[phase]
				}

				return http.StatusOK
			}
		})

		ro := tc.rollOut("web", fmt.Sprintf(visitedSpec, "500", ""), 2*time.Minute)
		if tc.requireFailure(ro, api.RolloutRolledBack, api.ReasonRequestsFailed); ro.Checks == nil {
			t.Errorf("got %+v, want a front page that has passed", ro.Cause)
		}
	})
}

func TestPausedAppKeepsTheVersionThatHasUpgradedItsData(t *testing.T) {
	runVisitedCluster(t, withVolume, func(tc *testCluster, v *visitors) {
		v.change(func() { v.frontPage = answerTag403 })

		ro := tc.rollOut("web", fmt.Sprintf(visitedSpec, "403", withVolume), time.Minute)
		tc.requirePhase(ro, api.RolloutPaused)

		pods, _, _ := client.Of(tc.client, api.Pods).List(tc.ctx, tc.ns, nil)
		if err := client.Of(tc.client, api.Pods).Delete(tc.ctx, tc.ns, pods[0].Meta.Name, ""); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Minute)

		pods, _, _ = client.Of(tc.client, api.Pods).List(tc.ctx, tc.ns, nil)
		if len(pods) != 1 || pods[0].Spec.Revision != ro.Revision {
			t.Errorf("got the pods %v, want one of revision %s", pods, ro.Revision)
		}
	})
}

func TestAbortRollsBackAppWithVolume(t *testing.T) {
	runVisitedCluster(t, withVolume, func(tc *testCluster, _ *visitors) {
		generation := tc.applyApp("web", fmt.Sprintf(visitedSpec, "2", withVolume))
		tc.waitFor(
			"the new pod is ready",
			time.Minute,
			func() bool { return tc.getApp("web").Status.Rollout.Upgraded != nil },
		)

		tc.putIntent(func(intent *api.Intent) { intent.Abort = tc.getApp("web").Status.Rollout.Number })
		tc.requirePhase(tc.waitForRollout("web", generation, time.Minute), api.RolloutRolledBack)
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

func TestInconclusiveReleaseWaitsForBoundedTime(t *testing.T) {
	const more = `,"replicas":4,"update":{"deadline":"10s","max_parallel":1}`

	runVisitedCluster(t, more, func(tc *testCluster, v *visitors) {
		generation := tc.applyApp("web", fmt.Sprintf(visitedSpec, "500", more))
		tc.waitFor("the analysis is inconclusive", 10*time.Second, func() bool {
			return tc.getApp("web").Status.Rollout.Gate == api.GateInconclusive
		})
		v.change(func() { v.isSilent = true })

		// It waits for a minute with the first pod, and for another one with each wave.
		for _, wait := range []struct{ seconds, updated int }{{55, 1}, {65, 2}} {
			time.Sleep(time.Duration(wait.seconds) * time.Second)

			st := tc.getApp("web").Status
			if st.Updated != wait.updated || st.Ready != 5 || !strings.Contains(st.Message, "waits for more") {
				t.Errorf("got %d new of %d ready pods, and %q; want %d of 5, and why",
					st.Updated, st.Ready, st.Message, wait.updated)
			}
		}

		tc.requirePhase(tc.waitForRollout("web", generation, 150*time.Second), api.RolloutComplete)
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
				func(c api.Finding) bool { return c.Reason == api.ReasonRequestsFailed },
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

// The app is down while the new pod starts, so it does not get the three tries of one that runs beside its predecessor.
func TestFirstCrashRollsBackAppThatStopsFirst(t *testing.T) {
	for more, want := range map[string]bool{
		"":                      false,
		`,"update":{"surge":0}`: true,
		withVolume:              false, // it would pause
		`,"update":{"surge":0,"on_failure":"pause"}`: false,
	} {
		runVisitedCluster(t, more, func(tc *testCluster, _ *visitors) {
			ro := tc.rollOut("web", fmt.Sprintf(visitedSpec, "2", more), time.Minute)
			pods, _, _ := client.Of(tc.client, api.Pods).List(tc.ctx, tc.ns, nil)

			for _, pod := range pods {
				if pod.Spec.Revision == ro.Revision && pod.Spec.FailsFast != want {
					t.Errorf("with %q, got fails_fast = %t, want %t", more, pod.Spec.FailsFast, want)
				}
			}
		})
	}
}
