//go:build linux

package edge

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// judgingNew is a rollout of the revision new, whose front pages have passed.
var judgingNew = api.EndpointsRollout{Revision: "new", IsJudged: true}

// startRevision starts a pod whose revision is its name without digits.
func (f *fixture) startRevision(name string, handler http.HandlerFunc) api.Endpoint {
	pod := f.startPod(name, handler)
	pod.Revision = strings.TrimRight(name, "0123456789")
	pod.Node = "the-only-node"

	return pod
}

// setRollout sets the pods of the service web, and the rollout of its app.
func (f *fixture) setRollout(rollout api.EndpointsRollout, pods ...api.Endpoint) {
	putService(&f.state, "web", pods...)
	f.state.Endpoints[len(f.state.Endpoints)-1].Spec.Rollout = rollout
	f.proxy.Update(f.state)
}

// startVisited returns a fixture with the route shop, to which sendFrom can send requests of many clients.
func startVisited(t *testing.T) *fixture {
	f := start(t)
	f.setEdge(api.Edge{TrustedProxies: []string{"127.0.0.1"}})
	f.setPaths("")

	return f
}

func (f *fixture) sendFrom(client int, request string) http.Header {
	return f.send(fmt.Sprintf("%s | X-Forwarded-For: 192.0.2.%d", request, client))
}

// answerAs answers with the status in the query parameter of a revision, such as new=500.
func answerAs(revision string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch answer := r.FormValue(revision); answer {
		case "":
		case "html":
			w.Header().Set("Content-Type", "text/html")
		case "loop":
			http.Redirect(w, r, r.RequestURI, http.StatusFound)
		case "cut":
			panic(http.ErrAbortHandler)
		case "begun":
			_ = http.NewResponseController(w).Flush()

			panic(http.ErrAbortHandler)
		default:
			w.WriteHeader(must(strconv.Atoi(answer)))
		}
	}
}

func TestEachClientChangesItsRevisionOnce(t *testing.T) {
	const clients = 60

	f := startVisited(t)

	var old, next []api.Endpoint
	for i := range 3 {
		old = append(old, f.startRevision(fmt.Sprint("old", i), echo))
		next = append(next, f.startRevision(fmt.Sprint("new", i), echo))
	}

	seen := make([][]string, clients)

	for step, pods := range [][]api.Endpoint{
		slices.Concat(old, next[:1]), slices.Concat(old[1:], next[:2]), slices.Concat(old[2:], next), next,
	} {
		f.setRollout(judgingNew, pods...)

		atNew := 0

		for client := range clients {
			for _, request := range []string{"GET /", "POST /socket.io/ | Body: 40", "GET /app.js"} {
				seen[client] = append(seen[client], f.sendFrom(client, request).Get("Pod")[:3])
			}

			if slices.Contains(seen[client], "new") {
				atNew++
			}
		}

		if want := clients * (step + 1) / 4; atNew < want-10 || atNew > want+10 {
			t.Errorf("step %d: %d clients are at the new revision, want about %d", step, atNew, want)
		}
	}

	for client, revisions := range seen {
		if got := strings.Join(slices.Compact(revisions), " "); got != "old new" && got != "new" {
			t.Errorf("client %d got the revisions %s, want at most one change", client, got)
		}
	}
}

func TestOtherRevisionAnswersWhatOneCannot(t *testing.T) {
	f := startVisited(t)
	pods := []api.Endpoint{f.startRevision("old", answerAs("old"))}

	for range 5 {
		pod := f.startRevision("new", answerAs("new"))
		pod.UID += fmt.Sprint(len(pods))
		pods = append(pods, pod)
	}

	check := func(rollout api.EndpointsRollout, exchanges ...string) {
		for _, exchange := range exchanges {
			// The first client of a new trial gets the new revision.
			f.setRollout(rollout, pods[0])
			f.setRollout(rollout, pods...)
			f.expect(exchange)
		}
	}

	check(judgingNew,
		"GET /?new=500 -> 200 | Pod: old",
		"HEAD /?new=503 -> 200 | Pod: old",
		"GET /?new=404 -> 200 | Pod: old",
		"GET /?new=400 -> 200 | Pod: old",
		"GET /?new=loop -> 200 | Pod: old",
		"GET /?new=cut -> 200 | Pod: old",
		"GET /?new=500&old=302 -> 302 | Pod: old",
		"GET /main-aaaa.js?new=html -> 200 | Pod: old",

		"GET /?new=html -> 200 | Pod: new",
		"GET /?new=401 -> 401 | Pod: new",
		"GET /?new=403 -> 403 | Pod: new",
		"GET /?new=begun -> truncated | Pod: new",
		"GET /?new=500 | Body: query -> 500 | Pod: new",
		"POST /?new=500 -> 500 | Pod: new",
		"DELETE /?new=404 -> 404 | Pod: new",
		"GET /?new=500&old=404 -> 500 | Pod: new",
		"GET /?new=404&old=500 -> 404 | Pod: new",
	)

	maintenance := judgingNew
	maintenance.IgnoresErrors = true
	check(maintenance, "GET /?new=503 -> 503", "GET /main-aaaa.js?new=404 -> 200")
}

