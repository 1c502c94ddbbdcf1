package facts

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const (
	// limitHold is how long a limit stays in the facts after it was last hit.
	limitHold = 5 * time.Minute
	// diskHold is shorter, because free space is a state: somebody who has made room wants to see that it has worked.
	diskHold = 30 * time.Second

	// minWindow is the shortest time over which rates are judged. It is less than oldInterval, so that a sample
	// that comes a little early ends a window too.
	minWindow = 9 * time.Second

	// A container is throttled if it waits in this share of the periods in which it runs. The Kubernetes mixin's alert
	// CPUThrottlingHigh has the same threshold.
	minThrottledShare = 0.25
	// minThrottledRate is in periods per second, of which there are 10. An idle container runs only for its health
	// checks, and may be throttled in most of those few periods.
	minThrottledRate = 1.5
	// warmUp is how long after its start a ready container may be throttled, as while it compiles its code.
	warmUp = 30 * time.Second

	// minFaultRate is how many pages per second a container without room for its own code must read again to thrash.
	minFaultRate = 50
)

// run is what a Tracker remembers about the current run of a container.
type run struct {
	id       string
	wasReady bool

	refusedForks int64                 // in the previous sample
	window       runtime.LimitCounters // at windowAt
	windowAt     time.Time             // zero before the first counters
	busyWindows  int                   // in a row, in which it was throttled
}

// limitSeen is when a limit was hit.
type limitSeen struct{ first, last time.Time }

// judgeLimits returns the limits that the pod has hit lately.
func (t *Tracker) judgeLimits(s Sample) (hits []api.LimitHit) {
	current := slices.Clone(s.PodLimits)

	for _, c := range s.Containers {
		for _, hit := range t.runs[c.Name].findHits(c, s.At) {
			hit.Container = c.Name
			current = append(current, hit)
		}
	}

	for _, hit := range current {
		hit.Since = time.Time{}

		seen, isKnown := t.limits[hit]
		if !isKnown {
			seen.first = toStatusTime(s.At)
		}

		seen.last = s.At
		t.limits[hit] = seen
	}

	for hit, seen := range t.limits {
		// The disk of a container that waits for its restart is not measured, and may well be full.
		isMeasured := func(c Container) bool { return c.Name == hit.Container }

		hold := limitHold
		if hit.Resource == api.LimitDisk && slices.ContainsFunc(s.Containers, isMeasured) {
			hold = diskHold
		}

		if s.At.Sub(seen.last) >= hold {
			delete(t.limits, hit)
			continue
		}

		hit.Since = seen.first
		hits = append(hits, hit)
	}

	slices.SortFunc(hits, compareLimits)

	return hits
}

// findHits returns the limits that a container has hit since the previous sample.
func (r *run) findHits(c Container, now time.Time) (hits []api.LimitHit) {
	for _, path := range c.FullMounts {
		hits = append(hits, api.LimitHit{Resource: api.LimitDisk, Path: path})
	}

	// All containers of the node share that space, and most never write to it. So it only counts for one in trouble.
	if c.IsRootFull && (c.HasExited || !c.IsReady) {
		hits = append(hits, api.LimitHit{Resource: api.LimitDisk, Path: "/", OfNode: true})
	}

	if c.Counters == nil {
		return hits
	}

	counters := *c.Counters

	if r.windowAt.IsZero() {
		r.windowAt = now
		r.window = counters

		// A restarted agent finds refusals of any age.
		if now.Sub(c.StartedAt) > youngAge {
			r.refusedForks = counters.RefusedForks
		}
	}

	if counters.RefusedForks > r.refusedForks {
		hits = append(hits, api.LimitHit{Resource: api.LimitProcesses, OfNode: counters.IsBelowProcessLimit})
	}

	r.refusedForks = counters.RefusedForks

	if now.Sub(r.windowAt) < minWindow {
		return hits
	}

	return append(hits, r.closeWindow(c, now)...)
}

// closeWindow returns the limits that have slowed a container down since windowAt, and begins the next window.
func (r *run) closeWindow(c Container, now time.Time) (hits []api.LimitHit) {
	before, after := r.window, *c.Counters
	seconds := now.Sub(r.windowAt).Seconds()
	isWarmingUp := c.IsReady && r.windowAt.Sub(c.StartedAt) < warmUp

	r.window = after
	r.windowAt = now

	throttled := float64(after.ThrottledPeriods - before.ThrottledPeriods)
	minThrottled := max(minThrottledShare*float64(after.Periods-before.Periods), minThrottledRate*seconds)

	r.busyWindows++

	if throttled < minThrottled || isWarmingUp {
		r.busyWindows = 0
	}

	// One burst does not count for a container that serves. One that does not may be restarted before a second window.
	if r.busyWindows > 1 || (r.busyWindows == 1 && !c.IsReady) {
		hits = append(hits, api.LimitHit{Resource: api.LimitCPU})
	}

	isTight := before.IsMemoryTight && after.IsMemoryTight
	if isTight && float64(after.MajorFaults-before.MajorFaults) >= minFaultRate*seconds {
		hits = append(hits, api.LimitHit{Resource: api.LimitMemory})
	}

	return hits
}
