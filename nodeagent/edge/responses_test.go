//go:build linux

package edge

import (
	"math/bits"
	"net"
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

// startRevisions starts the pods old and new, of revisions with those names. Both fail the path /broken.
func (f *fixture) startRevisions() {
	var pods []api.Endpoint

	for _, name := range []string{"old", "new"} {
		pod := f.startPod(name, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/broken" {
				w.WriteHeader(http.StatusInternalServerError)
			}
		})
		pod.Revision = name
		pods = append(pods, pod)
	}

	f.setRollout(judgingNew, pods...)
}

func TestBothRevisionsGetTheBrokenPathOfAnAlternatingClient(t *testing.T) {
	f := start(t)
	f.setPaths("")
	f.startRevisions()

	for range 50 {
		f.send("GET /")
		f.send("GET /broken?token=secret")
	}

	for _, revision := range []string{"old", "new"} {
		sum, last := f.sumResponses(webApp, revision)
		if sum.Failed == 0 || sum.Failed != sum.Requests {
			t.Errorf("revision %s has the requests %+v, want a sample of the broken path", revision, sum)
		}

		if got, want := last.String()+" "+last.Pod, "GET /broken: 500 "+revision; got != want {
			t.Errorf("got the example %q, want %q", got, want)
		}
	}
}

func TestStickyRequestsAreCountedApart(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"sticky": true}`)
	f.startRevisions()

	first := f.send("GET /")
	cookie, _, _ := strings.Cut(first.Get("Set-Cookie"), ";")
	f.count(20, "GET /broken | Cookie: "+cookie, "Pod")

	if sum, _ := f.sumResponses(webApp, first.Get("Pod")); sum.Requests != 0 || sum.StickyFailed == 0 {
		t.Errorf("got %+v, want only pinned requests, and sticky failures", sum)
	}

	f.expect("GET /broken -> 500 | Set-Cookie:")
}

func TestRefusedConnectionCountsForRevisionDespiteRetry(t *testing.T) {
	f := start(t)
	f.setPaths("")

	refusing := refusingPod
	refusing.Revision = "new"
	working := f.startPod("old", echo)
	working.Revision = "old"
	f.setRollout(judgingNew, refusing, working)

	if got := f.count(50, "GET /", "Status"); got["200"] != 50 {
		t.Errorf("got the statuses %v, want only 200", got)
	}

	sum, last := f.sumResponses(webApp, "new")
	if sum.Refused != 1 || last.String() != "GET /: connection refused" {
		t.Errorf("got %+v and %q, want one refused connection", sum, last)
	}

	if sum, _ := f.sumResponses(webApp, "old"); sum.Requests+sum.Pinned != 49 {
		t.Errorf("the other revision has %+v, want 49 requests without the retry", sum)
	}
}

func (f *fixture) readSilence(revision string) api.Silence {
	for _, item := range f.proxy.ReadResponses(api.ResponsesQuery{Objects: []api.Ref{webApp}}).Items {
		if item.Revision == revision {
			return item.Silence
		}
	}

	return api.Silence{}
}

func TestRefusingPodIsReportedUntilItListens(t *testing.T) {
	f := start(t)
	f.setPaths("")

	address := testkit.FreeAddress(t)
	late := newEndpoint("late", must(net.ResolveTCPAddr("tcp", address)))
	late.Revision = "new"
	f.setRollout(judgingNew, late, f.startPod("old", echo))
	f.count(50, "GET /", "Pod")

	if got := f.readSilence("new"); got.RefusingSeconds == 0 {
		t.Errorf("got %+v, want a pod that refuses", got)
	}

	f.startPodOn(must(net.Listen("tcp", address)), "late", echo)
	testkit.Eventually(t, "the pod listens", func() bool { return f.readSilence("new") == api.Silence{} })

	if got := f.count(50, "GET /", "Pod"); got["late"] == 0 {
		t.Errorf("requests went to %v, want the pod back before its ejection ends", got)
	}
}

func TestOpenRequestsDoNotChooseTheRevision(t *testing.T) {
	f := start(t)
	f.setPaths("")

	release := make(chan struct{})
	slow := f.startPod("slow", func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/open" {
			<-release
		}
	})
	slow.Revision = "old"
	f.setService("web", slow)

	var open sync.WaitGroup
	defer open.Wait()
	defer close(release)

	open.Go(func() { f.send("GET /open") })
	testkit.Eventually(t, "the request hangs", func() bool { return f.readSilence("old").Hanging == 1 })

	// By pending requests, the slow pod would get a quarter.
	f.setRollout(judgingNew, slow, f.startRevision("new", answerAs("new")))

	if got := f.count(800, "POST /?new=500", "Pod"); got["slow"] < 300 {
		t.Errorf("requests went to %v, want about half to each", got)
	}

	if got := f.readSilence("old"); got.Hanging != 0 {
		t.Errorf("got %+v, want no silence of a pod that has answered", got)
	}
}

func TestRouteCountsOnlyAnswersOfTheSite(t *testing.T) {
	f := start(t)
	f.setService("cart")
	f.setPaths(`"/cart": {"service": "cart"}, "/closed": {"respond": {"status": 503}}`)
	f.startRevisions()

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
	testkit.Eventually(t, "a request without a pod counts for its route and its app", func() bool {
		route, _ := f.sumResponses(shopRoute, "")
		app, _ := f.sumResponses(api.Apps.Ref("team", "cart"), "")

		return route.Failed == 3 && app.Failed == 1
	})
}
