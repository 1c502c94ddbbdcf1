package limit

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
)

// Connection is an open connection of a client.
type Connection struct {
	Peer     netip.Addr
	Requests atomic.Int64 // that are open
	Abort    func()       // closes the connection and frees its buffers
}

// Connections knows the load of each client: the sum of its connections and open requests. The
// zero value is empty.
type Connections struct{ open sync.Map }

// Add adds a connection.
func (s *Connections) Add(c *Connection) { s.open.Store(c, nil) }

// Remove removes a connection.
func (s *Connections) Remove(c *Connection) { s.open.Delete(c) }

// Shed aborts connections with an eighth of all load, and returns the client of each, the busiest first. It always
// takes the busiest connection of the client with the highest load, unless isExempt is true for it.
func (s *Connections) Shed(isExempt func(client netip.Addr, load int64) bool) (aborted []netip.Addr) {
	loads := map[*Connection]int64{}
	for key := range s.open.Range {
		c := key.(*Connection)
		loads[c] = 1 + c.Requests.Load()
	}

	// The rank of a connection is the load that its client has without the busier ones.
	all := slices.SortedFunc(maps.Keys(loads), func(a, b *Connection) int { return cmp.Compare(loads[a], loads[b]) })

	byClient := map[netip.Addr]int64{}
	ranks := map[*Connection]int64{}
	var total, shed int64
	for _, c := range all {
		byClient[ClientKey(c.Peer)] += loads[c]
		ranks[c] = byClient[ClientKey(c.Peer)]
		total += loads[c]
	}

	slices.SortFunc(all, func(a, b *Connection) int { return cmp.Compare(ranks[b], ranks[a]) })

	for _, c := range all {
		if shed*8 < total && !isExempt(c.Peer, ranks[c]) {
			s.Remove(c)
			c.Abort()
			shed += loads[c]
			aborted = append(aborted, ClientKey(c.Peer))
		}
	}

	return aborted
}
