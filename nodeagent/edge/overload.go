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
)

// shedLoad closes connections of the busiest clients while memory or connection slots run out,
// until ctx ends. Counting is not enough: the limits assume average connections, but headers
// and stalled bodies can make one a hundred times as large.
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

		forMemory := p.freeMemory()
		forSlots := p.freeSlots()
		p.metrics.shed.Add(float64(forMemory + forSlots))

		if forMemory > 0 {
			p.refusals.Report(limit.OutOfMemory)
		}

		if forSlots > 0 {
			p.refusals.Report(limit.TooManyConnections)
		}
	}
}

// freeMemory closes connections until the proxy is within MaxMemory, and returns their number. Nothing is read
// from the network meanwhile. A reader that finds the memory critical has paused the gate already.
func (p *Proxy) freeMemory() (closed int) {
	if !p.gate.IsPaused() && !p.memory.isExceeded() {
		return 0
	}

	p.gate.Pause()
	defer p.gate.Resume()

	for {
		runtime.GC() // only a collection measures the live heap, and a paused proxy triggers none

		if !p.memory.isExceeded() {
			return closed
		}

		shed := p.clients.Shed(func(netip.Addr, int64) bool { return false }) // no client is exempt
		if shed == 0 {
			return closed
		}

		closed += shed
		time.Sleep(shedPause)
	}
}

// freeSlots makes room for new clients if there is none, and returns how many connections it
// closed. A few dozen addresses are enough to take all slots.
func (p *Proxy) freeSlots() (closed int) {
	if !p.connections.IsFull() {
		return 0
	}

	trusted := p.table.Load().trustedProxies

	return p.clients.Shed(func(client netip.Addr, load int64) bool {
		return load <= modestLoad || trusted.contains(client)
	})
}
