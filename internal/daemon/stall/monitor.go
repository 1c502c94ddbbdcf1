package stall

import (
	"context"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// A stall is a time in which this process does not run, for example because it is stopped, throttled or swapped out.

const (
	monitorInterval = time.Second
	// maxMonitorGap is the longest time between two wake-ups of a Monitor that is not a stall.
	maxMonitorGap = 3 * monitorInterval
)

// Monitor notices stalls of several seconds, for code that compares timestamps instead of waiting for an answer.
// Use NewMonitor.
type Monitor struct {
	mu        sync.Mutex
	awakeAt   time.Time // last wake-up of Run
	resumedAt time.Time
}

// NewMonitor returns a Monitor that has just resumed.
func NewMonitor() *Monitor {
	now := time.Now()
	return &Monitor{awakeAt: now, resumedAt: now}
}

// Run notices stalls until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	for wait.SleepUntilTick(ctx, monitorInterval) == nil {
		waitForDependencies(ctx)

		m.mu.Lock()
		now := time.Now()
		m.resumedAt = m.findResume(now)
		m.awakeAt = now
		m.mu.Unlock()
	}
}

// ResumedAt returns the end of the last stall, or the creation of the Monitor. The result is also right if the
// caller wakes up from a stall before Run does.
func (m *Monitor) ResumedAt() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.findResume(time.Now())
}

func (m *Monitor) findResume(now time.Time) time.Time {
	if now.Sub(m.awakeAt) > maxMonitorGap {
		return now
	}

	return m.resumedAt
}
