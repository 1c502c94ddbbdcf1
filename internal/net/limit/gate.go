package limit

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// checkInterval is how long readers rely on one check. A thread allocates about a megabyte in that time.
const checkInterval = time.Millisecond

// Gate applies backpressure: while it is paused, it holds back what was read from the network.
//
// The readers themselves check whether to pause. A goroutine that polls would wait for the CPU behind
// hundreds of them, while they use up the memory.
type Gate struct {
	// Pauses is notified when a reader has paused the gate. The receiver must call Resume.
	Pauses wait.Signal

	shouldPause func() bool
	createdAt   time.Time
	nextCheck   atomic.Int64                  // in nanoseconds since createdAt
	resumed     atomic.Pointer[chan struct{}] // nil unless paused; closed by Resume
}

// NewGate returns an open gate. Readers call shouldPause concurrently, about once in a millisecond.
func NewGate(shouldPause func() bool) *Gate {
	return &Gate{Pauses: wait.NewSignal(), shouldPause: shouldPause, createdAt: time.Now()}
}

// Pause makes readers wait until Resume.
func (g *Gate) Pause() { g.resumed.CompareAndSwap(nil, new(make(chan struct{}))) }

// Resume lets readers continue.
func (g *Gate) Resume() {
	if resumed := g.resumed.Swap(nil); resumed != nil {
		close(*resumed)
	}
}

// IsPaused reports whether readers wait.
func (g *Gate) IsPaused() bool { return g.resumed.Load() != nil }

// Wait returns once the gate is open, or with net.ErrClosed if closed is closed first.
func (g *Gate) Wait(closed <-chan struct{}) error {
	for {
		g.check()

		resumed := g.resumed.Load()
		if resumed == nil {
			return nil
		}

		select {
		case <-*resumed: // the readers that run first may use up the memory again
		case <-closed:
			return net.ErrClosed
		}
	}
}

func (g *Gate) check() {
	now := time.Since(g.createdAt)
	if int64(now) < g.nextCheck.Load() || g.IsPaused() {
		return
	}

	if g.shouldPause() {
		g.Pause()
		g.Pauses.Notify()
	}

	g.nextCheck.Store(int64(now + checkInterval))
}

// Wrap returns a connection whose reads wait for the gate, also beyond their deadline. Closing it ends their wait.
// A nil gate returns c.
func (g *Gate) Wrap(c net.Conn) net.Conn {
	if g == nil {
		return c
	}

	return &gatedConn{Conn: c, gate: g, closed: make(chan struct{})}
}

type gatedConn struct {
	net.Conn
	gate      *Gate
	closed    chan struct{}
	closeOnce sync.Once
}

func (c *gatedConn) Read(p []byte) (int, error) {
	// The wait follows the read, so that it also holds back readers that were blocked when the gate was paused.
	n, err := c.Conn.Read(p)
	if n > 0 && c.gate.Wait(c.closed) != nil { // a read without data has nothing to hold back
		return 0, net.ErrClosed
	}

	return n, err
}

func (c *gatedConn) Close() error {
	c.closeOnce.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
