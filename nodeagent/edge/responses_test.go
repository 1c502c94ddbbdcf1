//go:build linux

package edge

import (
	"fmt"
	"math/bits"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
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

	ofApp := api.RequestFailure{Status: http.StatusInternalServerError}
	ofEdge := api.RequestFailure{Status: http.StatusServiceUnavailable, Reason: api.ReasonNoReadyPods, ByEdge: true}

	if len(got.Errors) != 2 || got.Errors[0].RequestFailure != ofApp || got.Errors[1].RequestFailure != ofEdge {
		t.Errorf("got %+v, want %+v and %+v", got.Errors, ofApp, ofEdge)
	}

	if len(got.ByPath) != 2 || len(got.ByPod) != 1 || got.ByPod[0].Failed != 2 {
		t.Errorf("got %+v and %+v, want two paths without a query, and two errors of one pod", got.ByPath, got.ByPod)
	}
}
