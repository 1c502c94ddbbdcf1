package explain

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	maxListedErrors = 3 // kinds of errors, and nodes that do not answer
	// A pod or node stands out with at least minOutlier bad requests, at outlierFactor times the rate of all others.
	// Less is often chance.
	minOutlier    = 10
	outlierFactor = 3
)

// edgeErrors says why an edge has answered with an error. The guide to routing rules has the other reasons.
var edgeErrors = map[api.Reason]string{
	"pod_unreachable":     "no pod accepted the connection",
	"pod_failed":          "the connection to the pod broke, or its response was invalid",
	"timeout":             "the answer took longer than the timeout of the route",
	"overloaded":          "too many requests were open",
	"not_awake":           "no pod got ready in time",
	api.ReasonNoReadyPods: "no pod was ready",
}

// requestSum has the traffic of all edges.
type requestSum struct {
	total   api.RequestCount
	latency [len(api.LatencyBounds) + 1]int
	errors  map[api.RequestFailure]int

	paths, pods, nodes, edges map[string]api.RequestCount
}

// Requests describes the recent requests of a route or app. byEdge has them by node, and nil for an edge that has not
// told them. nodeOf returns the node of a pod, or "". Visitors choose the paths, and these may contain secrets, so
// showsPaths is only for readers of the access log.
func Requests(byEdge map[string]*api.Traffic, nodeOf func(pod string) string, showsPaths bool) *api.RecentRequests {
	sum, silent := sumTraffic(byEdge, nodeOf)
	if !showsPaths {
		sum.paths = nil
	}

	lines := []string{"Requests in the last 3 minutes: " + sum.describeTotal() + "."}

	if len(silent) > 0 {
		names := strings.Join(silent[:min(len(silent), maxListedErrors)], ", ")
		if more := len(silent) - maxListedErrors; more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}

		lines = append(lines, "These numbers are incomplete: the edge on "+names+" does not answer, or is too old.")
	}

	lines = slices.Concat(lines,
		sum.describeErrors(),
		sum.locate("errors", nodeOf, func(c api.RequestCount) int { return c.Failed }),
		sum.locate("slow requests", nodeOf, func(c api.RequestCount) int { return c.Slow }))

	failing := ""

	for _, pod := range slices.Sorted(maps.Keys(sum.pods)) {
		if sum.pods[pod].Failed > sum.pods[failing].Failed && nodeOf(pod) != "" {
			failing = pod
		}
	}

	return &api.RecentRequests{RequestCount: sum.total, Lines: lines, Incomplete: silent, FailingPod: failing}
}

func sumTraffic(byEdge map[string]*api.Traffic, nodeOf func(string) string) (sum requestSum, silent []string) {
	type counts = map[string]api.RequestCount

	sum = requestSum{paths: counts{}, pods: counts{}, nodes: counts{}, edges: counts{}}
	sum.errors = map[api.RequestFailure]int{}

	for _, edge := range slices.Sorted(maps.Keys(byEdge)) {
		traffic := byEdge[edge]
		if traffic == nil {
			silent = append(silent, edge)
			continue
		}

		sum.total = sum.total.Plus(traffic.Total)
		sum.edges[edge] = traffic.Total

		for i := range min(len(traffic.Latency), len(sum.latency)) {
			sum.latency[i] += traffic.Latency[i]
		}

		for _, failure := range traffic.Errors {
			sum.errors[failure.RequestFailure] += failure.Count
		}

		for _, path := range traffic.ByPath {
			sum.paths[path.Name] = sum.paths[path.Name].Plus(path.RequestCount)
		}

		for _, pod := range traffic.ByPod {
			sum.pods[pod.Name] = sum.pods[pod.Name].Plus(pod.RequestCount)
		}
	}

	for pod, count := range sum.pods {
		node := nodeOf(pod)
		sum.nodes[node] = sum.nodes[node].Plus(count)
	}

	return sum, silent
}

func (s *requestSum) describeTotal() string {
	total := s.total
	if total.Requests == 0 {
		return "none"
	}

	text := fmt.Sprintf("%d, of which none failed", total.Requests)
	if total.Failed > 0 {
		percent := 100 * float64(total.Failed) / float64(total.Requests)
		text = fmt.Sprintf("%d, of which %d failed (%.1f%%)", total.Requests, total.Failed, percent)
	}

	if median := s.describePercentile(50); median != "" {
		text += ". Latency: median " + median + ", p95 " + s.describePercentile(
			95,
		) + ", p99 " + s.describePercentile(
			99,
		)
	}

	return text
}

