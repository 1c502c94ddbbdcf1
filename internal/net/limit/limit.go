// Package limit bounds what the clients of a listening port can use. See decisions/0115-costs-before-authentication.md.
//
// All ports divide their slots with Shares, and log with Refusals. Those whose clients authenticate use a Listener.
// The edge, whose clients never do, also measures its memory, and frees it with Gate and Connections.
package limit

import (
	"net"
	"net/netip"
	"sync"
)

// AddressOf returns the IP address of a UDP or TCP client. It is invalid for other clients.
func AddressOf(remote net.Addr) netip.Addr {
	if from, ok := remote.(interface{ AddrPort() netip.AddrPort }); ok {
		return from.AddrPort().Addr().Unmap()
	}

	return netip.Addr{}
}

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

// Acquire takes a slot for key and returns true, unless the key already holds the given percentage of the slots that
// are available to it: its own plus the free ones.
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

// CountFree returns the number of free slots.
func (s *Shares[K]) CountFree() int {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.free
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
