package responses

import (
	"cmp"
	"iter"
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
	// maxTallied limits the paths of each kind of result, and the results, of one step. Clients choose the former.
	maxTallied = 32
	// maxSegments is the length of the longest prefix of a path that is counted.
	maxSegments = 3
)

// Delivery is the way of a request through a route.
type Delivery struct {
	App, Pod string // empty if the request has reached none
	// Duration is 0 for a websocket, which lasts as long as its connection, and for a refusal of the edge.
	Duration time.Duration
	Path     string
	Result   api.RequestResult // zero for a good answer, also a slow one
}

// step has the requests of a route for one app that have ended within stepSeconds.
type step struct {
	at  int64 // its first second
	app string

	latency       [len(api.LatencyBounds) + 1]int
	abandonedWait time.Duration
	pods          map[string]*api.RequestCount // "" has the requests without a pod

	results tally[api.RequestResult]
	paths   map[api.ResultKind]tally[resultPath] // by kind, so that the 404s of a scanner displace no errors

	// served has the good answers by prefix and pod, which show whether only one pod is broken. It has only prefixes
	// that have gone wrong in this step, so a healthy route pays nothing for it.
	served map[string]map[string]*api.ServedCount
}

type resultPath struct {
	result api.RequestResult
	prefix string
}

func newStep(at int64, app string) *step {
	return &step{
		at:      at,
		app:     app,
		pods:    map[string]*api.RequestCount{},
		results: tally[api.RequestResult]{},
		paths:   map[api.ResultKind]tally[resultPath]{},
		served:  map[string]map[string]*api.ServedCount{},
	}
}

// tally counts the commonest keys in bounded memory (Misra and Gries, 1982). A count is never too high, and too low by
// at most the sum of all counts divided by maxTallied.
type tally[K comparable] map[K]int

func (t tally[K]) add(key K) {
	if t[key] > 0 || len(t) < maxTallied {
		t[key]++
		return
	}

	for other := range t {
		if t[other]--; t[other] == 0 {
			delete(t, other)
		}
	}
}

// addDelivery counts a request of a route.
func (r *record) addDelivery(at int64, d *Delivery) {
	s := r.findStep(at-at%stepSeconds, d.App)

	count := s.pods[d.Pod]
	if count == nil {
		count = &api.RequestCount{}
		s.pods[d.Pod] = count
	}

	count.Requests++

	isAnswered := d.Result.Kind != api.ResultAbandoned
	if isAnswered && d.Duration > 0 {
		bucket, _ := slices.BinarySearch(api.LatencyBounds[:], int((d.Duration-1)/time.Millisecond)+1)
		s.latency[bucket]++
	}

	isSlow := isAnswered && d.Duration > api.SlowMilliseconds*time.Millisecond
	if isSlow {
		count.Slow++

		s.addResult(api.RequestResult{Kind: api.ResultSlow}, d.Path)
	}

	switch d.Result.Kind {
	case api.ResultFailed:
		count.Failed++
	case api.ResultRefused:
		count.Refused++
	case api.ResultAbandoned:
		count.Abandoned++
		s.abandonedWait += d.Duration
	default:
		s.addServed(d, isSlow)
		return
	}

	s.addResult(d.Result, d.Path)
}

func (s *step) addResult(result api.RequestResult, path string) {
	s.results.add(result)

	if !result.DependsOnPath() {
		return
	}

	if s.paths[result.Kind] == nil {
		s.paths[result.Kind] = tally[resultPath]{}
	}

	// A part would keep the whole request line in memory.
	for prefix := range listPrefixes(strings.Clone(path[:min(len(path), maxText)])) {
		s.paths[result.Kind].add(resultPath{result, prefix})

		if result.Kind != api.ResultRefused && s.served[prefix] == nil && len(s.served) < maxTallied {
			s.served[prefix] = map[string]*api.ServedCount{}
		}
	}
}

func (s *step) addServed(d *Delivery, isSlow bool) {
	if len(s.served) == 0 {
		return
	}

	for prefix := range listPrefixes(d.Path[:min(len(d.Path), maxText)]) {
		byPod := s.served[prefix]
		if byPod == nil {
			return // nor has a longer one gone wrong
		}

		count := byPod[d.Pod]
		if count == nil {
			count = &api.ServedCount{}
			byPod[d.Pod] = count
		}

		count.Count++

		if isSlow {
			count.Slow++
		}
	}
}

