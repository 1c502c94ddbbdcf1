// Package ratelimit has token buckets by key, such as one for each client.
package ratelimit

import (
	"hash/maphash"
	"sync"
	"time"
)

// Rate allows a burst of tokens, and then one in each interval.
type Rate struct {
	Burst    int
	Interval time.Duration
}

// generationSize bounds the memory of a Limiter to about 5 MB.
const generationSize = 1 << 16

// Limiter has a token bucket for each key. It forgets a bucket no sooner than generationSize others have been used
// after it. Its zero value is ready to use.
type Limiter[K comparable] struct {
	mu                sync.Mutex
	seed              maphash.Seed
	start             time.Time
	current, previous map[uint64]time.Duration // when each bucket is full again, since start
}

// Take removes n tokens from the bucket of a key. It returns false and removes none if the bucket has fewer.
func (l *Limiter[K]) Take(key K, r Rate, n int) bool { return l.TakeOrDelay(key, r, n) == 0 }

// TakeOrDelay removes n tokens from the bucket of a key and returns 0, or returns the time until it has them.
func (l *Limiter[K]) TakeOrDelay(key K, r Rate, n int) (delay time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.current == nil {
		l.seed = maphash.MakeSeed()
		l.start = time.Now()
		l.current = map[uint64]time.Duration{}
	}

	// Hashes keep the memory independent of the keys. With a random seed, no client can aim at another's bucket.
	hash := maphash.Comparable(l.seed, key)
	now := time.Since(l.start)

	// A bucket lacks one token for each interval until fullAt (the generic cell rate algorithm).
	fullAt := max(now, l.current[hash], l.previous[hash])

	delay = max(0, fullAt-now+time.Duration(n-r.Burst)*r.Interval)
	if delay == 0 {
		fullAt += time.Duration(n) * r.Interval
	}

	if len(l.current) >= generationSize {
		l.previous = l.current
		l.current = map[uint64]time.Duration{}
	}

	l.current[hash] = fullAt

	return delay
}
