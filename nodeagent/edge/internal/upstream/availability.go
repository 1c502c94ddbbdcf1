//go:build linux

package upstream

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// unavailableMemory is how long a pod counts as unavailable after its last request. Without another request, nothing
// would show that it has finished starting. It is longer than the ejection of a pod that refuses connections.
const unavailableMemory = 10 * time.Second

// availability tracks a pod until its first answer other than 503. Error rates cannot show such a pod: one that refuses
// connections is ejected and gets few requests, one that hangs has no results, and 503 may mean that it migrates data.
type availability struct {
	hasAnswered atomic.Bool // from then on, requests touch no other field

	mu           sync.Mutex
	open         int       // requests without a result
	since, until time.Time // start of the first request, and end of the last
}

func (a *availability) recordRequest() {
	if a.hasAnswered.Load() {
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	if a.open == 0 && time.Since(a.until) >= unavailableMemory {
		a.since = time.Now()
	}

	a.open++
}

func (a *availability) recordResult(resp *http.Response, err error) {
	if a.hasAnswered.Load() {
		return
	}

	if err == nil && resp.StatusCode != http.StatusServiceUnavailable {
		a.hasAnswered.Store(true)
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	a.open--

	// A dead node says nothing about the program.
	if !IsOutOfReach(err) {
		a.until = time.Now()
	}
}

// HasAnswered reports whether the pod has ever answered a request with another status than 503.
func (p *Pod) HasAnswered() bool { return p.availability.hasAnswered.Load() }

// UnavailableSeconds returns for how long the pod has had requests without such an answer, rounded up, or 0.
func (p *Pod) UnavailableSeconds() int {
	a := &p.availability

	a.mu.Lock()
	defer a.mu.Unlock()

	until := a.until
	if a.open > 0 {
		until = time.Now()
	}

	if p.HasAnswered() || time.Since(until) >= unavailableMemory {
		return 0
	}

	return int(until.Sub(a.since)/time.Second) + 1
}
