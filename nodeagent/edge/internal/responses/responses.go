// Package responses remembers how the requests of the last minutes have ended, for each route and for each revision
// of an app. The leader judges rollouts and routes by that: see decisions/0111-releases-are-judged-by-requests.md.
//
// Clients cannot choose the keys, so memory is bounded by the declared objects: 14 kB for one that is always busy.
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
	// stickySeconds is the period in which a sticky client, whose cookie chooses the pod, counts with at most one
	// success and one failure.
	stickySeconds = 10
)

// Request is a request that has a result.
type Request struct {
	At     time.Time
	Client netip.Addr
	// URL is its path and query. Only a hash is kept.
	URL string
	// IsPinned is true if its client has decided between revisions, and IsSticky if it has done so with a cookie.
	IsPinned, IsSticky bool
	// Failure is nil unless it has failed.
	Failure *Failure
	// Miss is set if it has neither failed nor succeeded, as with the status 404.
	Miss api.FailedRequest
}

// Failure is how a request has failed.
type Failure struct {
	api.FailedRequest

	// IsGeneral is true if the failure does not depend on the path, or is one of the home page.
	IsGeneral bool
}

// History is safe for concurrent use. Its zero value is empty.
type History struct {
	mu      sync.Mutex
	records map[api.Ref]map[string]*record // by object and revision
	failed  map[api.Ref]*record            // those of routes with a recent failure
	sweptAt int64
	addedAt int64 // second of the last request
}

// record has the recent requests of one route, or of one revision of an app. Its times are seconds since epoch.
type record struct {
	seconds  []second // oldest first
	failure  api.FailedRequest
	failedAt int64
	miss     api.FailedRequest
	missedAt int64

	// worked has the hashes of URLs that have succeeded, each in the place that its hash selects.
	worked [32]uint32
	// counted has a bit for each sticky client and result that has counted in the period countedIn.
	counted   [16]uint64
	countedIn int64
}

// second is an api.ResponseCount in less memory. The fields for clients and paths are bit sets, see toBit.
type second struct {
	at                                        int64
	requests, failed, refused, missed         int32
	clients, failedClients, servedClients     int32
	failedPaths                               int32
	pinned, pinnedFailed                      int32
	sticky, stickyFailed, stickyFailedClients int32
}

// epoch is a full second of the wall clock, so that the seconds of all edges begin together. Times are measured from
// it with the monotonic clock, which nobody sets back.
var epoch = func() time.Time {
	now := time.Now()
	return now.Add(-time.Duration(now.Nanosecond()))
}()

func toSecond(t time.Time) int64 { return int64(t.Sub(epoch) / time.Second) }

var urlSeed = maphash.MakeSeed()

// Add counts a request of a route, or of the revision of an app.
func (h *History) Add(object api.Ref, revision string, req Request) {
	at := toSecond(req.At)
	client := hashClient(req.Client)
	url := uint32(maphash.String(urlSeed, req.URL))

	h.mu.Lock()
	defer h.mu.Unlock()

	if h.records == nil || at-h.sweptAt > api.ResponseSeconds {
		h.sweep(at) // also creates the maps of a zero History
	}

	h.addedAt = at

	r := h.records[object][revision]
	if r == nil {
		if h.records[object] == nil {
			h.records[object] = map[string]*record{}
		}

		r = &record{}
		h.records[object][revision] = r
	}

	s := r.findSecond(at)
	worked := &r.worked[url%uint32(len(r.worked))]

	isMiss := req.Miss.Method != ""

	// Pinned requests count separately, because a client could aim its errors at one revision to fail a rollout.
	switch {
	case req.IsPinned:
		s.pinned++

		if req.Failure != nil {
			s.pinnedFailed++
		}
	case req.Failure != nil:
		s.addFailure(*req.Failure, *worked == url)
	case isMiss:
		s.requests++
		s.missed++
	default:
		s.requests++
	}

	if req.IsSticky {
		r.addSticky(s, client, req.Failure != nil)
	}

	s.clients |= toBit(client)

	switch {
	case req.Failure != nil:
		s.failedClients |= toBit(client)
		r.failedAt, r.failure = at, clipRequest(req.Failure.FailedRequest)

		if object.Kind == api.Routes.Name {
			h.failed[object] = r
		}
	case isMiss:
		r.missedAt, r.miss = at, clipRequest(req.Miss)
	default:
		s.servedClients |= toBit(client)
		*worked = url
	}
}

// addFailure counts a failed request. hasWorked means that its URL has succeeded before, so the site has broken, and
// this is not a scanner that tries URLs which always fail.
func (s *second) addFailure(failure Failure, hasWorked bool) {
	s.requests++
	s.failed++

	// Only the first segment counts, because a scanner varies the end of a broken path, as in /item/1 and /item/2.
	segment, _, _ := strings.Cut(strings.TrimPrefix(failure.Path, "/"), "/")
	s.failedPaths |= toBit(crc32.ChecksumIEEE([]byte(segment)))

	if failure.IsGeneral || hasWorked {
		// This counts as a failure of every path, which is enough to call the route failing.
		s.failedPaths = 1<<hashBits - 1
	}

	if failure.Reason == api.ReasonConnectionRefused {
		s.refused++
	}
}

