package responses

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// This file keeps what clusterd why says about the requests of a route: their latency, and where the errors are.

const (
	// stepSeconds is the resolution of that. So the oldest requests leave up to that much too early.
	stepSeconds = 30
	// maxTallied limits the paths, and the kinds of errors, of one step. Clients choose the former.
	maxTallied = 32
	// maxSegments is the length of the longest prefix of a path that is counted.
	maxSegments = 3
)

// Delivery is the way of a request through a route.
type Delivery struct {
	App, Pod string // empty if the request has reached none
	// Duration is 0 for a websocket, which lasts as long as its connection.
	Duration time.Duration
	// Path is needed only if the request has failed or is slow.
	Path    string
	Failure api.RequestFailure // only if it has failed
}

// IsSlow reports whether the request counts as slow.
func (d *Delivery) IsSlow() bool { return d.Duration > api.SlowMilliseconds*time.Millisecond }

// step has the requests of a route for one app that have ended within stepSeconds.
type step struct {
	at  int64 // its first second
	app string

	latency [len(api.LatencyBounds) + 1]int
	pods    map[string]*api.RequestCount // "" has the requests without a pod

	failedPaths, slowPaths tally[string]
	failures               tally[api.RequestFailure]
}

// tally counts the commonest keys in bounded memory (Misra and Gries, 1982). A count is never too high, and too low by
// at most the sum of all counts divided by maxTallied.
type tally[K comparable] map[K]int

func (t *tally[K]) add(key K) {
	if *t == nil {
		*t = tally[K]{}
	}

	if (*t)[key] > 0 || len(*t) < maxTallied {
		(*t)[key]++
		return
	}

	for other := range *t {
		if (*t)[other]--; (*t)[other] == 0 {
			delete(*t, other)
		}
	}
}

// addDelivery counts a request of a route.
func (r *record) addDelivery(at int64, d *Delivery, hasFailed bool) {
	s := r.findStep(at-at%stepSeconds, d.App)

	count := s.pods[d.Pod]
	if count == nil {
		count = &api.RequestCount{}
		s.pods[d.Pod] = count
	}

	count.Requests++

	if d.Duration > 0 {
		bucket, _ := slices.BinarySearch(api.LatencyBounds[:], int((d.Duration-1)/time.Millisecond)+1)
		s.latency[bucket]++
	}

	if d.IsSlow() {
		count.Slow++

		addPrefixes(&s.slowPaths, d.Path)
	}

	if hasFailed {
		count.Failed++

		addPrefixes(&s.failedPaths, d.Path)
		s.failures.add(d.Failure)
	}
}

// addPrefixes counts /api/orders/7/items as /api, /api/orders and /api/orders/7.
func addPrefixes(paths *tally[string], path string) {
	path = strings.Clone(path[:min(len(path), maxText)]) // a part would keep the whole request line in memory

	for end, segments := 1, 0; end <= len(path) && segments < maxSegments; end++ {
		if end == len(path) || path[end] == '/' {
			paths.add(path[:end])

			segments++
		}
	}
}

// findStep returns the step of an app that begins at a second, which it may add.
func (r *record) findStep(at int64, app string) *step {
	for _, s := range slices.Backward(r.steps) {
		if s.at == at && s.app == app {
			return s
		}
	}

	s := &step{at: at, app: app, pods: map[string]*api.RequestCount{}}
	r.steps = slices.DeleteFunc(r.steps, func(old *step) bool { return at-old.at >= api.ResponseSeconds })
	r.steps = append(r.steps, s)

	return s
}

// listSteps returns the recent steps of a route, or those of an app in all routes.
func (h *History) listSteps(object api.Ref, now int64) (steps []*step) {
	for route, revisions := range h.records {
		if route.Kind != api.Routes.Name || route.Namespace != object.Namespace {
			continue
		}

		for _, s := range revisions[""].steps {
			isOfObject := route == object || api.Apps.Ref(route.Namespace, s.app) == object
			if isOfObject && now-s.at < api.ResponseSeconds {
				steps = append(steps, s)
			}
		}
	}

	return steps
}

func sumSteps(steps []*step) *api.Traffic {
	traffic := &api.Traffic{Latency: make([]int, len(api.LatencyBounds)+1)}
	pods, paths := map[string]api.RequestCount{}, map[string]api.RequestCount{}
	failures := map[api.RequestFailure]int{}

	for _, s := range steps {
		for i, n := range s.latency {
			traffic.Latency[i] += n
		}

		for pod, count := range s.pods {
			traffic.Total = traffic.Total.Plus(*count)
			pods[pod] = pods[pod].Plus(*count)
		}

		for path, n := range s.failedPaths {
			paths[path] = paths[path].Plus(api.RequestCount{Failed: n})
		}

		for path, n := range s.slowPaths {
			paths[path] = paths[path].Plus(api.RequestCount{Slow: n})
		}

		for failure, n := range s.failures {
			failures[failure] += n
		}
	}

	delete(pods, "")

	traffic.ByPod = listWorst(pods, api.MaxTrafficPods)
	traffic.ByPath = listWorst(paths, 2*maxTallied)

	for failure, n := range failures {
		traffic.Errors = append(traffic.Errors, api.CountedRequestFailure{RequestFailure: failure, Count: n})
	}

	slices.SortFunc(traffic.Errors, func(a, b api.CountedRequestFailure) int { return cmp.Compare(b.Count, a.Count) })

	return traffic
}

// listWorst returns at most limit counts, those with the most failed and slow requests first.
func listWorst(counts map[string]api.RequestCount, limit int) (worst []api.NamedRequestCount) {
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		worst = append(worst, api.NamedRequestCount{Name: name, RequestCount: counts[name]})
	}

	slices.SortStableFunc(worst, func(a, b api.NamedRequestCount) int {
		return cmp.Compare(b.Failed+b.Slow, a.Failed+a.Slow)
	})

	return worst[:min(len(worst), limit)]
}
