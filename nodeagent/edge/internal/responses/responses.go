// Package responses remembers how the requests of the last minutes have ended, for each app of a route and for each
// revision of an app. The leader judges rollouts and routes by that (decision 111).
//
// Clients cannot choose the keys, so memory is bounded by the declared objects: 20 kB for one that is always busy, and
// some 100 kB more for each app of a route whose requests go wrong.
package responses

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"hash/maphash"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	// hashBits is the size of the sets of paths and clients. Servers accept no larger number than 31 bits.
	hashBits = 30
	// maxText limits the method and the path of the last failed request, which is kept as an example.
	maxText = 100
	// longPollSeconds is how long one late answer shows that a path has long polls.
	longPollSeconds = 600
)

// Outcome is what the result of a request says about its route or revision. A larger one is worse.
type Outcome int

// The outcomes.
const (
	Served  Outcome = iota
	Refused         // as with 4xx, which may be right
	Failed
	Unavailable // its pod has never answered anything but 503, so it counts only if it is retried
	Unjudged    // it says nothing about its route, so only its Delivery counts
)

// Request is a request that has a result.
type Request struct {
	At     time.Time
	Client netip.Addr
	// URL is its path and query. Only a hash of it and of the method is kept.
	Method, URL string
	// IsSpread is true if chance has chosen its revision, because its client is taken for a proxy.
	IsSpread bool

	Outcome Outcome
	// Example describes it. It is zero if a pod has answered it as it should.
	Example api.FailedRequest
	// IsGeneral is true if its failure does not depend on the path, or is one of the home page.
	IsGeneral bool
	// IsRetried is true if another revision has answered it instead.
	IsRetried bool

	// Delivery is set only for a route.
	Delivery Delivery
}

// History is safe for concurrent use. Its zero value is empty.
type History struct {
	mu      sync.Mutex
	records map[api.Ref]map[string]*record // by app and revision, or by route and app
	sweptAt int64
	addedAt int64 // second of the last request

	// served has the hash of each route and client whose last answer was good, in the place that the hash selects.
	served [1024]uint32
}

// record has the recent requests of a route to one app, or of one revision of an app. Times are seconds since epoch.
type record struct {
	seconds                       []second // oldest first
	failure, clientError, retried example
	steps                         []*step // only of a route, oldest first

	// worked has the hashes of URLs that have succeeded, each in the place that its hash selects.
	worked [32]uint32
	// longPollsEnd has, by the hash of the first segment, until when a path is taken for one with long polls.
	longPollsEnd [hashBits]int64
}

// example is the last request of a kind. It is zero if there was none.
type example struct {
	request api.FailedRequest
	at      int64
}

// newExample copies the texts that the client has chosen, because a part would keep the whole request line in memory.
func newExample(r api.FailedRequest, at int64) example {
	r.Method = strings.Clone(r.Method[:min(len(r.Method), maxText)])
	r.Path = strings.Clone(r.Path[:min(len(r.Path), maxText)])

	return example{request: r, at: at}
}

func (e example) export(now int64) api.FailedRequest {
	if e != (example{}) {
		e.request.Age = int(now - e.at)
	}

	return e.request
}

// second has the requests of one second. Its Age is set only for an answer.
type second struct {
	api.ResponseCount

	at int64
}

// epoch is a full second of the wall clock, so that the seconds of all edges begin together. Times are measured from
// it with the monotonic clock, which nobody sets back.
var epoch = func() time.Time {
	now := time.Now()
	return now.Add(-time.Duration(now.Nanosecond()))
}()

func toSecond(t time.Time) int64 { return int64(t.Sub(epoch) / time.Second) }

var urlSeed = maphash.MakeSeed()

