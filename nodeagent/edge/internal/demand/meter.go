// Package demand counts the open requests of a service, and holds them while its app sleeps.
package demand

import (
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// averagingTime is the time constant of the average: the weight of a moment falls to 1/e within it.
const averagingTime = 5 * time.Second

// Meter counts open requests. The zero value is ready, and keeps no history.
//
// It counts even then, because the history may be enabled while a websocket is open.
type Meter struct {
	open      atomic.Int64
	isEnabled atomic.Bool

	mu        sync.Mutex
	changedAt time.Time // of open
	average   float64   // at changedAt
}

// Reading is the state of a Meter.
type Reading struct {
	Open    int
	Average float64       // of Open, weighted by time
	Idle    time.Duration // for which Open has been 0, at most since the history began
}

// Enable starts or stops the history.
func (m *Meter) Enable(isEnabled bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if !m.isEnabled.Load() {
		m.changedAt = time.Now()
		m.average = 0
	}

	m.isEnabled.Store(isEnabled)
}

// Begin counts a request. Callers must call End.
func (m *Meter) Begin() { m.add(1) }

// End notes that a request has ended.
func (m *Meter) End() { m.add(-1) }

func (m *Meter) add(delta int64) {
	if !m.isEnabled.Load() {
		m.open.Add(delta)
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	now := time.Now()
	m.average = m.computeAverage(now)
	m.changedAt = now
	m.open.Add(delta)
}

// computeAverage returns the exponential moving average. The caller holds mu.
func (m *Meter) computeAverage(now time.Time) float64 {
	open := float64(m.open.Load())
	weight := math.Exp(-now.Sub(m.changedAt).Seconds() / averagingTime.Seconds())

	return open + (m.average-open)*weight
}

// Read returns the state. ok is false without a history.
func (m *Meter) Read() (r Reading, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if !m.isEnabled.Load() {
		return r, false
	}

	now := time.Now()

	r = Reading{Open: int(m.open.Load()), Average: m.computeAverage(now)}
	if r.Open == 0 {
		r.Idle = now.Sub(m.changedAt)
	}

	return r, true
}
