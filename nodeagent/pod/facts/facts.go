// Package facts turns measurements of a pod into the api.PodFacts of its status. It reads nothing itself.
//
// Every change of the facts is a write to the store. So a fact needs lasting evidence before it appears, and stays for
// a while after it was last seen. Young pods are sampled often, because a rollout judges them within seconds.
package facts

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A pod's age counts from the last start of one of its containers, or from when it became ready after that.
const (
	newAge   = 10 * time.Second
	youngAge = time.Minute

	newInterval   = 500 * time.Millisecond
	youngInterval = 2 * time.Second
	oldInterval   = 10 * time.Second

	// churnInterval is how often the listeners and failed connections of an old pod may change. The pod chooses them,
	// and a crawler has other ones in each sample.
	churnInterval = time.Minute
)

// Sample is what the node has measured about a pod at one time.
type Sample struct {
	At         time.Time
	Containers []Container // those that run, or have just exited

	Targets      []int // TCP ports to which services send
	HasListeners bool  // Listeners was read
	Listeners    []netip.AddrPort

	Connections []api.FailedConnection // the most important first
	PodLimits   []api.LimitHit         // limits of the whole pod that it is hitting
}

// Container is the state of one run of a container.
type Container struct {
	Name      string
	RunID     string
	StartedAt time.Time
	IsReady   bool
	HasExited bool

	Counters   *runtime.LimitCounters // nil if they are unknown
	FullMounts []string               // mount points
	IsRootFull bool                   // the node has no space for root file systems
}

// Tracker has the facts of one pod, and what it needs to judge the next sample. Use NewTracker.
type Tracker struct {
	facts     api.PodFacts
	sampledAt time.Time
	bornAt    time.Time // the beginning of the pod's age
	churnedAt time.Time // the last change of listeners or connections

	runs   map[string]*run            // by container
	limits map[api.LimitHit]limitSeen // the keys have no Since
	ports  portHistory
}

// NewTracker returns a tracker that continues from the facts that a previous agent has reported.
func NewTracker(reported api.PodFacts, now time.Time) *Tracker {
	t := &Tracker{facts: reported, runs: map[string]*run{}, limits: map[api.LimitHit]limitSeen{}}

	for _, hit := range reported.Limits {
		seen := limitSeen{first: hit.Since, last: now}
		hit.Since = time.Time{}
		t.limits[hit] = seen
	}

	return t
}

// isYoung reports whether the pod has started or become ready within the last minute.
func (t *Tracker) isYoung(now time.Time) bool { return now.Sub(t.bornAt) < youngAge }

// NextSampleAt returns when the next sample is due. All pods get the same times, so that the agent wakes up once.
func (t *Tracker) NextSampleAt() time.Time {
	interval := oldInterval

	switch {
	case t.sampledAt.Sub(t.bornAt) < newAge:
		interval = newInterval
	case t.isYoung(t.sampledAt), !t.ports.doubtedAt.IsZero():
		interval = youngInterval
	}

	// Truncate drops the monotonic clock, and the wall clock may be set back.
	return t.sampledAt.Add(interval - t.sampledAt.Sub(t.sampledAt.Truncate(interval)))
}

// Add takes in a sample, and returns the pod's facts. It never changes a result that it has returned.
func (t *Tracker) Add(s Sample) api.PodFacts {
	t.sampledAt = s.At

	for _, c := range s.Containers {
		t.trackRun(c, s.At)
	}

	next := api.PodFacts{Limits: t.judgeLimits(s), Connections: keepConnections(t.facts.Connections, s.Connections)}
	next.ClosedPorts, next.Listeners = t.judgePorts(s)

	hasSamePorts := slices.Equal(next.ClosedPorts, t.facts.ClosedPorts)
	hasOtherListeners := hasSamePorts && !slices.Equal(next.Listeners, t.facts.Listeners)
	hasExit := slices.ContainsFunc(s.Containers, func(c Container) bool { return c.HasExited })

	switch {
	case !hasOtherListeners && slices.Equal(next.Connections, t.facts.Connections):
	case hasExit, t.isYoung(s.At), s.At.Sub(t.churnedAt) >= churnInterval:
		t.churnedAt = s.At
	default:
		next.Connections = t.facts.Connections

		if hasSamePorts {
			next.Listeners = t.facts.Listeners
		}
	}

	t.facts = next

	return next
}

// trackRun notices that a container has started, or is ready for the first time since then.
func (t *Tracker) trackRun(c Container, now time.Time) {
	r := t.runs[c.Name]
	if r == nil || r.id != c.RunID {
		// A restarted agent finds runs that have been ready for long, which must not become young again.
		r = &run{id: c.RunID, wasReady: c.IsReady}
		t.runs[c.Name] = r

		if c.StartedAt.After(t.bornAt) {
			t.bornAt = c.StartedAt
		}
	}

	if c.IsReady && !r.wasReady {
		r.wasReady = true
		r.busyWindows = 0
		t.bornAt = now

		// Most programs use all the CPU that they get while they start. That only matters if the start fails.
		delete(t.limits, api.LimitHit{Resource: api.LimitCPU, Container: c.Name})
	}
}

// keepConnections returns the connections to report. Those that are already reported keep their place and their time,
// so that another order is no change.
func keepConnections(reported, failed []api.FailedConnection) (next []api.FailedConnection) {
	failed = failed[:min(len(failed), api.MaxFailedConnections)]

	has := func(list []api.FailedConnection, c api.FailedConnection) bool {
		return slices.ContainsFunc(list, func(other api.FailedConnection) bool {
			other.Since = c.Since
			return other == c
		})
	}

	for _, c := range reported {
		if has(failed, c) {
			next = append(next, c)
		}
	}

	for _, c := range failed {
		if !has(next, c) {
			c.Since = toStatusTime(c.Since)
			next = append(next, c)
		}
	}

	return next
}

func compareLimits(a, b api.LimitHit) int {
	return cmp.Or(
		cmp.Compare(a.Container, b.Container),
		cmp.Compare(a.Resource, b.Resource),
		cmp.Compare(a.Path, b.Path),
		a.Since.Compare(b.Since),
	)
}

func toStatusTime(t time.Time) time.Time { return t.UTC().Truncate(time.Second) }
