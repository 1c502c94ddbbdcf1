//go:build linux

package edge

import (
	"fmt"
	"math/bits"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

var (
	webApp    = api.Apps.Ref("team", "web")
	shopRoute = api.Routes.Ref("team", "shop")
)

// sumResponses returns the requests of an app's revision or of a route, and the last one that has failed.
func (f *fixture) sumResponses(object api.Ref, revision string) (sum api.ResponseCount, last api.FailedRequest) {
	for _, item := range f.proxy.ReadResponses(api.ResponsesQuery{Objects: []api.Ref{object}}).Items {
		if item.Revision != revision {
			continue
		}

		last = item.LastFailure
		for _, second := range item.Seconds {
			sum = sum.Plus(second)
		}
	}

	return sum, last
}

// readItem returns what the edge reports about a revision of the app web.
func (f *fixture) readItem(revision string) api.Responses {
	for _, item := range f.proxy.ReadResponses(api.ResponsesQuery{Objects: []api.Ref{webApp}}).Items {
		if item.Revision == revision {
			return item
		}
	}

	return api.Responses{}
}

func TestOnlyFirstAttemptCounts(t *testing.T) {
	f := startTwoRevisions(t, "", rolloutOfNew)
	f.expectAt("new",
		"GET /everywhere?new=500&old=500 -> 500",
		"GET /only-new?new=500&old=404 -> 500",
		"POST /order?new=500&old=500 -> 500",
		"GET /cart?new=500&token=secret -> 200",
	)

	// The failure that the old revision has, too, is missing.
	sum, last := f.sumResponses(webApp, "new")
	if sum.Requests != 4 || sum.Failed != 3 || sum.Retried != 1 || last.String() != "GET /cart: 500" {
		t.Errorf("got %+v and %q, want 4 requests with 3 failures and 1 retry", sum, last)
	}

	if got := f.readItem("new").LastRetried; got.String() != "GET /cart: 500" || got.Pod != "new" {
		t.Errorf("got the last retry %+v, want GET /cart at the pod new", got)
	}

	if sum, _ := f.sumResponses(webApp, "old"); sum.Requests != 1 || sum.Failed != 0 {
		t.Errorf("the old revision has %+v, want only the request of its own visitor", sum)
	}
}

func TestSpreadFailuresAreCountedApart(t *testing.T) {
	f := startTwoRevisions(t, "", rolloutOfNew)
	request := fmt.Sprint("POST /?new=500 | X-Forwarded-For: 192.0.2.", f.findVisitor("new"))

	f.count(proxyRequests/2, request, "Pod")

	if sum, _ := f.sumResponses(webApp, "new"); bits.OnesCount(uint(sum.FailedClients)) != 1 || sum.SpreadFailed > 0 {
		t.Errorf("one visitor has %+v, want failures of one client", sum)
	}

	f.count(100, request, "Pod")

	if sum, _ := f.sumResponses(webApp, "new"); sum.SpreadFailed == 0 || sum.SpreadFailed != sum.Spread {
		t.Errorf("a proxy has %+v, want all its spread requests as failures", sum)
	}

	// A page that fails in both counts for both, or the old revision would look worse than it is.
	before, _ := f.sumResponses(webApp, "new")
	f.count(100, strings.Replace(request, "POST /?", "GET /?old=500&", 1), "Pod")

	if sum, _ := f.sumResponses(webApp, "new"); sum.SpreadFailed == before.SpreadFailed {
		t.Errorf("got %+v, want more failures than %+v", sum, before)
	}
}

func TestPodIsUnavailableUntilItAnswersAnythingBut503(t *testing.T) {
	for _, answer := range []string{"503", "cut"} {
		t.Run(answer, func(t *testing.T) {
			f := startVisited(t)
			f.setService("web", f.startRevision("new", answerAs("new")))
			f.count(3, "POST /?new="+answer, "Status")

			if sum, _ := f.sumResponses(webApp, "new"); sum.Requests != 0 || f.readItem("new").UnavailableSeconds == 0 {
				t.Errorf("got %+v, want no requests, and an unavailable pod", f.readItem("new"))
			}

			f.expect("GET /?new=404 -> 404")
			f.send("POST /?new=" + answer)

			if sum, _ := f.sumResponses(webApp, "new"); sum.Failed != 1 || f.readItem("new").UnavailableSeconds != 0 {
				t.Errorf("got %+v, want one failure of an available pod", f.readItem("new"))
			}
		})
	}
}

func TestPodIsUnavailableWhileItsFirstRequestHangs(t *testing.T) {
	f := startVisited(t)

	release := make(chan struct{})
	f.setService("web", f.startRevision("new", func(http.ResponseWriter, *http.Request) { <-release }))

	var open sync.WaitGroup
	open.Go(func() { f.send("GET /") })
	testkit.Eventually(t, "the request hangs", func() bool { return f.readItem("new").UnavailableSeconds > 0 })

	close(release)
	open.Wait()

	if got := f.readItem("new"); got.UnavailableSeconds != 0 {
		t.Errorf("got %+v, want an available pod", got)
	}
}

func TestTimeoutCountsBeforeFirstAnswer(t *testing.T) {
	f := startVisited(t)
	f.setPaths(`"/": {"timeout": "200ms"}`)
	f.setService("web", f.startRevision("new", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	f.expect("GET / -> 504")

	if sum, last := f.sumResponses(webApp, "new"); sum.Failed != 1 || last.String() != "GET /: timeout" {
		t.Errorf("got %+v and %q, want one timeout", sum, last)
	}
}

func TestRouteCountsOnlyAnswersOfTheSite(t *testing.T) {
	f := start(t)
	f.setService("cart")
	f.setPaths(`"/cart": {"service": "cart"}, "/closed": {"respond": {"status": 503}}`)
	f.startService("web", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/broken" {
			w.WriteHeader(http.StatusInternalServerError)
		}
	})

	for _, path := range []string{"/closed", "/broken", "/", "/broken"} {
		f.send("GET " + path)
	}

	// A request is counted after its response.
	var sum api.ResponseCount

	testkit.Eventually(t, "all requests are counted", func() bool {
		sum, _ = f.sumResponses(shopRoute, "")
		return sum.Requests >= 3
	})

	if sum.Requests != 3 || sum.Failed != 2 || bits.OnesCount(uint(sum.FailedPaths)) != 1 {
		t.Errorf("got %+v, want 3 requests with 2 failures of one path", sum)
	}

	if got := f.proxy.ReadResponses(
		api.ResponsesQuery{ListFailing: true},
	).Failing; len(got) != 1 ||
		got[0] != shopRoute {
		t.Errorf("got the failing routes %v, want %s", got, shopRoute)
	}

	f.send("GET /cart")
	testkit.Eventually(t, "a request without a pod counts for its route", func() bool {
		route, _ := f.sumResponses(shopRoute, "")
		return route.Failed == 3
	})
}

func TestTrafficSaysWhoHasMadeAnError(t *testing.T) {
	f := start(t)
	f.setService("cart")
	f.setPaths(`"/cart": {"service": "cart"}`)
	f.startService(
		"web",
		func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) },
	)

	for _, path := range []string{"/pay?token=secret", "/pay", "/cart"} {
		f.send("GET " + path)
	}

	var got *api.Traffic

	testkit.Eventually(t, "all requests are counted", func() bool {
		got = f.proxy.ReadResponses(api.ResponsesQuery{Objects: []api.Ref{shopRoute}, WithTraffic: true}).Traffic
		return got.Total.Failed == 3
	})

	ofApp := api.RequestResult{Kind: api.ResultFailed, Status: http.StatusInternalServerError}
	ofEdge := describeFailure(api.ResultFailed, errNoReadyPods)

	if len(got.Results) != 2 || got.Results[0].RequestResult != ofApp || got.Results[1].RequestResult != ofEdge {
		t.Errorf("got %+v, want %+v and %+v", got.Results, ofApp, ofEdge)
	}

	if len(got.ByPath) != 1 || got.ByPath[0].Path != "/pay" || len(got.ByPod) != 1 || got.ByPod[0].Failed != 2 {
		t.Errorf("got %+v and %+v, want only the path /pay, and two errors of one pod", got.ByPath, got.ByPod)
	}
}

