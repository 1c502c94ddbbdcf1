package responses

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var failed = api.RequestResult{Kind: api.ResultFailed, Status: 500}

func TestTrafficKeepsCommonestPathInBoundedMemory(t *testing.T) {
	var h History

	route, now := api.Routes.Ref("shop", "web"), time.Now()
	fail := func(at time.Time, app, path string) {
		h.Add(
			route,
			"",
			Request{At: at, Outcome: Failed, Delivery: Delivery{App: app, Pod: app + "-0", Path: path, Result: failed}},
		)
	}
	read := func(object api.Ref) *api.Traffic {
		return h.Read(api.ResponsesQuery{Objects: []api.Ref{object}, WithTraffic: true}).Traffic
	}

	fail(now.Add(-4*time.Minute), "api", "/old")
	fail(now, "cart", "/")

	for i := range 1000 {
		fail(now, "api", fmt.Sprint("/api/orders/", i))
		fail(now, "api", fmt.Sprint("/api/orders/", i, "/items"))
		fail(now, "api", fmt.Sprint("/", i, strings.Repeat("x", 1000)))
	}

	got := read(api.Apps.Ref("shop", "api"))
	if got.Total.Failed != 3000 || len(got.ByPod) != 1 || len(got.ByPath) > maxTallied {
		t.Errorf("got %+v, want 3000 errors of one pod, and a bounded number of paths", got)
	}

	if p := got.ByPath[1]; p.Path != "/api/orders" || p.Count <= 1500 || p.Count > 2000 {
		t.Errorf("got %+v, want /api/orders with almost 2000 errors", p)
	}

	for _, p := range got.ByPath {
		if len(p.Path) > maxText {
			t.Errorf("got a path of %d bytes, want at most %d", len(p.Path), maxText)
		}
	}

	if own, other := read(
		route,
	).Total, read(
		api.Apps.Ref("other", "api"),
	).Total; own.Failed != 3001 ||
		other.Failed != 0 {
		t.Errorf("got %+v for the route and %+v in another namespace, want 3001 errors and none", own, other)
	}

	h.Forget(route)

	if got := read(route).Total; got.Requests != 0 {
		t.Errorf("got %+v for a deleted route, want no requests", got)
	}
}

func TestAbandonedLongPollIsNoFailure(t *testing.T) {
	var h History

	route := api.Routes.Ref("shop", "web")
	add := func(outcome Outcome, kind api.ResultKind, path string) {
		way := Delivery{Pod: "a", Path: path, Duration: 20 * time.Second, Result: api.RequestResult{Kind: kind}}
		h.Add(
			route,
			"",
			Request{At: time.Now(), Outcome: outcome, Delivery: way, Example: api.FailedRequest{Path: path}},
		)
	}

	add(Failed, api.ResultAbandoned, "/invoice/1")
	add(Served, "", "/poll/1")
	add(Failed, api.ResultAbandoned, "/poll/2")

	got := h.Read(api.ResponsesQuery{Objects: []api.Ref{route}, WithTraffic: true})
	if last := got.Items[0].LastFailure; last.Path != "/invoice/1" {
		t.Errorf("got the last failure %+v, want /invoice/1", last)
	}

	if got := got.Traffic; got.Total.Abandoned != 2 || got.AbandonedSeconds != 40 || got.Total.Slow != 1 {
		t.Errorf("got %+v, want two abandoned requests and a slow one", got)
	}
}

func TestGoodAnswersAreCountedForFailingPaths(t *testing.T) {
	var h History

	route, now := api.Routes.Ref("shop", "web"), time.Now()
	for _, way := range []Delivery{{Pod: "a", Path: "/pay/1", Result: failed}, {Pod: "b", Path: "/pay/2"}, {Pod: "b", Path: "/"}} {
		h.Add(route, "", Request{At: now, Delivery: way})
	}

	got := h.Read(api.ResponsesQuery{Objects: []api.Ref{route}, WithTraffic: true}).Traffic.Served
	if want := (api.ServedCount{Pod: "b", Path: "/pay", Count: 1}); len(got) != 1 || got[0] != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestSuccessfulRequestAllocatesNothing(t *testing.T) {
	var h History

	req := Request{
		At:       time.Now(),
		URL:      "/",
		Delivery: Delivery{App: "web", Pod: "web-0", Path: "/", Duration: time.Millisecond},
	}
	h.Add(
		api.Routes.Ref("shop", "web"),
		"",
		Request{At: req.At, Delivery: Delivery{App: "web", Path: "/", Result: failed}},
	)

	if got := testing.AllocsPerRun(100, func() { h.Add(api.Routes.Ref("shop", "web"), "", req) }); got != 0 {
		t.Errorf("got %v allocations, want none", got)
	}
}
