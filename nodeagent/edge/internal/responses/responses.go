// Package responses remembers how the requests of the last minutes have ended, for each route and for each revision
// of an app. The leader judges rollouts and routes by that: see decisions/0111-releases-are-judged-by-requests.md.
//
// Clients cannot choose the keys, so memory is bounded by the declared objects: 6 kB for one that is always busy.
package responses

import (
	"cmp"
	"hash/crc32"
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
	// maxText limits the method and the path of an example.
	maxText = 100
	// failingSeconds is the shortest time over which the leader judges a route.
	failingSeconds = 30
)

// Failure is a request that has failed.
type Failure struct {
	api.FailedRequest

	Client netip.Addr
	// IsGeneral is true if the failure does not depend on the path, or is one of the home page.
	IsGeneral bool
}

// History is safe for concurrent use. Its zero value is empty.
type History struct {
	mu      sync.Mutex
	records map[key]*record
	sweptAt int64
}

type key struct {
	object   api.Ref
	revision string
}

type record struct {
	seconds  []second // oldest first
	failure  api.FailedRequest
	failedAt int64
}

// second is an api.ResponseCount in less memory.
type second struct {
	at                                        int64
	requests, failed, refused, paths, clients int32
}

// epoch is a full second of the wall clock, so that the seconds of all edges begin together. Times are measured from
// it with the monotonic clock, which nobody sets back.
var epoch = func() time.Time {
	now := time.Now()
	return now.Add(-time.Duration(now.Nanosecond()))
}()

func toSecond(t time.Time) int64 { return int64(t.Sub(epoch) / time.Second) }

// Add counts a request of a route, or of the revision of an app, in the second of at. failure is nil if it has
// succeeded.
func (h *History) Add(object api.Ref, revision string, at time.Time, failure *Failure) {
	now := toSecond(at)

	h.mu.Lock()
	defer h.mu.Unlock()

	if h.records == nil || now-h.sweptAt > api.ResponseSeconds {
		h.sweep(now)
	}

	r := h.records[key{object, revision}]
	if r == nil {
		r = &record{}
		h.records[key{object, revision}] = r
	}

	s := r.findSecond(now)
	s.requests++

	if failure == nil {
		return
	}

	s.failed++
	s.paths |= hash([]byte(failure.Path))
	s.clients |= hash(failure.Client.AsSlice())

	if failure.IsGeneral {
		s.paths = 1<<hashBits - 1
	}

	if failure.Reason == api.ReasonConnectionRefused {
		s.refused++
	}

	r.failedAt = now
	r.failure = failure.FailedRequest
	r.failure.Method = clip(failure.Method)
	r.failure.Path = clip(failure.Path)
}

func hash(b []byte) int32 { return 1 << (crc32.ChecksumIEEE(b) % hashBits) }

// clip copies the text, because a part of it would keep the whole request line in memory.
func clip(s string) string { return strings.Clone(s[:min(len(s), maxText)]) }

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
	kept := map[key]*record{}
	for k, r := range h.records {
		if now-r.seconds[len(r.seconds)-1].at < api.ResponseSeconds {
			kept[k] = r
		}
	}

	h.records = kept
	h.sweptAt = now
}

// Read answers a query.
func (h *History) Read(query api.ResponsesQuery) (answer api.ResponsesAnswer) {
	isAsked := map[api.Ref]bool{}
	for _, ref := range query.Objects {
		isAsked[ref] = true
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	now := toSecond(time.Now())

	for k, r := range h.records {
		if isAsked[k.object] {
			answer.Items = append(answer.Items, r.export(k, now))
		}

		// If more routes fail, the order of the map lets each be named sooner or later.
		isListed := query.ListFailing && k.object.Kind == api.Routes.Name && r.mostlyFails(now)
		if isListed && len(answer.Failing) < api.MaxResponsesObjects {
			answer.Failing = append(answer.Failing, k.object)
		}
	}

	return answer
}

func (r *record) export(k key, now int64) api.Responses {
	out := api.Responses{Object: k.object, Revision: k.revision}

	for _, s := range slices.Backward(r.seconds) {
		if now-s.at >= api.ResponseSeconds {
			break
		}

		out.Seconds = append(out.Seconds, api.ResponseCount{
			Age:      int(now - s.at),
			Requests: int(s.requests),
			Failed:   int(s.failed),
			Refused:  int(s.refused),
			Paths:    int(s.paths),
			Clients:  int(s.clients),
		})
	}

	if r.failure != (api.FailedRequest{}) {
		out.LastFailure = r.failure
		out.LastFailure.Age = int(now - r.failedAt)
	}

	return out
}

// mostlyFails reports whether most requests have failed since any second that is at least failingSeconds ago. If that
// is true for the sum of all edges, it is true for one of them.
func (r *record) mostlyFails(now int64) bool {
	if r.failure == (api.FailedRequest{}) || now-r.failedAt >= api.ResponseSeconds {
		return false
	}

	var requests, failed int64
	for _, s := range slices.Backward(r.seconds) {
		if now-s.at >= failingSeconds && 2*failed > requests {
			return true
		}

		requests += int64(s.requests)
		failed += int64(s.failed)
	}

	return 2*failed > requests
}
