//go:build linux

package edge

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// Units of work. A read or a request is one, so a request of HTTP/2 is three: two reads of its frame, and itself.
const (
	roundUnits       = 32 // that an address can start in one round, for each CPU
	handshakeUnits   = 16
	quicRequestUnits = 3

	// freeReads of a new connection do not wait. net/http closes it if the settings of HTTP/2 take two seconds, and
	// the handshakes of its successors would make the queue longer still.
	freeReads = 8
)

// fairQueue limits the work that one address can start before the edge has seen to all other sockets (decision 115).
//
// Slots only bound the requests that wait for pods. Without this, an address with 150,000 streams would have as many
// goroutines waiting for the CPU, if only to be refused, and every other visitor would wait behind them. The queue
// refuses nothing, and holds nothing back from an idle CPU, so it needs no exception for a load balancer.
type fairQueue struct {
	events *os.File      // an eventfd, see awaitRound
	turn   chan struct{} // a lock for events that is granted in order; the file's own lock lets one address keep it

	mu      sync.Mutex
	clients map[netip.Addr]*clientQueue
}

// clientQueue is the part of a fairQueue for one address.
type clientQueue struct {
	awaitRound  func()
	connections int // guarded by fairQueue.mu

	mu        sync.Mutex // held during the wait for a round, so that all connections of the address wait
	unitsLeft int
}

// clientQueueKey is the key of the *clientQueue in the context of a TLS handshake, and of a request of HTTP/3.
type clientQueueKey struct{}

// newFairQueue returns an empty queue. Callers must close its events, after which nothing waits.
func newFairQueue() (*fairQueue, error) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("create an eventfd: %w", err)
	}

	return &fairQueue{
		events:  os.NewFile(uintptr(fd), "eventfd"),
		turn:    make(chan struct{}, 1),
		clients: map[netip.Addr]*clientQueue{},
	}, nil
}

// join returns the queue of an address, for a connection that lasts until ctx ends.
func (f *fairQueue) join(ctx context.Context, client netip.Addr) *clientQueue {
	key := limit.ClientKey(client)

	f.mu.Lock()
	defer f.mu.Unlock()

	if f.clients[key] == nil {
		f.clients[key] = &clientQueue{awaitRound: f.awaitRound, unitsLeft: roundUnits}
	}

	q := f.clients[key]
	q.connections++

	context.AfterFunc(ctx, func() {
		f.mu.Lock()
		defer f.mu.Unlock()

		q.connections--
		if q.connections == 0 {
			delete(f.clients, key)
		}
	})

	return q
}

// countConnections returns the open connections of an address.
func (f *fairQueue) countConnections(client netip.Addr) int {
	f.mu.Lock()
	defer f.mu.Unlock()

	if q := f.clients[limit.ClientKey(client)]; q != nil {
		return q.connections
	}

	return 0
}

// awaitRound returns when Go has polled the sockets that are ready now, because epoll reports events in their order.
// Callers take turns. runtime.Gosched would not do: while goroutines can run, Go polls only 128 sockets in 10 ms.
func (f *fairQueue) awaitRound() {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()

	raw, _ := f.events.SyscallConn() // fails only for a nil file
	isSent := false

	// Each write is an event, so the counter is never read. If a call fails, the caller just does not wait.
	_ = raw.Read(func(fd uintptr) (isDone bool) {
		if isSent {
			return true
		}

		_, err := unix.Write(int(fd), binary.NativeEndian.AppendUint64(nil, 1))
		isSent = true

		return err != nil
	})
}

// take waits until the address may start some units of work.
func (q *clientQueue) take(units int) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.unitsLeft < units {
		q.awaitRound()
		q.unitsLeft = roundUnits * runtime.GOMAXPROCS(0)
	}

	q.unitsLeft -= units
}