// addSticky counts a request whose client has chosen the pod, unless that client has counted recently. Its weight
// then does not grow with the number of its requests.
func (r *record) addSticky(s *second, client uint32, hasFailed bool) {
	if period := s.at / stickySeconds; period > r.countedIn {
		r.countedIn = period
		clear(r.counted[:])
	}

	// A client has two adjacent bits in r.counted: one for a success, and one for a failure.
	i := 2 * client
	if hasFailed {
		i++
	}

	word, bit := &r.counted[i/64%uint32(len(r.counted))], uint64(1)<<(i%64)
	if *word&bit != 0 {
		return
	}

	*word |= bit
	s.sticky++

	if hasFailed {
		s.stickyFailed++
		s.stickyFailedClients |= toBit(client)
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
func toBit(hash uint32) int32 { return 1 << (hash % hashBits) }

// clipRequest copies the texts that the client has chosen, because a part would keep the whole request line in memory.
func clipRequest(r api.FailedRequest) api.FailedRequest {
	r.Method = strings.Clone(r.Method[:min(len(r.Method), maxText)])
	r.Path = strings.Clone(r.Path[:min(len(r.Path), maxText)])

	return r
}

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

// sweep forgets the routes and revisions without recent requests.
func (h *History) sweep(now int64) {
	if h.records == nil {
		h.records = map[api.Ref]map[string]*record{}
		h.failed = map[api.Ref]*record{}
	}

	for object, revisions := range h.records {
		maps.DeleteFunc(revisions, func(_ string, r *record) bool { return !r.isRecent(now) })

		if len(revisions) == 0 {
			delete(h.records, object)
		}
	}

	maps.DeleteFunc(h.failed, func(_ api.Ref, r *record) bool { return now-r.failedAt >= api.ResponseSeconds })
	h.sweptAt = now
}

func (r *record) isRecent(now int64) bool {
	return now-r.seconds[len(r.seconds)-1].at < api.ResponseSeconds
}

// Read answers a query. Requests wait meanwhile, so it visits only the records that it may need.
func (h *History) Read(query api.ResponsesQuery) (answer api.ResponsesAnswer) {
	asked := map[api.Ref]bool{} // an object that is named twice must not count twice
	for _, ref := range query.Objects {
		asked[ref] = true
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	now := toSecond(time.Now())
	answer.HasTraffic = h.records != nil && now-h.addedAt < api.ResponseSeconds

	for object := range asked {
		for revision, r := range h.records[object] {
			if r.isRecent(now) {
				answer.Items = append(answer.Items, r.export(object, revision, now))
			}
		}
	}

	if query.ListFailing {
		// If more routes fail, the order of the map lets each be named sooner or later.
		for route, r := range h.failed {
			if len(answer.Failing) < api.MaxResponsesObjects && r.mostlyFails(now) {
				answer.Failing = append(answer.Failing, route)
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

func (r *record) export(object api.Ref, revision string, now int64) api.Responses {
	out := api.Responses{Object: object, Revision: revision}

	for _, s := range slices.Backward(r.seconds) {
		if now-s.at >= api.ResponseSeconds {
			break
		}

		out.Seconds = append(out.Seconds, api.ResponseCount{
			Age:      int(now - s.at),
			Requests: int(s.requests),
			Failed:   int(s.failed),
			Refused:  int(s.refused),
			Missed:   int(s.missed),

			Clients:       int(s.clients),
			FailedClients: int(s.failedClients),
			ServedClients: int(s.servedClients),
			FailedPaths:   int(s.failedPaths),

			Pinned:       int(s.pinned),
			PinnedFailed: int(s.pinnedFailed),

			Sticky:              int(s.sticky),
			StickyFailed:        int(s.stickyFailed),
			StickyFailedClients: int(s.stickyFailedClients),
		})
	}

	if r.failure != (api.FailedRequest{}) {
		out.LastFailure = r.failure
		out.LastFailure.Age = int(now - r.failedAt)
	}

	if r.miss != (api.FailedRequest{}) {
		out.LastMiss = r.miss
		out.LastMiss.Age = int(now - r.missedAt)
	}

	return out
}

// mostlyFails reports whether most requests have failed in some window that ends now, and is at least api.RouteSeconds
// long. If that is true for the sum of all edges, it is true for one of them, so the leader misses no failing route.
func (r *record) mostlyFails(now int64) bool {
	if r.failure == (api.FailedRequest{}) || now-r.failedAt >= api.ResponseSeconds {
		return false
	}

	var requests, failed int64
	for _, s := range slices.Backward(r.seconds) {
		// The sums cover the window after s, which grows into the past. Judge it once it is long enough.
		if now-s.at >= api.RouteSeconds && 2*failed > requests {
			return true
		}

		requests += int64(s.requests)
		failed += int64(s.failed)
	}

	return 2*failed > requests
}
