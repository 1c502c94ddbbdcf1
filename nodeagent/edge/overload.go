//go:build linux

package edge

import (
	"context"
	"net/netip"
	"runtime"
	runtimemetrics "runtime/metrics"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/limit"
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

	var loggedAt time.Time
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

		if forMemory+forSlots > 0 && time.Since(loggedAt) > time.Minute {
			loggedAt = time.Now()
			p.config.Log.Warn("edge overloaded; closing connections of the busiest clients",
				"out_of_memory", forMemory > 0)
		}
	}
}

// freeMemory closes connections until the proxy is within MaxMemory, and returns their number.
func (p *Proxy) freeMemory() (closed int) {
	if !p.gate.IsPaused() && !p.isOutOfMemory() {
		return 0
	}

	p.gate.Pause()
	defer p.gate.Resume()

	runtime.GC()

	for p.isOutOfMemory() {
		shed := p.clients.Shed(func(netip.Addr, int64) bool { return false })
		if shed == 0 {
			break
		}

		closed += shed
		time.Sleep(shedPause)
		runtime.GC()
	}

	return closed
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

func (p *Proxy) isOutOfMemory() bool {
	return p.config.MaxMemory > 0 && readMemory(liveHeap)+p.config.SocketMemory() > p.config.MaxMemory
}

// isHeapFull reports whether the proxy may be out of memory. Only a garbage collection can tell.
//
// The collector keeps the heap of a healthy proxy below 3/2 of MaxMemory, so garbage alone pauses no reader.
// The sockets may take another eighth.
func (p *Proxy) isHeapFull() bool {
	heap := readMemory(allocatedHeap)
	if p.config.MaxMemory == 0 || heap < p.config.MaxMemory { // saves the system call for the sockets
		return false
	}

	socketExcess := max(0, p.config.SocketMemory()-p.config.MaxMemory/8)

	return heap+socketExcess > p.config.MaxMemory*3/2
}

// newPacketGate returns the function that holds back the reader of QUIC packets.
//
// Other goroutines process the packets, and each packet can open all streams of a connection. If there are enough
// connections to fill the memory that way, the reader yields to them. That makes a crash unlikely, not impossible.
func (p *Proxy) newPacketGate() func(packets int) {
	const bytesOfAllStreams = 2 << 20

	safeCount := p.config.MaxMemory / bytesOfAllStreams

	var queued int64

	return func(packets int) {
		queued += int64(packets)
		if safeCount > 0 && queued > safeCount/8 && p.quicConnections.Load() > safeCount {
			queued = 0
			runtime.Gosched()
		}

		_ = p.gate.Wait(nil) // shedLoad outlives the reader
	}
}

// Metrics of the runtime for the size of the heap.
const (
	liveHeap      = "/gc/heap/live:bytes"                // what the last garbage collection could not free
	allocatedHeap = "/memory/classes/heap/objects:bytes" // now, with the garbage
)

// readMemory returns the bytes of the heap and of all stacks.
func readMemory(heapMetric string) int64 {
	samples := []runtimemetrics.Sample{{Name: heapMetric}, {Name: "/memory/classes/heap/stacks:bytes"}}
	runtimemetrics.Read(samples)

	return int64(samples[0].Value.Uint64() + samples[1].Value.Uint64())
}

// connectionKey is the key of the *limit.Connection in the context of a request.
type connectionKey struct{}

func (p *Proxy) withQUICConnection(ctx context.Context, c *quic.Conn) context.Context {
	load := &limit.Connection{
		Peer:  parseAddress(c.RemoteAddr().String()),
		Abort: func() { _ = c.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeExcessiveLoad), "") },
	}
	p.clients.Add(load)
	p.quicConnections.Add(1)
	context.AfterFunc(c.Context(), func() {
		p.clients.Remove(load)
		p.quicConnections.Add(-1)
	})

	return context.WithValue(ctx, connectionKey{}, load)
}
