package series

import (
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Target is where a request went.
type Target struct {
	Namespace, Route string
	Service, App     string // empty if the edge has answered before it chose a service
	Born             int64  // of the route, see Item
	IsNoVisit        bool   // the request is no sign that somebody needs the route
}

// Counter counts the requests of an edge. Use NewCounter.
type Counter struct {
	mu      sync.Mutex
	since   time.Time
	targets map[Target]*Traffic
}

// NewCounter returns a Counter without requests.
func NewCounter() *Counter { return &Counter{since: time.Now(), targets: map[Target]*Traffic{}} }

// Add counts a request that has ended. Its duration in seconds counts only if isTimed is set.
// Websockets are not timed, because they last as long as their connection.
func (c *Counter) Add(target Target, status int, seconds float64, isTimed bool) {
	// The last bound is left out, so that the last bucket also takes all longer durations.
	bucket, _ := slices.BinarySearch(bounds[:buckets-1], seconds)

	c.mu.Lock()
	defer c.mu.Unlock()

	traffic := c.targets[target]
	if traffic == nil {
		traffic = &Traffic{}
		c.targets[target] = traffic
	}

	traffic.Requests++

	switch {
	case status >= http.StatusInternalServerError:
		traffic.ServerErrors++
	case status >= http.StatusBadRequest:
		traffic.ClientErrors++
	}

	if isTimed {
		traffic.Latency[bucket]++
	}
}

// Counts are the requests of one edge in a period that has just ended.
type Counts struct {
	Period  time.Duration       `json:"period"`
	Traffic map[Subject]Traffic `json:"traffic"` // only subjects with requests
	IsLost  bool                `json:"-"`       // requests may be missing: the edge did not answer, or was replaced

	Visits []Visit `json:"visits,omitempty"` // an Item may have several
}

// Visit has requests to a route, or of a route to a service. Those that got a client error are left out: scanners
// send them to every public host.
type Visit struct {
	Item
	Requests int64 `json:"requests"`
}

// Take returns the requests since the previous call. Each counts for its route and for its app.
func (c *Counter) Take() Counts {
	c.mu.Lock()
	targets := c.targets
	period := time.Since(c.since)
	c.targets = map[Target]*Traffic{}
	c.since = time.Now()
	c.mu.Unlock()

	counts := Counts{Period: period, Traffic: map[Subject]Traffic{}}
	add := func(subject Subject, traffic *Traffic) {
		sum := counts.Traffic[subject]
		sum.Add(traffic)
		counts.Traffic[subject] = sum
	}

	for target, traffic := range targets {
		add(Route(target.Namespace, target.Route), traffic)

		if target.App != "" {
			add(App(target.Namespace, target.App), traffic)
		}

		counts.Visits = append(counts.Visits, listVisits(target, int64(traffic.Requests-traffic.ClientErrors))...)
	}

	return counts
}

func listVisits(target Target, requests int64) []Visit {
	if requests == 0 || target.IsNoVisit {
		return nil
	}

	route := api.Routes.Ref(target.Namespace, target.Route)
	visits := []Visit{{Item{Object: route, Born: target.Born}, requests}}

	if target.Service != "" {
		service := api.Services.Ref(target.Namespace, target.Service)
		visits = append(visits, Visit{Item{Object: service, Client: route, Born: target.Born}, requests})
	}

	return visits
}
