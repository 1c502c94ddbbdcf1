package explain

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const (
	maxListedErrors = 3 // kinds of errors, and nodes that do not answer
	// minRepeated is how many failed, refused or slow requests are worth a mention. Fewer are often chance.
	minRepeated = 5
)

// edgeErrors says why an edge has answered with an error. The guide to routing rules has the other reasons.
var edgeErrors = map[api.Reason]string{
	"pod_unreachable":     "no pod accepted the connection",
	"pod_failed":          "the connection to the pod broke, or its response was invalid",
	"timeout":             "the answer took longer than the timeout of the route",
	"overloaded":          "too many requests were open",
	"not_awake":           "no pod got ready in time",
	"body_too_large":      "the body was larger than the route allows",
	api.ReasonNoReadyPods: "no pod was ready",
}

// requestSum has the traffic of all edges.
type requestSum struct {
	total   api.RequestCount
	latency [len(api.LatencyBounds) + 1]int

	results map[api.RequestResult]int
	paths   map[api.RequestResult]map[string]int // by prefix
	served  []api.ServedCount

	abandonedSeconds, waitingSeconds int

	pods, edges map[string]api.RequestCount

	nodeOf     func(pod string) string
	showsPaths bool
}

// Requests describes the recent requests of a route or app. byEdge has them by node, and nil for an edge that has not
// told them. nodeOf returns the node of a pod, or "". Visitors choose the paths, and these may contain secrets, so
// showsPaths is only for readers of the access log.
func Requests(byEdge map[string]*api.Traffic, nodeOf func(pod string) string, showsPaths bool) *api.RecentRequests {
	sum, silent := sumTraffic(byEdge)
	sum.nodeOf, sum.showsPaths = nodeOf, showsPaths

	lines := []string{"Requests in the last 3 minutes: " + sum.describeTotal() + "."}

	if len(silent) > 0 {
		names := human.List(silent, maxListedErrors)
		lines = append(lines,
			"These numbers are incomplete: the edge on "+names+" does not answer, or its version is too old.")
	}

	lines = slices.Concat(lines,
		sum.describeErrors(), sum.blame(failedRequests),
		sum.describeUnanswered(), sum.blame(abandonedRequests),
		sum.describeRefusals(),
		sum.describeSlow(), sum.blame(slowRequests))

	failing := ""

	for _, pod := range slices.Sorted(maps.Keys(sum.pods)) {
		if sum.pods[pod].Failed > sum.pods[failing].Failed && nodeOf(pod) != "" {
			failing = pod
		}
	}

	return &api.RecentRequests{RequestCount: sum.total, Lines: lines, Incomplete: silent, FailingPod: failing}
}

func sumTraffic(byEdge map[string]*api.Traffic) (sum requestSum, silent []string) {
	sum = requestSum{
		results: map[api.RequestResult]int{},
		paths:   map[api.RequestResult]map[string]int{},
		pods:    map[string]api.RequestCount{},
		edges:   map[string]api.RequestCount{},
	}

	for _, edge := range slices.Sorted(maps.Keys(byEdge)) {
		traffic := byEdge[edge]
		if traffic == nil {
			silent = append(silent, edge)
			continue
		}

		sum.total = sum.total.Plus(traffic.Total)
		sum.edges[edge] = traffic.Total
		sum.served = append(sum.served, traffic.Served...)
		sum.abandonedSeconds += traffic.AbandonedSeconds
		sum.waitingSeconds = max(sum.waitingSeconds, traffic.WaitingSeconds)

		for i := range min(len(traffic.Latency), len(sum.latency)) {
			sum.latency[i] += traffic.Latency[i]
		}

		for _, c := range traffic.Results {
			sum.results[c.RequestResult] += c.Count
		}

		for _, c := range traffic.ByPath {
			if sum.paths[c.RequestResult] == nil {
				sum.paths[c.RequestResult] = map[string]int{}
			}

			sum.paths[c.RequestResult][c.Path] += c.Count
		}

		for _, pod := range traffic.ByPod {
			sum.pods[pod.Name] = sum.pods[pod.Name].Plus(pod.RequestCount)
		}
	}

	return sum, silent
}