func TestAssetOfOtherRevisionKeepsStickyCookie(t *testing.T) {
	f := startVisited(t)
	f.setPaths(`"/": {"sticky": true}`)
	f.setRollout(judgingNew, f.startRevision("old", answerAs("old")), f.startRevision("new", answerAs("new")))

	cookie, _, _ := strings.Cut(f.send("GET /").Get("Set-Cookie"), ";")
	f.expect("GET /a.js?new=404 | Cookie: " + cookie + " -> 200 | Pod: old | Set-Cookie:")
}

func TestOnlyTroubleMakesRequestsRandom(t *testing.T) {
	for name, c := range map[string]struct {
		trouble  string
		isRandom map[string]bool
	}{
		"none":             {"GET /item/1", map[string]bool{"POST /item/2": false}},
		"a failing path":   {"POST /item/1?new=500", map[string]bool{"POST /item/2": true, "POST /socket.io/": false}},
		"nothing succeeds": {"GET /?new=401", map[string]bool{"GET /?new=401": true}},
		"a scanner":        {"GET /.env?new=404&old=404", map[string]bool{"GET /socket.io/": false}},
	} {
		t.Run(name, func(t *testing.T) {
			f := startVisited(t)
			f.setRollout(judgingNew, f.startRevision("old", answerAs("old")), f.startRevision("new", answerAs("new")))
			f.count(maxMisses, c.trouble, "Pod")

			for request, want := range c.isRandom {
				tries := 40
				if !want {
					tries = maxMisses
				}

				if got := f.count(tries, request, "Pod"); (got["old"] > 0) != want {
					t.Errorf("%s went to %v, want random: %t", request, got, want)
				}
			}
		})
	}
}

func TestClientCannotAimItsErrors(t *testing.T) {
	f := startVisited(t)
	f.setRollout(judgingNew, f.startRevision("old", answerAs("old")), f.startRevision("new", answerAs("new")))

	// Each failure follows enough successes to pin the client again.
	for range 5 {
		f.count(4*randomAfterFailure, "POST /", "Pod")
		f.send("POST /?new=500&old=500")
	}

	if sum, _ := f.sumResponses(webApp, "new"); sum.Failed > 1 || sum.PinnedFailed < 4 {
		t.Errorf("got %+v, want the failures among the pinned requests", sum)
	}
}

func TestOneAddressDoesNotOverloadItsRevision(t *testing.T) {
	f := startVisited(t)

	arrived, release := make(chan string, 200), make(chan struct{})
	wait := func(name string) http.HandlerFunc {
		return func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/wait" {
				arrived <- name

				<-release
			}
		}
	}

	f.setRollout(judgingNew, f.startRevision("old", wait("old")), f.startRevision("new", wait("new")))
	f.expect("GET / -> 200 | Pod: new")

	var open sync.WaitGroup
	defer open.Wait()
	defer close(release)

	for range cap(arrived) {
		open.Go(func() { f.send("GET /wait") })

		if <-arrived == "old" {
			return
		}
	}

	t.Error("the new pod got all requests")
}

func TestWithheldRevisionGetsRequestsOnlyAlone(t *testing.T) {
	f := startVisited(t)
	old, next := f.startRevision("old", answerAs("old")), f.startRevision("new", echo)
	rollout := api.EndpointsRollout{Revision: "new", IsJudged: true, Withheld: []string{"new"}}

	f.setRollout(rollout, old, next)

	for client := range 20 {
		f.check("a visitor", f.sendFrom(client, "GET /?old=404"), "404 | Pod: old")
	}

	f.setRollout(rollout, next)
	f.expect("GET / -> 200 | Pod: new")
}

