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

	var (
		ofApp     = api.RequestResult{Kind: api.ResultFailed, Status: 500}
		timeout   = api.RequestResult{Kind: api.ResultFailed, Status: 504, Reason: "timeout", ByEdge: true}
		noPod     = api.RequestResult{Kind: api.ResultFailed, Status: 502, Reason: "pod_unreachable", ByEdge: true}
		broken    = api.RequestResult{Kind: api.ResultFailed, Status: 502, Reason: "pod_failed", ByEdge: true}
		malformed = api.RequestResult{Kind: api.ResultRefused, Status: 400}
		notFound  = api.RequestResult{Kind: api.ResultRefused, Status: 404}
		tooLarge  = api.RequestResult{Kind: api.ResultRefused, Status: 413}
		limited   = api.RequestResult{Kind: api.ResultRefused, Status: 429, Reason: "rate_limited", ByEdge: true}
		abandoned = api.RequestResult{Kind: api.ResultAbandoned}
	)

	// with adds a result, all of whose requests are for one path unless that is "".
	with := func(traffic *api.Traffic, r api.RequestResult, count int, path string) *api.Traffic {
		traffic.Results = append(traffic.Results, api.ResultCount{RequestResult: r, Count: count})
		if path != "" {
			traffic.ByPath = append(traffic.ByPath, api.ResultCount{RequestResult: r, Count: count, Path: path})
		}

		return traffic
	}
	servedBy := func(pod, path string, traffic *api.Traffic) edges {
		traffic.Served = []api.ServedCount{{Pod: pod, Path: path, Count: 50}}
		return edges{"e": traffic}
	}
	onePod := func() *api.Traffic { return with(ofPods(named("a1", 90, 90), named("b1", 100, 0)), ofApp, 90, "/pay") }

	checkout := with(with(ofPods(named("a1", 100, 30), named("b1", 100, 30)), ofApp, 55, "/api"), timeout, 5, "")
	checkout.Latency = []int{0, 150, 0, 0, 0, 45, 0, 0, 0, 0, 0, 0, 5}
	checkout.ByPath = append(checkout.ByPath,
		api.ResultCount{RequestResult: ofApp, Path: "/api/pay", Count: 50},
		api.ResultCount{RequestResult: ofApp, Path: "/api/pay/1", Count: 9})

	slow := with(ofPods(
		api.NamedRequestCount{Name: "a1", RequestCount: api.RequestCount{Requests: 50, Slow: 40}}, named("b1", 50, 0),
	), api.RequestResult{Kind: api.ResultSlow}, 40, "/")

	hanging := &api.Traffic{
		Total:            api.RequestCount{Requests: 100, Abandoned: 20},
		AbandonedSeconds: 199,
		WaitingSeconds:   9,
	}
	with(with(hanging, abandoned, 20, "/invoice"), api.RequestResult{Kind: api.ResultWaiting}, 2, "/invoice")

	refused := &api.Traffic{Total: api.RequestCount{Requests: 200, Refused: 86}}
	with(with(with(refused, notFound, 60, ""), tooLarge, 20, "/submit"), limited, 6, "/login")

	for name, c := range map[string]struct {
		edges      edges
		showsPaths bool
		want       string // the end of the text
	}{
		"idle": {want: "minutes: none."},
		"one path": {edges{"e": checkout}, true, `200, of which 60 failed (30.0%). Latency: median 5ms-10ms, p95 100ms-250ms, p99 over 30s.
55 got status 500 from the app, 50 of them under "/api/pay".
5 got status 504 from the edge: the answer took longer than the timeout of the route (timeout).`},
		"no right to logs": {edges{"e": hanging}, false, "on average.\nStill waiting for an answer after 4s or more: 2. The longest wait is 9s."},
		"hanging": {edges{"e": hanging}, true, `100, of which 20 got no answer (20.0%).
20 got no answer until the client gave up, after 10s on average, all under "/invoice".
Still waiting for an answer after 4s or more: 2, all under "/invoice". The longest wait is 9s.`},
		"4xx beside a scanner": {edges{"e": refused}, true, `200, of which 86 got a 4xx status (43.0%).
20 got status 413 from the app, all under "/submit"; 6 got status 429 from the edge (rate_limited), all under "/login".`},
		"one pod": {
			edges: servedBy("b1", "/pay", onePod()),
			want:  "Pod a1 on node a failed all of its 90 requests; the other pods failed none of their 100.",
		},
		"only one pod gets the broken path": {edges: servedBy("b1", "/", onePod()), want: "90 got status 500 from the app."},
		"one slow pod": {
			edges: servedBy("b1", "/", slow),
			want:  "a delayed 40 of its 50 requests; the other pods delayed none of their 50.",
		},
		"one node": {
			edges: edges{"e": with(ofPods(named("a1", 100, 50), named("a2", 100, 50), named("b1", 100, 0)), noPod, 100, "")},
			want:  "The pods on node a failed 100 of their 200 requests; the other pods failed none of their 100.",
		},
		"one edge": {
			edges: edges{"e": with(ofPods(named("a1", 100, 50)), noPod, 50, ""), "f": ofPods(named("a1", 100, 0))},
			want:  "The edge on node e failed 50 of its 100 requests; the other edges failed none of their 100.",
		},
		"only one edge gets the broken path": {
			edges: edges{"e": with(ofPods(named("a1", 100, 50)), ofApp, 50, "/pay"), "f": ofPods(named("a1", 100, 0))},
			want:  "50 got status 500 from the app.",
		},
		"gRPC": {
			edges: edges{"e": with(ofPods(named("a1", 9, 9)), api.RequestResult{Kind: api.ResultFailed, Status: 200, Reason: "grpc_unknown"}, 9, "")},
			want:  "9 got an error from the app (grpc_unknown).",
		},
		"a pod with TLS closes the connection": {
			edges: edges{"e": with(ofPods(named("a1", 5, 5)), broken, 5, "")},
			want:  `the route needs protocol = "https". If it does not, remove that setting.`,
		},
		"a pod with TLS answers 400": {
			edges: edges{"e": with(ofPods(named("a1", 5, 0)), malformed, 5, "")},
			want:  `the route needs protocol = "https". If it does not, remove that setting.`,
		},
		"only some connections break": {
			edges: edges{"e": with(ofPods(named("a1", 6, 5)), broken, 5, "")},
			want:  "its response was invalid (pod_failed).",
		},
		"the only pod":    {edges: edges{"e": ofPods(named("a1", 100, 50))}, want: "(50.0%)."},
		"the busiest pod": {edges: edges{"e": ofPods(named("a1", 900, 90), named("b1", 100, 10))}, want: "(10.0%)."},
		"a silent edge":   {edges: edges{"e": nil}, want: "incomplete: the edge on e does not answer, or its version is too old."},
	} {
		t.Run(name, func(t *testing.T) {
			got := strings.Join(Requests(c.edges, func(pod string) string { return pod[:1] }, c.showsPaths).Lines, "\n")
			if !strings.HasSuffix(got, c.want) {
				t.Errorf("got\n%s\nwant the end\n%s", got, c.want)
			}
		})
	}
}