func (s *requestSum) describeTotal() string {
	total := s.total
	if total.Requests == 0 && s.waitingSeconds > 0 {
		return "none has ended"
	}

	if total.Requests == 0 {
		return "none"
	}

	var parts []string

	add := func(count int, result string) {
		if count > 0 {
			percent := 100 * float64(count) / float64(total.Requests)
			parts = append(parts, fmt.Sprintf("%d %s (%.1f%%)", count, result, percent))
		}
	}

	add(total.Failed, "failed")
	add(total.Abandoned, "got no answer")
	add(total.Refused, "got a 4xx status")

	text := fmt.Sprintf("%d, of which %s", total.Requests, cmp.Or(strings.Join(parts, " and "), "none failed"))

	if median := s.describePercentile(50); median != "" {
		p95, p99 := s.describePercentile(95), s.describePercentile(99)
		text += ". Latency: median " + median + ", p95 " + p95 + ", p99 " + p99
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

// listResults returns the results of a kind, the commonest first.
func (s *requestSum) listResults(kind api.ResultKind) []api.RequestResult {
	results := slices.SortedFunc(maps.Keys(s.results), func(a, b api.RequestResult) int {
		return cmp.Or(s.results[b]-s.results[a], a.Status-b.Status, cmp.Compare(a.Reason, b.Reason))
	})

	return slices.DeleteFunc(results, func(r api.RequestResult) bool { return r.Kind != kind })
}

// describeErrors returns a line for each of the commonest errors.
func (s *requestSum) describeErrors() (lines []string) {
	results := s.listResults(api.ResultFailed)
	for _, r := range results[:min(len(results), maxListedErrors)] {
		lines = append(lines, s.describeStatus(r)+".")
	}

	return lines
}

// describeRefusals returns one line with the commonest 4xx. It leaves out the 404s of scanners, which are spread over
// many paths, unless most requests get them.
func (s *requestSum) describeRefusals() []string {
	var parts []string

	for _, r := range s.listResults(api.ResultRefused) {
		_, onPath := findPath(s.paths[r])
		isScan := r.Status == http.StatusNotFound && onPath < minRepeated && 2*s.results[r] < s.total.Requests

		if !isScan && s.results[r] >= minRepeated && len(parts) < maxListedErrors {
			parts = append(parts, s.describeStatus(r))
		}
	}

	if len(parts) == 0 {
		return nil
	}

	return []string{strings.Join(parts, "; ") + "."}
}

// describeStatus says how many requests have got a status, from whom, and for which path.
func (s *requestSum) describeStatus(r api.RequestResult) string {
	text := fmt.Sprintf("%d got status %d from the app", s.results[r], r.Status)

	switch {
	case r.ByEdge:
		text = fmt.Sprintf("%d got status %d from the edge", s.results[r], r.Status)
	case r.Status == http.StatusOK: // the status of every gRPC call
		text = fmt.Sprintf("%d got an error from the app", s.results[r])
	}

	if r.ByEdge && edgeErrors[r.Reason] != "" {
		text += ": " + edgeErrors[r.Reason]
	}

	if r.Reason != "" {
		text += " (" + string(r.Reason) + ")"
	}

	text += s.describePath(r)

	// A pod that expects TLS closes a plain connection, or answers 400. With the wrong protocol, no request succeeds.
	mayBeProtocol := r.Reason == api.ReasonPodFailed || r.Status == http.StatusBadRequest && !r.ByEdge
	if mayBeProtocol && s.results[r] == s.total.Requests {
		text += `. If the pod expects TLS, the route needs protocol = "https". If it does not, remove that setting`
	}

	return text
}

// describeUnanswered returns a line for the requests that were abandoned, and one for those that are still waiting.
func (s *requestSum) describeUnanswered() (lines []string) {
	if n := s.total.Abandoned; n > 0 {
		lines = append(lines, fmt.Sprintf("%d got no answer until the client gave up, after %ds on average%s.",
			n, (s.abandonedSeconds+n/2)/n, s.describePath(api.RequestResult{Kind: api.ResultAbandoned})))
	}

	if waiting := (api.RequestResult{Kind: api.ResultWaiting}); s.results[waiting] > 0 {
		lines = append(
			lines,
			fmt.Sprintf("Still waiting for an answer after %ds or more: %d%s. The longest wait is %ds.",
				api.LongWaitSeconds, s.results[waiting], s.describePath(waiting), s.waitingSeconds),
		)
	}

	return lines
}

func (s *requestSum) describeSlow() []string {
	if s.total.Slow < minRepeated {
		return nil
	}

	path := s.describePath(api.RequestResult{Kind: api.ResultSlow})

	return []string{fmt.Sprintf("%d took more than a second%s.", s.total.Slow, path)}
}

// describePath returns a clause with the commonest path of a result, or "" if none stands out.
func (s *requestSum) describePath(r api.RequestResult) string {
	path, count := findPath(s.paths[r])

	// Among the 4xx of scanners, the one path that visitors ask for may be a small part.
	standsOut := 2*count > s.results[r] || r.Kind == api.ResultRefused && count >= minRepeated
	if !s.showsPaths || !standsOut {
		return ""
	}

	where := fmt.Sprintf("under %q", path)
	if path == "/" {
		where = `for "/"`
	}

	switch {
	case count < s.results[r]:
		return fmt.Sprintf(", %d of them %s", count, where)
	case count > 1:
		return ", all " + where
	}

	return ", " + where
}

// findPath returns the commonest prefix, or a longer one with most of its requests, which says more.
func findPath(counts map[string]int) (path string, count int) {
	prefixes := slices.Sorted(maps.Keys(counts))
	for _, prefix := range prefixes {
		if counts[prefix] > count {
			path, count = prefix, counts[prefix]
		}
	}

	for _, prefix := range prefixes {
		if strings.HasPrefix(prefix, path+"/") && 2*counts[prefix] > count {
			path = prefix
		}
	}

	return path, counts[path]
}