func TestRefusalOfEdgeCountsForItsApp(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"service": "web", "deny": ["0.0.0.0/0", "::/0"]}`)
	f.startService("web", func(http.ResponseWriter, *http.Request) {})
	f.expect("GET /admin -> 403")

	want := api.ResultCount{
		RequestResult: describeFailure(api.ResultRefused, errAddressDenied),
		Path:          "/admin",
		Count:         1,
	}

	testkit.Eventually(t, "the refusal is counted", func() bool {
		got := f.proxy.ReadResponses(api.ResponsesQuery{Objects: []api.Ref{webApp}, WithTraffic: true}).Traffic
		return len(got.ByPath) == 1 && got.ByPath[0] == want
	})

	if sum, _ := f.sumResponses(shopRoute, ""); sum.Requests != 0 {
		t.Errorf("got %+v, want no request by which the route is judged", sum)
	}
}

func TestOnlyRequestWithoutHeadersIsWaiting(t *testing.T) {
	f := start(t)
	f.setPaths("")
	f.startService("web", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stream" {
			w.(http.Flusher).Flush()
		}

		<-r.Context().Done()
	})

	hanging := f.open("GET /hang HTTP/1.1\r\nHost: shop.test\r\n\r\n")
	defer hanging.Close()

	stream := f.open("GET /stream HTTP/1.1\r\nHost: shop.test\r\n\r\n")
	defer stream.Close()

	must(stream.Read(make([]byte, 1)))

	testkit.Eventually(t, "one request waits", func() bool {
		got := f.proxy.listWaiting(shopRoute, time.Now().Add(time.Minute))
		return len(got) == 1 && got[0].Path == "/hang"
	})
}

func TestAbandonedRequestFailsOnlyAfterLongWait(t *testing.T) {
	for name, c := range map[string]struct {
		wait              time.Duration
		header            http.Header
		isAnswered        bool
		abandoned, failed int
	}{
		"a visitor goes elsewhere": {wait: -time.Minute},
		"it hangs":                 {wait: time.Minute, abandoned: 1, failed: 1},
		"a silent event stream":    {wait: time.Minute, header: http.Header{"Accept": {"text/event-stream"}}, abandoned: 1},
		"a gRPC stream":            {wait: time.Minute, header: http.Header{"Content-Type": {"application/grpc"}}, abandoned: 1},
		"a gRPC call with a deadline": {
			wait: time.Minute, header: http.Header{"Content-Type": {"application/grpc"}, "Grpc-Timeout": {"60S"}},
			abandoned: 1, failed: 1,
		},
		"a download": {wait: time.Minute, isAnswered: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := start(t)
			f.startService("web", func(http.ResponseWriter, *http.Request) {})

			req := &request{in: httptest.NewRequest(http.MethodGet, "/a", nil), start: time.Now().Add(-c.wait)}
			req.in.Header = c.header
			req.isAnswered.Store(c.isAnswered)

			m := match{route: &route{objectName: objectName{namespace: shopRoute.Namespace, name: shopRoute.Name}}}
			f.proxy.recordResponse(&response{match: m, req: req}, delivery{pod: &upstream.Pod{}}, errClientClosed)

			got := f.proxy.ReadResponses(api.ResponsesQuery{Objects: []api.Ref{shopRoute}, WithTraffic: true}).Traffic
			if sum, _ := f.sumResponses(shopRoute, ""); got.Total.Abandoned != c.abandoned || sum.Failed != c.failed {
				t.Errorf("got %+v and %+v, want %d abandoned and %d failed", got.Total, sum, c.abandoned, c.failed)
			}
		})
	}
}

func TestRouteCountsRequestsByApp(t *testing.T) {
	f := start(t)
	f.startService("web", func(http.ResponseWriter, *http.Request) {})
	f.startService("cart", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	f.setPaths(`"/cart": {"service": "cart"}, "/gone": {"service": "missing"}`)

	for _, path := range []string{"/", "/cart", "/gone"} {
		f.send("GET " + path)
	}

	var items []api.Responses

	testkit.Eventually(t, "all requests are counted", func() bool {
		items = f.proxy.ReadResponses(api.ResponsesQuery{Objects: []api.Ref{shopRoute}}).Items
		return len(items) == 3
	})

	for _, item := range items {
		want, isKnown := map[string]int{"web": 0, "cart": 1, "": 1}[item.App]
		if !isKnown || item.Seconds[0].Failed != want {
			t.Errorf("got %+v, want %d failures", item, want)
		}
	}
}
