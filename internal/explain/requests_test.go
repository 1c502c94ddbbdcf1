package explain

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRequests(t *testing.T) {
	type edges = map[string]*api.Traffic

	named := func(name string, requests, failed int) api.NamedRequestCount {
		return api.NamedRequestCount{Name: name, RequestCount: api.RequestCount{Requests: requests, Failed: failed}}
	}
	ofPods := func(pods ...api.NamedRequestCount) *api.Traffic {
		traffic := &api.Traffic{ByPod: pods}
		for _, pod := range pods {
			traffic.Total = traffic.Total.Plus(pod.RequestCount)
		}

		return traffic
	}

	checkout := ofPods(named("a1", 100, 30), named("b1", 100, 30))
	checkout.Latency = []int{0, 150, 0, 0, 0, 45, 0, 0, 0, 0, 0, 0, 5}
	checkout.ByPath = []api.NamedRequestCount{named("/api", 0, 60), named("/api/pay", 0, 50), named("/api/pay/1", 0, 9)}
	checkout.Errors = []api.CountedRequestFailure{
		{RequestFailure: api.RequestFailure{Status: 500}, Count: 55},
		{RequestFailure: api.RequestFailure{Status: 504, Reason: "timeout", ByEdge: true}, Count: 5},
	}

	slow := ofPods(
		api.NamedRequestCount{Name: "a1", RequestCount: api.RequestCount{Requests: 50, Slow: 40}}, named("b1", 50, 0))

	for name, c := range map[string]struct {
		edges      edges
		showsPaths bool
		want       string // the end of the text
	}{
		"idle": {want: "minutes: none."},
		"one path": {edges{"e": checkout}, true, `200, of which 60 failed (30.0%). Latency: median 5ms-10ms, p95 100ms-250ms, p99 over 30s.
55 got 500 from the app.
5 got 504 from the edge: the answer took longer than the timeout of the route (timeout).
Most of the 60 errors are for paths that begin with "/api/pay".`},
		"no right to logs": {edges{"e": checkout}, false, "(timeout)."},
		"one pod": {
			edges: edges{"e": ofPods(named("a1", 100, 90), named("b1", 100, 2))},
			want:  "Pod a1 on node a has 90 of the 92 errors, in 100 of the 200 requests.",
		},
		"one slow pod": {edges: edges{"e": slow}, want: "a has 40 of the 40 slow requests, in 50 of the 100 requests."},
		"one node": {
			edges: edges{"e": ofPods(named("a1", 100, 50), named("a2", 100, 50), named("b1", 100, 0))},
			want:  "Node a, with its pods, has 100 of the 100 errors, in 200 of the 300 requests.",
		},
		"one edge": {
			edges: edges{"e": ofPods(named("a1", 100, 50)), "f": ofPods(named("a1", 100, 0))},
			want:  "The edge on node e has 50 of the 50 errors, in 100 of the 200 requests.",
		},
		"the only pod":    {edges: edges{"e": ofPods(named("a1", 100, 50))}, want: "(50.0%)."},
		"the busiest pod": {edges: edges{"e": ofPods(named("a1", 900, 90), named("b1", 100, 10))}, want: "(10.0%)."},
		"a silent edge":   {edges: edges{"e": nil}, want: "incomplete: the edge on e does not answer, or is too old."},
	} {
		t.Run(name, func(t *testing.T) {
			got := strings.Join(Requests(c.edges, func(pod string) string { return pod[:1] }, c.showsPaths).Lines, "\n")
			if !strings.HasSuffix(got, c.want) {
				t.Errorf("got\n%s\nwant the end\n%s", got, c.want)
			}
		})
	}
}