func TestVerdictSeesMoreThanStatus(t *testing.T) {
	f := start(t)
	f.useProtocol(2)
	f.setPaths("")
	f.setService("web", f.startRevision("new", func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/in.Header":
			w.Header().Set(grpcStatusHeader, "14")
		case "/in.Trailer":
			_, _ = io.WriteString(w, "message")
			w.Header().Set(http.TrailerPrefix+grpcStatusHeader, r.FormValue("code"))
		case "/cookie":
			w.Header().Set("Set-Cookie", "a=b")

			fallthrough
		default:
			answerAs("new")(w, r)
		}
	}))

	const call = " | Content-Type: application/grpc"

	var before api.ResponseCount

	for _, c := range []struct{ request, want string }{
		{"POST /in.Header" + call, "POST /in.Header: grpc unavailable"},
		{"POST /in.Trailer?code=13" + call, "POST /in.Trailer: grpc internal"},
		{"POST /in.Trailer?code=5" + call, "missed"},
		{"POST /in.Trailer?code=0" + call, "served"},
		{"GET /?new=loop", "GET /: redirect loop"},
		{"POST /?new=loop", "missed"},
		{"GET /cookie?new=loop", "missed"},
		{"GET /?new=401", "missed"},
		{"GET /?new=304", "served"},
	} {
		f.send(c.request)

		var sum, ofRoute api.ResponseCount
		var last api.FailedRequest

		testkit.Eventually(t, "the request is counted", func() bool {
			ofRoute, _ = f.sumResponses(shopRoute, "")
			sum, last = f.sumResponses(webApp, "new")

			return ofRoute.Requests > before.Requests
		})

		got := "served"
		if sum.Failed > before.Failed {
			got = last.String()
		} else if sum.Missed > before.Missed {
			got = "missed"
		}

		if before = sum; got != c.want || ofRoute.Failed != sum.Failed {
			t.Errorf(
				"%s: got %s and %d failures of the route, want %s and %d",
				c.request,
				got,
				ofRoute.Failed,
				c.want,
				sum.Failed,
			)
		}
	}
}

func TestCallWhosePodBreaksOffIsUnavailable(t *testing.T) {
	lines := make(lineWriter, 2)
	f := startProxy(t, newProxy(Config{AccessLog: lines}))
	f.useProtocol(2)
	f.setPaths("")
	f.startService("web", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "message")
		_ = http.NewResponseController(w).Flush()

		if r.URL.Path == "/breaks.Off" {
			panic(http.ErrAbortHandler)
		}

		w.Header().Set(http.TrailerPrefix+grpcStatusHeader, "5")
	})

	for path, want := range map[string]string{"/breaks.Off": "14", "/not.Found": "5"} {
		resp := must(f.client.Post("https://shop.test"+path, "application/grpc", nil))
		if got := flatten(resp, nil).Get("Status"); got != "200" || findGRPCStatus(resp) != want {
			t.Errorf("%s: got %s with the trailers %v, want 200 and the code %s", path, got, resp.Trailer, want)
		}

		line := testkit.Receive(t, "the call is logged", lines)
		if !strings.Contains(line, `"grpc_status":"`+want+`"`) {
			t.Errorf("%s: got the line %s, want the code %s", path, line, want)
		}
	}
}

func TestUnavailablePodWarmsUpUntilItAnswersAnythingElse(t *testing.T) {
	f := startVisited(t)
	f.setService("web", f.startRevision("new", answerAs("new")))
	f.count(3, "GET /?new=503", "Status")

	if sum, _ := f.sumResponses(webApp, "new"); sum.Failed != 0 || f.readSilence("new").WarmingSeconds == 0 {
		t.Errorf("got %+v and %+v, want no failure, and a pod that warms up", sum, f.readSilence("new"))
	}

	f.expect("GET / -> 200", "GET /?new=503 -> 503")

	if sum, _ := f.sumResponses(webApp, "new"); sum.Failed != 1 || f.readSilence("new").WarmingSeconds != 0 {
		t.Errorf("got %+v and %+v, want one failure of a warm pod", sum, f.readSilence("new"))
	}
}

func TestRequestsAreHeldWhileOldPodStopsFirst(t *testing.T) {
	f := startVisited(t)
	f.setRollout(judgingNew)

	var held sync.WaitGroup
	held.Go(func() { f.expect("POST / | Body: order -> 200 | Body: order") })
	f.awaitHeld()

	f.setRollout(judgingNew, f.startRevision("new", echo))
	held.Wait()

	// After a rollout that has failed for good, nothing will come.
	f.setRollout(judgingNew)
	held.Go(func() { f.expect("GET / -> 503 | Clusterd-Error: no_ready_pods") })
	f.awaitHeld()

	f.setRollout(api.EndpointsRollout{})
	held.Wait()
}

