//go:build linux

package edge

import (
	"context"
	"net/netip"
	"runtime"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

const (
	overloadInterval = 50 * time.Millisecond
	// shedPause is the time for the requests of closed connections to end.
	shedPause = 10 * time.Millisecond
	// modestLoad is the number of connections and requests that a client never loses to make room
	// for other clients. Browsers open up to six connections.
	modestLoad = 12
	// idleDelay is how long a connection of HTTP/2 or HTTP/3 is kept although it seems idle. Its first request, or the
	// end of its last response, may still be on the way.
	idleDelay = time.Second
)

// shedLoad closes connections of the busiest clients while memory or connection slots run out,
// until ctx ends. Counting is not enough: the limits assume average connections, but headers
// and stalled bodies can make one a hundred times as large. It also finds the requests that have become long.
func (p *Proxy) shedLoad(ctx context.Context) {
	ticker := time.NewTicker(overloadInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		case <-p.gate.Pauses:
		}

		p.slots.moveOlder(time.Now().Add(-p.longAfter))
		p.reportShed(limit.OutOfMemory, p.freeMemory())
		p.reportShed(limit.TooManyConnections, p.freeSlots())
	}
}

// TakeRefusal reports whether the proxy has refused a visitor since the previous call, for lack of slots or memory.
// A client that exceeds its own share does not count.
func (p *Proxy) TakeRefusal() bool { return p.hasRefused.Swap(false) }

// isShortOfConnections reports whether less than an eighth of the slots is free. The share of a client is a part of the
// free slots, so an office behind one address is refused long before the last slot is taken.
func (p *Proxy) isShortOfConnections() bool { return p.connections.CountFree()*8 < p.maxConnections }

// makeRoom closes the connections that have been idle longest, if slots are short. Admission calls it, because a burst
// of visitors can take all free slots between two rounds of shedLoad.
func (p *Proxy) makeRoom() {
	p.roomMu.Lock()
	defer p.roomMu.Unlock()

	if !p.isShortOfConnections() || time.Since(p.lackedIdleAt) < overloadInterval {
		return
	}

	// A search reads all connections. It closes a batch, or pauses, so that a flood cannot cause one per connection.
	batch := p.maxConnections/32 + 1

	closed := p.clients.CloseIdle(batch)
	if closed < batch {
		p.lackedIdleAt = time.Now()
	}
}

// reportShed counts closed connections, and logs the first of their clients.
func (p *Proxy) reportShed(reason limit.Reason, clients []netip.Addr) {
	if len(clients) > 0 {
		p.metrics.shed.Add(float64(len(clients)))
		p.refusals.Report(reason, "client", clients[0])
	}
}

// freeMemory closes connections until the proxy is within MaxMemory, and returns their clients. Nothing is read
// from the network meanwhile. A reader that finds the memory critical has paused the gate already.
// The gate is the limit.Gate through which all connections read.
func (p *Proxy) freeMemory() (closed []netip.Addr) {
	if !p.gate.IsPaused() && !p.memory.isExceeded() {
		return nil
	}

	p.gate.Pause()
	defer p.gate.Resume()

	for {
		runtime.GC() // only a collection measures the live heap, and a paused proxy triggers none

		if !p.memory.isExceeded() {
			return closed
		}

		// Idle connections go first, because their clients lose nothing.
		if idle := p.clients.CloseIdle(p.maxConnections/8 + 1); idle > 0 {
			time.Sleep(shedPause)
			continue
		}

		shed := p.clients.Shed(func(_ netip.Addr, load int64) bool {
			if load <= modestLoad {
				p.hasRefused.Store(true)
			}

			return false // no client is exempt
		})
		if len(shed) == 0 {
			return closed
		}

		closed = append(closed, shed...)
		time.Sleep(shedPause)
	}
}

// freeSlots makes room for new clients if there is none, and returns the clients whose connections it
// closed. A few dozen addresses are enough to take all slots.
func (p *Proxy) freeSlots() (closed []netip.Addr) {
	if p.connections.CountFree() > 0 {
		return nil
	}

	// A trusted proxy, such as a load balancer, is busy because it carries the requests of many clients.
	trusted := p.table.Load().trustedProxies

	return p.clients.Shed(func(client netip.Addr, load int64) bool {
		return load <= modestLoad || trusted.contains(client)
	})
}
