package responses

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestTrafficKeepsCommonestPathInBoundedMemory(t *testing.T) {
	var h History

	route, now := api.Routes.Ref("shop", "web"), time.Now()
	fail := func(at time.Time, app, path string) {
		h.Add(route, "", Request{At: at, Outcome: Failed, Delivery: Delivery{App: app, Pod: app + "-0", Path: path}})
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

	if p := got.ByPath[1]; p.Name != "/api/orders" || p.Failed <= 1500 || p.Failed > 2000 {
		t.Errorf("got %+v, want /api/orders with almost 2000 errors", p)
	}

	for _, p := range got.ByPath {
		if len(p.Name) > maxText {
			t.Errorf("got a path of %d bytes, want at most %d", len(p.Name), maxText)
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

func TestSuccessfulRequestAllocatesNothing(t *testing.T) {
	var h History

	req := Request{At: time.Now(), URL: "/", Delivery: Delivery{App: "web", Pod: "web-0", Duration: time.Millisecond}}
	if got := testing.AllocsPerRun(100, func() { h.Add(api.Routes.Ref("shop", "web"), "", req) }); got != 0 {
		t.Errorf("got %v allocations, want none", got)
	}
}
