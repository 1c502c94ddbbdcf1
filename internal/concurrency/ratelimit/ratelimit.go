// Package ratelimit has token buckets by name, such as one for each client.
package ratelimit

import (
	"maps"
	"sync"
	"time"
)

// Rate allows a burst of tokens, and then one in each interval.
type Rate struct {
	Burst    int
	Interval time.Duration
}

// sweepInterval is the minimum time between two searches for full buckets, which need no memory.
const sweepInterval = time.Second

// Limiter has a token bucket for each name. Its zero value is ready to use.
type Limiter struct {
	mu      sync.Mutex
	fullAt  map[string]time.Time // when a bucket is full again
	sweptAt time.Time
}

// Take removes n tokens from the bucket with a name. It returns false and removes none if the bucket has fewer.
func (l *Limiter) Take(name string, r Rate, n int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.fullAt == nil {
		l.fullAt = map[string]time.Time{}
	}

	now := time.Now()
	if now.Sub(l.sweptAt) >= sweepInterval {
		maps.DeleteFunc(l.fullAt, func(_ string, at time.Time) bool { return !at.After(now) })
		l.sweptAt = now
	}

	refill := max(0, l.fullAt[name].Sub(now)) + time.Duration(n)*r.Interval
	if refill > time.Duration(r.Burst)*r.Interval {
		return false
	}

	l.fullAt[name] = now.Add(refill)

	return true
}
