package facts

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	// closedAfter is how long a port must be closed. A program needs a moment to listen, also when it reloads.
	closedAfter = 2 * time.Second
	// silentAfter replaces it for a program that is not ready and listens nowhere, because that is still starting.
	silentAfter = 10 * time.Second

	// listenersInterval is how often the listeners of an old pod with open ports are read. That costs more than all
	// the rest of a sample.
	listenersInterval = time.Minute
)

// portHistory is what a Tracker remembers about the last time that it got a pod's listeners.
type portHistory struct {
	readAt    time.Time
	runID     string // of the main container
	targets   []int
	open      []int     // targets that were open, or have not been closed for long enough since
	doubtedAt time.Time // since when one of those is closed; zero if none is
}

// NeedsListeners reports whether a sample at this time must have the pod's listeners.
func (t *Tracker) NeedsListeners(targets []int, now time.Time) bool {
	if len(targets) == 0 {
		return false
	}

	h := t.ports
	isSettled := slices.Equal(targets, h.targets) && slices.Equal(targets, h.open) && h.doubtedAt.IsZero()
	isSameRun := t.runs[api.MainContainer] != nil && t.runs[api.MainContainer].id == h.runID

	return !isSettled || !isSameRun || now.Sub(h.readAt) >= listenersInterval
}

// judgePorts returns the targets that are closed, and where the pod listens then. Without new evidence, as during a
// restart, the previous facts stay.
func (t *Tracker) judgePorts(s Sample) (closed []int, listeners []string) {
	// Only a reported port that is still a target can stay.
	for _, port := range t.facts.ClosedPorts {
		if slices.Contains(s.Targets, port) {
			closed = append(closed, port)
		}
	}

	if len(closed) > 0 {
		listeners = t.facts.Listeners
	}

	i := slices.IndexFunc(s.Containers, func(c Container) bool { return c.Name == api.MainContainer })
	if i < 0 || !s.HasListeners {
		t.ports.doubtedAt = time.Time{}
		return closed, listeners
	}

	main := s.Containers[i]
	missing := t.ports.update(s, main.RunID)

	patience := closedAfter
	if !main.IsReady && len(s.Listeners) == 0 {
		patience = silentAfter
	}

	if s.At.Sub(main.StartedAt) < patience {
		closed = slices.DeleteFunc(closed, func(port int) bool { return !slices.Contains(missing, port) })
	} else {
		found := FindClosedPorts(missing, s.Listeners)
		closed = found.ClosedPorts
		listeners = found.Listeners
	}

	if len(closed) == 0 {
		return nil, nil
	}

	return closed, listeners
}

// update takes in the listeners of a sample, and returns the targets without one. A port that was open in this run
// is only returned once it has been closed for closedAfter.
func (h *portHistory) update(s Sample, runID string) (missing []int) {
	previous := *h
	if previous.runID != runID {
		previous = portHistory{}
	}

	*h = portHistory{readAt: s.At, runID: runID, targets: s.Targets}
	doubtedAt := cmp.Or(previous.doubtedAt, s.At)

	for _, port := range s.Targets {
		switch {
		case isOpen(port, s.Listeners):
			h.open = append(h.open, port)
		case slices.Contains(previous.open, port) && s.At.Sub(doubtedAt) < closedAfter:
			h.open = append(h.open, port)
			h.doubtedAt = doubtedAt
		default:
			missing = append(missing, port)
		}
	}

	return missing
}

// FindClosedPorts returns the facts about the ports of a pod in one measurement, without the patience of a Tracker.
func FindClosedPorts(targets []int, listeners []netip.AddrPort) (facts api.PodFacts) {
	for _, port := range targets {
		if !isOpen(port, listeners) && len(facts.ClosedPorts) < api.MaxPortsInFacts {
			facts.ClosedPorts = append(facts.ClosedPorts, port)
		}
	}

	if len(facts.ClosedPorts) > 0 {
		facts.Listeners = listAlternatives(listeners, facts.ClosedPorts)
	}

	return facts
}

// isOpen reports whether a port accepts connections from outside the pod.
func isOpen(port int, listeners []netip.AddrPort) bool {
	return slices.ContainsFunc(listeners, func(l netip.AddrPort) bool {
		return int(l.Port()) == port && !l.Addr().IsLoopback()
	})
}

// listAlternatives returns the listeners that explain closed ports best: the right port on loopback, then those that
// can be reached from outside, then the rest.
func listAlternatives(all []netip.AddrPort, closed []int) (listeners []string) {
	rank := func(l netip.AddrPort) int {
		switch {
		case slices.Contains(closed, int(l.Port())):
			return 0
		case !l.Addr().IsLoopback():
			return 1
		}

		return 2
	}

	// Several workers may each have a socket for the same address (SO_REUSEPORT).
	sorted := slices.Compact(slices.SortedFunc(slices.Values(all), func(a, b netip.AddrPort) int {
		return cmp.Or(rank(a)-rank(b), cmp.Compare(a.Port(), b.Port()), a.Compare(b))
	}))

	for _, l := range sorted[:min(len(sorted), api.MaxPortsInFacts)] {
		listeners = append(listeners, l.String())
	}

	return listeners
}
