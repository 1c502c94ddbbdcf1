package explain

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A pod or node stands out with at least minOutlier bad requests, at outlierFactor times the rate of all others. Less
// is often chance.
const (
	minOutlier    = 10
	outlierFactor = 3
)

// badRequests is a kind of requests for which one pod, node or edge can be to blame.
type badRequests struct {
	kind  api.ResultKind
	verb  string
	count func(api.RequestCount) int
}

var (
	failedRequests    = badRequests{api.ResultFailed, "failed", func(c api.RequestCount) int { return c.Failed }}
	slowRequests      = badRequests{api.ResultSlow, "delayed", func(c api.RequestCount) int { return c.Slow }}
	abandonedRequests = badRequests{api.ResultAbandoned, "hung on", func(c api.RequestCount) int { return c.Abandoned }}
)

// blame returns a line about the pod, node or edge that has most of some bad requests, if the others do better.
func (s *requestSum) blame(bad badRequests) []string {
	all := bad.count(s.total)
	paths := map[string]int{}

	var general, byEdge int

	for _, r := range s.listResults(bad.kind) {
		if !r.DependsOnPath() {
			general += s.results[r]
		}

		if r.ByEdge {
			byEdge += s.results[r]
		}

		for prefix, n := range s.paths[r] {
			paths[prefix] += n
		}
	}

	path, _ := findPath(paths)

	// Round robin can send all requests for a broken path to one pod. So the others must have answered that path well.
	findGroup := func(groupOf func(pod string) string) (string, api.RequestCount, api.RequestCount) {
		groups := map[string]api.RequestCount{}
		for pod, count := range s.pods {
			groups[groupOf(pod)] = groups[groupOf(pod)].Plus(count)
		}

		name, own, others := findOutlier(groups, all, bad)
		good := s.countGood(path, bad.kind, func(pod string) bool { return groupOf(pod) != name })

		if 2*general <= all && good < max(minRepeated, bad.count(others)) {
			name = ""
		}

		return name, own, others
	}

	if pod, own, others := findGroup(func(pod string) string { return pod }); pod != "" {
		subject := strings.TrimSuffix("Pod "+pod+" on node "+s.nodeOf(pod), " on node ")
		return []string{bad.compare(subject, "its", own, "pods", others)}
	}

	if node, own, others := findGroup(s.nodeOf); node != "" {
		return []string{bad.compare("The pods on node "+node, "their", own, "pods", others)}
	}

	// The errors of an app are not the fault of the edge that their client happens to use.
	if edge, own, others := findOutlier(s.edges, all, bad); edge != "" && 2*byEdge > all {
		return []string{bad.compare("The edge on node "+edge, "its", own, "edges", others)}
	}

	return nil
}

// countGood returns how many requests for a path some pods have answered without a result of that kind.
func (s *requestSum) countGood(path string, kind api.ResultKind, isCounted func(pod string) bool) (good int) {
	for _, served := range s.served {
		if served.Path != path || !isCounted(served.Pod) {
			continue
		}

		good += served.Count
		if kind == api.ResultSlow {
			good -= served.Slow
		}
	}

	return good
}

// compare returns a sentence such as "Pod a failed all of its 20 requests; the other pods failed none of their 40."
func (b badRequests) compare(subject, its string, own api.RequestCount, peers string, others api.RequestCount) string {
	share := func(c api.RequestCount) string {
		switch b.count(c) {
		case 0:
			return "none"
		case c.Requests:
			return "all"
		}

		return fmt.Sprint(b.count(c))
	}

	return fmt.Sprintf("%s %s %s of %s %d requests; the other %s %s %s of their %d.",
		subject, b.verb, share(own), its, own.Requests, peers, b.verb, share(others), others.Requests)
}

// findOutlier returns the pod, node or edge that has most of all bad requests, or "", with its requests and those of
// the others. One that merely gets most requests is not to blame.
func findOutlier(
	counts map[string]api.RequestCount, all int, bad badRequests,
) (_ string, own, others api.RequestCount) {
	worst := ""

	for _, name := range slices.Sorted(maps.Keys(counts)) {
		if bad.count(counts[name]) > bad.count(own) {
			worst, own = name, counts[name]
		}
	}

	for name, count := range counts {
		if name != worst {
			others = others.Plus(count)
		}
	}

	if bad.count(own) < minOutlier || 2*bad.count(own) <= all || others.Requests < minOutlier {
		return "", own, others
	}

	// The others get the benefit of one more bad request, because a few requests without one prove little.
	otherRate := float64(bad.count(others)+1) / float64(others.Requests)
	if float64(bad.count(own)) < outlierFactor*otherRate*float64(own.Requests) {
		return "", own, others
	}

	return worst, own, others
}