// Add counts a request. For an app, key is its revision. For a route, it is the app that has got the request, or "".
func (h *History) Add(object api.Ref, key string, req Request) {
	at := toSecond(req.At)
	client := hashClient(req.Client)

	// With the method, a scanner that posts to a page is not taken for a visitor for whom that page has broken.
	url := uint32(maphash.String(urlSeed, req.URL) + maphash.String(urlSeed, req.Method))

	h.mu.Lock()
	defer h.mu.Unlock()

	if h.records == nil {
		h.records, h.sweptAt = map[api.Ref]map[string]*record{}, at
	}

	if at-h.sweptAt > api.ResponseSeconds {
		h.sweep(at)
	}

	h.addedAt = at

	r := h.records[object][key]
	if r == nil {
		if h.records[object] == nil {
			h.records[object] = map[string]*record{}
		}

		r = &record{}
		h.records[object][key] = r
	}

	s := r.findSecond(at)

	if req.IsRetried {
		s.Retried++
		r.retried = newExample(req.Example, at)
	}

	if object.Kind == api.Routes.Name {
		r.addDelivery(at, &req.Delivery)

		if req.Delivery.Duration >= api.LongWaitSeconds*time.Second {
			req.Outcome = r.judgeLongWait(at, req.Outcome, &req.Delivery)
		}

		// A scanner gets mostly 4xx between its failures, while the only caller of an API gets good answers.
		caller := client + uint32(maphash.Comparable(urlSeed, object))

		last := &h.served[caller%uint32(len(h.served))]
		if req.Outcome == Failed && *last == caller {
			s.AfterSuccess++
		}

		*last = 0
		if req.Outcome == Served && req.Delivery.Result.Kind != api.ResultRefused {
			*last = caller
		}
	}

	if req.Outcome == Unavailable || req.Outcome == Unjudged {
		return
	}

	s.Requests++
	s.Clients |= toBit(client)

	if req.IsSpread {
		s.Spread++
	}

	switch worked := &r.worked[url%uint32(len(r.worked))]; req.Outcome {
	case Failed:
		s.addFailure(req, *worked == url)
		r.failure = newExample(req.Example, at)

		if req.IsSpread {
			s.SpreadFailed++
		} else {
			s.FailedClients |= toBit(client)
		}
	case Refused:
		s.ClientErrors++
		r.clientError = newExample(req.Example, at)
	default:
		*worked = url
	}
}

// judgeLongWait returns the outcome of a request that has lasted long. A visitor who leaves a page abandons its long
// poll, which looks like a request that hangs. Only the late answers to other polls tell them apart.
func (r *record) judgeLongWait(at int64, outcome Outcome, d *Delivery) Outcome {
	end := &r.longPollsEnd[hashSegment(d.Path)%hashBits]

	switch {
	case outcome == Served:
		*end = at + longPollSeconds
	case d.Result.Kind == api.ResultAbandoned && at < *end:
		return Unjudged
	}

	return outcome
}

// hashSegment returns the hash of the first segment of a path, which is the same on all edges.
func hashSegment(path string) uint32 {
	segment, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return crc32.ChecksumIEEE([]byte(segment))
}

// addFailure counts a failed request. hasWorked means that its URL has succeeded before, so the site has broken, and
// this is not a scanner that tries URLs which always fail.
func (s *second) addFailure(req Request, hasWorked bool) {
	s.Failed++

	// Only the first segment counts, because a scanner varies the end of a broken path, as in /item/1 and /item/2.
	s.FailedPaths |= toBit(hashSegment(req.Example.Path))

	if req.IsGeneral || hasWorked {
		// This counts as a failure of every path, which is enough to call the route failing.
		s.FailedPaths = 1<<hashBits - 1
		s.Unprovoked++
	}
}

// hashClient returns the same hash on all edges.
func hashClient(client netip.Addr) uint32 {
	address := client.As16()
	folded := binary.BigEndian.Uint64(address[:8]) ^ binary.BigEndian.Uint64(address[8:])

	return uint32(folded * 0x9e3779b97f4a7c15 >> 32) // Fibonacci hashing
}

// toBit returns the bit of a hash in a set. Such sets estimate how many different clients or paths there are, in
// constant memory, and can be merged across edges.
func toBit(hash uint32) int { return 1 << (hash % hashBits) }

