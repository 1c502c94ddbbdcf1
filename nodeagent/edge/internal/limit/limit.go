// Package limit bounds what clients and services can use of an edge.
package limit

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"time"
)

// ClientKey returns the address under which a client is counted. An IPv6 host can choose any
// address of its /64, so these count as one.
func ClientKey(client netip.Addr) netip.Addr {
	if client.Is6() {
		return netip.PrefixFrom(client, 64).Masked().Addr()
	}

	return client
}

// Shares divides a number of slots among keys, so that no key can take all of them. A key
// gets at most a percentage of the slots that the other keys leave. These are the dynamic
// thresholds of Choudhury and Hahne, with which switches share their buffers.
type Shares[K comparable] struct {
	mu   sync.Mutex
	free int
	used map[K]int
}

// NewShares returns the given number of free slots.
func NewShares[K comparable](slots int) *Shares[K] {
	return &Shares[K]{free: slots, used: map[K]int{}}
}

// Acquire takes a slot, and reports whether the key was below its percentage.
func (s *Shares[K]) Acquire(key K, percent int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	used := s.used[key]
	if used*100 >= (used+s.free)*percent {
		return false
	}

	s.used[key] = used + 1
	s.free--

	return true
}

// IsFull reports whether all slots are taken.
func (s *Shares[K]) IsFull() bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.free == 0
}

// Release returns a slot.
func (s *Shares[K]) Release(key K) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.free++
	s.used[key]--
	if s.used[key] == 0 {
		delete(s.used, key)
	}
}

// Rate is a token bucket with Count tokens that fills within Period.
type Rate struct {
	Name   string // separates the buckets of equal rates
	Count  int
	Period time.Duration
}

// generationSize bounds the memory of Buckets to about 5 MB.
const generationSize = 1 << 16

// Buckets has a token bucket for each rate and client. It forgets a bucket no sooner than
// generationSize others have been used after it.
type Buckets struct {
	seed  maphash.Seed
	start time.Time

	mu                sync.Mutex
	current, previous map[uint64]time.Duration // when each bucket is full again, since start
}

// NewBuckets returns full buckets.
func NewBuckets() *Buckets {
	return &Buckets{seed: maphash.MakeSeed(), start: time.Now(), current: map[uint64]time.Duration{}}
}

// Take removes a token and returns 0, or returns the time until there is one.
func (b *Buckets) Take(rate Rate, client netip.Addr) (wait time.Duration) {
	key := maphash.Comparable(b.seed, rate) ^ maphash.Comparable(b.seed, ClientKey(client))
	b.mu.Lock()
	defer b.mu.Unlock()

	now := time.Since(b.start)
	fullAt := max(now, b.current[key], b.previous[key])
	interval := rate.Period / time.Duration(rate.Count)

	wait = max(0, fullAt+interval-now-rate.Period)
	if wait == 0 {
		fullAt += interval
	}

	if len(b.current) >= generationSize {
		b.previous = b.current
		b.current = map[uint64]time.Duration{}
	}

	b.current[key] = fullAt

	return wait
}