// describePercentile returns the bucket of a percentile, such as "100-250ms", or "" if no request was timed. A single
// number would be a guess.
func (s *requestSum) describePercentile(percent int) string {
	bound := func(i int) time.Duration { return time.Duration(api.LatencyBounds[i]) * time.Millisecond }

	timed := 0
	for _, n := range s.latency {
		timed += n
	}

	below := 0

	for i, n := range s.latency {
		below += n

		switch {
		case n == 0 || 100*below < percent*timed:
		case i == 0:
			return fmt.Sprint("under ", bound(i))
		case i == len(api.LatencyBounds):
			return fmt.Sprint("over ", bound(i-1))
		default:
			return fmt.Sprint(bound(i-1), "-", bound(i))
		}
	}

	return ""
}

// describeErrors returns a line for each of the commonest errors, which says who has made it.
func (s *requestSum) describeErrors() (lines []string) {
	failures := slices.SortedFunc(maps.Keys(s.errors), func(a, b api.RequestFailure) int {
		return cmp.Or(s.errors[b]-s.errors[a], a.Status-b.Status, cmp.Compare(a.Reason, b.Reason))
	})

	for _, f := range failures[:min(len(failures), maxListedErrors)] {
		line := fmt.Sprintf("%d got %d from the app", s.errors[f], f.Status)

		switch {
		case f.ByEdge && edgeErrors[f.Reason] != "":
			line = fmt.Sprintf(
				"%d got %d from the edge: %s (%s)",
				s.errors[f],
				f.Status,
				edgeErrors[f.Reason],
				f.Reason,
			)
		case f.ByEdge:
			line = fmt.Sprintf("%d got %d from the edge (%s)", s.errors[f], f.Status, f.Reason)
		case f.Reason != "":
			line += fmt.Sprintf(" (%s)", f.Reason)
		}

		lines = append(lines, line+".")
	}

	return lines
}

// locate returns a line for the path, and one for the pod, node or edge, that has most of the errors or slow requests.
func (s *requestSum) locate(what string, nodeOf func(string) string, bad func(api.RequestCount) int) (lines []string) {
	all := bad(s.total)

	// Each prefix of a path has at least its count, so the longest one says the most.
	path := ""

	for _, prefix := range slices.Sorted(maps.Keys(s.paths)) {
		if 2*bad(s.paths[prefix]) > all && len(prefix) > len(path) {
			path = prefix
		}
	}

	switch path {
	case "":
	case "/":
		lines = append(lines, fmt.Sprintf(`Most of the %d %s are for the path "/".`, all, what))
	default:
		lines = append(lines, fmt.Sprintf("Most of the %d %s are for paths that begin with %q.", all, what, path))
	}

	describe := func(where string, count api.RequestCount) []string {
		return append(lines, fmt.Sprintf("%s has %d of the %d %s, in %d of the %d requests.",
			where, bad(count), all, what, count.Requests, s.total.Requests))
	}

	if pod := findOutlier(s.pods, all, bad); pod != "" {
		return describe(strings.TrimSuffix("Pod "+pod+" on node "+nodeOf(pod), " on node "), s.pods[pod])
	}

	if node := findOutlier(s.nodes, all, bad); node != "" {
		return describe("Node "+node+", with its pods,", s.nodes[node])
	}

	if edge := findOutlier(s.edges, all, bad); edge != "" {
		return describe("The edge on node "+edge, s.edges[edge])
	}

	return lines
}

// findOutlier returns the pod or node that has most of all bad requests, or "". One that merely gets most requests is
// not to blame.
func findOutlier(counts map[string]api.RequestCount, all int, bad func(api.RequestCount) int) string {
	var total api.RequestCount

	worst := ""

	for _, name := range slices.Sorted(maps.Keys(counts)) {
		total = total.Plus(counts[name])
		if bad(counts[name]) > bad(counts[worst]) {
			worst = name
		}
	}

	own := counts[worst]
	otherRequests := total.Requests - own.Requests

	if bad(own) < minOutlier || 2*bad(own) <= all || otherRequests < minOutlier {
		return ""
	}

	// The others get the benefit of one more bad request, because a few requests without one prove little.
	otherRate := float64(bad(total)-bad(own)+1) / float64(otherRequests)
	if float64(bad(own)) < outlierFactor*otherRate*float64(own.Requests) {
		return ""
	}

	return worst
}