// listPrefixes yields /api, /api/orders and /api/orders/7 for /api/orders/7/items.
func listPrefixes(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for end, segments := 1, 0; end <= len(path) && segments < maxSegments; end++ {
			if end < len(path) && path[end] != '/' {
				continue
			}

			if segments++; !yield(path[:end]) {
				return
			}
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

	s := newStep(at, app)
	r.steps = slices.DeleteFunc(r.steps, func(old *step) bool { return at-old.at >= api.ResponseSeconds })
	r.steps = append(r.steps, s)

	return s
}

// listSteps returns the recent steps of a route, or those of an app in all routes.
func (h *History) listSteps(object api.Ref, now int64) (steps []*step) {
	for route, records := range h.records {
		if route.Kind != api.Routes.Name || route.Namespace != object.Namespace {
			continue
		}

		for _, r := range records {
			for _, s := range r.steps {
				isOfObject := route == object || api.Apps.Ref(route.Namespace, s.app) == object
				if isOfObject && now-s.at < api.ResponseSeconds {
					steps = append(steps, s)
				}
			}
		}
	}

	return steps
}

// sumSteps returns the traffic of some steps, and of the requests that are still waiting.
func sumSteps(steps []*step, waiting []Delivery) *api.Traffic {
	traffic := &api.Traffic{Latency: make([]int, len(api.LatencyBounds)+1)}
	pods := map[string]api.RequestCount{}
	results, paths := map[resultPath]int{}, map[resultPath]int{}
	open := newStep(0, "")

	for _, d := range waiting {
		open.addResult(api.RequestResult{Kind: api.ResultWaiting}, d.Path)
		traffic.WaitingSeconds = max(traffic.WaitingSeconds, int(d.Duration.Seconds()))
	}

	for _, s := range append(steps, open) {
		traffic.AbandonedSeconds += int(s.abandonedWait.Round(time.Second).Seconds())

		for i, n := range s.latency {
			traffic.Latency[i] += n
		}

		for pod, count := range s.pods {
			traffic.Total = traffic.Total.Plus(*count)
			pods[pod] = pods[pod].Plus(*count)
		}

		for result, n := range s.results {
			results[resultPath{result: result}] += n
		}

		for _, ofKind := range s.paths {
			for path, n := range ofKind {
				paths[path] += n
			}
		}
	}

	delete(pods, "")

	traffic.ByPod = listWorst(pods)
	traffic.Results = listCommonest(results)
	traffic.ByPath = listCommonest(paths)
	traffic.Served = listServed(steps, traffic.ByPath)

	return traffic
}

// listWorst returns the pods with the most bad requests first.
func listWorst(counts map[string]api.RequestCount) (worst []api.NamedRequestCount) {
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		worst = append(worst, api.NamedRequestCount{Name: name, RequestCount: counts[name]})
	}

	slices.SortStableFunc(worst, func(a, b api.NamedRequestCount) int {
		return cmp.Compare(b.Failed+b.Slow+b.Abandoned, a.Failed+a.Slow+a.Abandoned)
	})

	return worst[:min(len(worst), api.MaxTrafficPods)]
}

func listCommonest(counts map[resultPath]int) (list []api.ResultCount) {
	for key, n := range counts {
		list = append(list, api.ResultCount{RequestResult: key.result, Path: key.prefix, Count: n})
	}

	slices.SortFunc(list, func(a, b api.ResultCount) int {
		return cmp.Or(b.Count-a.Count, cmp.Compare(a.Path, b.Path))
	})

	return list[:min(len(list), api.MaxTrafficPaths)]
}

// listServed returns the good answers for some paths, in their order.
func listServed(steps []*step, paths []api.ResultCount) (list []api.ServedCount) {
	isListed := map[string]bool{}

	for _, p := range paths {
		if isListed[p.Path] || len(list) >= api.MaxTrafficPods {
			continue
		}

		isListed[p.Path] = true
		byPod := map[string]api.ServedCount{}

		for _, s := range steps {
			for pod, count := range s.served[p.Path] {
				good, slow := byPod[pod].Count+count.Count, byPod[pod].Slow+count.Slow
				byPod[pod] = api.ServedCount{Pod: pod, Path: p.Path, Count: good, Slow: slow}
			}
		}

		list = slices.AppendSeq(list, maps.Values(byPod))
	}

	return list
}