func (f *fixture) awaitHeld() {
	testkit.Eventually(f.t, "a request is held", func() bool {
		return f.proxy.table.Load().backendsOf[objectName{"team", "web"}][0].scaling.waitlist.HasWaited(0)
	})
}

// openStream returns once the pod old has begun an answer, which it ends when the returned function is called.
func (f *fixture) openStream() (end func()) {
	begun, release := make(chan struct{}), make(chan struct{})

	f.setService("web", f.startRevision("old", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/stream" {
			echo(w, r)
			return
		}

		_ = http.NewResponseController(w).Flush()

		<-release
	}))

	var open sync.WaitGroup
	open.Go(func() {
		resp := must(f.client.Get("https://shop.test/stream"))
		defer resp.Body.Close()

		close(begun)

		_, _ = io.Copy(io.Discard, resp.Body)
	})
	<-begun

	return func() {
		close(release)
		open.Wait()
	}
}

func TestStopSignalWaitsForStreamButNotForWebSocket(t *testing.T) {
	f := startVisited(t)
	end := f.openStream()
	ping := f.openWebSocket()

	f.setRollout(judgingNew, f.startRevision("new", echo))

	if got := f.proxy.ListPending(); !slices.Equal(got, []string{"uid-old"}) {
		t.Errorf("got the pending pods %v, want the one that streams", got)
	}

	end()
	testkit.Eventually(t, "the pod may stop", func() bool { return len(f.proxy.ListPending()) == 0 })
	ping()
}

func TestStreamDoesNotKeepVisitorsWaiting(t *testing.T) {
	p := newProxy(Config{})
	p.holdTimeout = 100 * time.Millisecond

	f := startProxy(t, p)
	f.setPaths("")

	defer f.openStream()()

	f.setRollout(judgingNew)
	f.expect("GET / -> 503 | Clusterd-Error: not_awake")

	testkit.Eventually(t, "the old pod makes way", func() bool { return len(f.proxy.ListPending()) == 0 })
}

func TestCompareFrontPages(t *testing.T) {
	redirect := func(paths map[string]string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if to := paths[r.URL.Path]; to != "" {
				http.Redirect(w, r, to, http.StatusFound)
			}
		}
	}
	asVisitor := func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "shop.test" || r.Header.Get("X-Forwarded-Proto") != "https" {
			w.WriteHeader(http.StatusBadRequest)
		} else if _, err := r.Cookie("seen"); err != nil {
			w.Header().Set("Set-Cookie", "seen=1")
			http.Redirect(w, r, "/", http.StatusFound)
		}
	}
	endless := func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()

		hang(w, r)
	}

	for name, c := range map[string]struct {
		route   string
		handler http.HandlerFunc
		want    string
	}{
		"missing":        {"", http.NotFound, "shop.test/ 404 "},
		"like a browser": {"", asVisitor, "shop.test/ 200 shop.test/"},
		"endless":        {"", endless, "shop.test/ 200 "},
		"installer":      {"", redirect(map[string]string{"/": "/install;session=1?a=b"}), "shop.test/ 200 shop.test/install"},
		"loop":           {"", redirect(map[string]string{"/": "/a", "/a": "/"}), "shop.test/ redirect loop "},
		"another host":   {"", redirect(map[string]string{"/": "https://sso.test/in"}), "shop.test/ 302 sso.test/in"},
		"another service": {
			`"service": "web", "paths": {"/in": {"service": "sso"}}`,
			redirect(map[string]string{"/": "/in"}),
			"shop.test/ 302 shop.test/in",
		},
		"below a prefix": {
			`"service": "other", "paths": {"/api": {"service": "web"}, "/api/v2": {"service": "web"}}`,
			echo,
			"shop.test/api 200 ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := startVisited(t)
			if c.route != "" {
				f.setRoute("shop", c.route)
			}

			f.setRoute("other", `"service": "other"`)
			f.setRollout(api.EndpointsRollout{Withheld: []string{"new"}},
				f.startRevision("old", echo), f.startRevision("new", c.handler))

			pages := f.proxy.CompareFrontPages(t.Context(), webApp, "new")
			if len(pages) != 1 || !pages[0].Old.IsServed() || pages[0].Pod != "new" {
				t.Fatalf("got %+v, want one page that the old pod serves", pages)
			}

			if got := fmt.Sprint(pages[0].URL, " ", pages[0].New, " ", pages[0].New.Location); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}

			if got := f.proxy.ReadResponses(api.ResponsesQuery{Objects: []api.Ref{webApp, shopRoute}}); got.HasTraffic {
				t.Errorf("got %+v, want no requests that count", got)
			}
		})
	}
}