// findSecond returns the entry of a second, which it may add. A slow request ends after later ones.
func (r *record) findSecond(at int64) *second {
	if last := len(r.seconds) - 1; last >= 0 && r.seconds[last].at == at {
		return &r.seconds[last]
	}

	r.seconds = slices.DeleteFunc(r.seconds, func(s second) bool { return at-s.at >= api.ResponseSeconds })

	i, exists := slices.BinarySearchFunc(r.seconds, at, func(s second, at int64) int { return cmp.Compare(s.at, at) })
	if !exists {
		r.seconds = slices.Insert(r.seconds, i, second{at: at})
	}

	return &r.seconds[i]
}

// Forget removes the requests of a deleted route. The next one with its name may belong to another team.
func (h *History) Forget(route api.Ref) {
	h.mu.Lock()
	defer h.mu.Unlock()

	delete(h.records, route)
}

// sweep forgets the routes and revisions without recent requests.
func (h *History) sweep(now int64) {
	for object, revisions := range h.records {
		maps.DeleteFunc(revisions, func(_ string, r *record) bool { return !r.isRecent(now) })

		if len(revisions) == 0 {
			delete(h.records, object)
		}
	}

	h.sweptAt = now
}

func (r *record) isRecent(now int64) bool {
	return now-r.seconds[len(r.seconds)-1].at < api.ResponseSeconds
}

// Read answers a query. Requests wait meanwhile, so only the rare ones visit all records. waiting has the open
// requests for its Traffic.
func (h *History) Read(query api.ResponsesQuery, waiting ...Delivery) (answer api.ResponsesAnswer) {
	h.mu.Lock()
	defer h.mu.Unlock()

	now := toSecond(time.Now())
	answer.HasTraffic = h.records != nil && now-h.addedAt < api.ResponseSeconds

	for _, object := range query.Objects {
		for key, r := range h.records[object] {
			if r.isRecent(now) {
				answer.Items = append(answer.Items, r.export(object, key, now))
			}
		}
	}

	if query.WithTraffic && len(query.Objects) > 0 {
		answer.Traffic = sumSteps(h.listSteps(query.Objects[0], now), waiting)
	}

	if query.ListFailing {
		// If more routes fail, the order of the map lets each be named sooner or later.
		for object, records := range h.records {
			for _, r := range records {
				isRoute := object.Kind == api.Routes.Name
				if isRoute && len(answer.Failing) < api.MaxResponsesObjects && r.mayBeFailing(now) {
					answer.Failing = append(answer.Failing, object)
					break
				}
			}
		}
	}

	// Servers accept only some revisions of an app, so those with the newest requests come first.
	slices.SortFunc(
		answer.Items,
		func(a, b api.Responses) int { return cmp.Compare(a.Seconds[0].Age, b.Seconds[0].Age) },
	)

	return answer
}

func (r *record) export(object api.Ref, key string, now int64) api.Responses {
	out := api.Responses{
		Object:          object,
		Revision:        key,
		LastFailure:     r.failure.export(now),
		LastClientError: r.clientError.export(now),
		LastRetried:     r.retried.export(now),
	}
	if object.Kind == api.Routes.Name {
		out.Revision, out.App = "", key
	}

	for _, s := range slices.Backward(r.seconds) {
		if now-s.at >= api.ResponseSeconds {
			break
		}

		s.Age = int(now - s.at)
		out.Seconds = append(out.Seconds, s.ResponseCount)
	}

	return out
}

// mayBeFailing reports whether too many requests have failed in some window that ends now, and is at least
// api.RouteSeconds long. If that is true for the sum of all edges, it is true for one of them, so the leader misses no
// failing route.
func (r *record) mayBeFailing(now int64) bool {
	if r.failure == (example{}) || now-r.failure.at >= api.ResponseSeconds {
		return false
	}

	var requests, failed int
	for _, s := range slices.Backward(r.seconds) {
		// The sums cover the window after s, which grows into the past. Judge it once it is long enough.
		if now-s.at >= api.RouteSeconds && api.ExceedsRouteErrors(failed, requests) {
			return true
		}

		requests += s.Requests
		failed += s.Failed
	}

	return api.ExceedsRouteErrors(failed, requests)
}
