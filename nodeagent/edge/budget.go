//go:build linux

package edge

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// Tenths of Config.MaxSockets. One more remains for idle connections to pods, and for files.
const (
	connectionTenths = 6
	requestTenths    = 3
	// longTenths come on top. A websocket, stream or long poll mostly waits, which takes little memory.
	longTenths = 5
)

// Percentages of the free connections or requests that one party can take.
const (
	clientShare    = 20
	namespaceShare = 75
	backendShare   = 50
	mirrorShare    = 5
	responseShare  = 25 // of the disk, for the responses of a namespace; uploads get namespaceShare

	// quicClientShare is small because one packet can open all streams of a connection. The edge pauses reads when it
	// is short of memory, but cannot stop halfway through a packet. Browsers that are refused use TCP.
	quicClientShare = 2
	quicClientLimit = 32 // no percentage, but the connections of any protocol above which an address gets no QUIC

	// Most clusters have few services with long requests.
	longNamespaceShare = 90
	longBackendShare   = 75
)

// budget has the slots for one kind of open requests.
// A request counts for its client, its namespace and its backend. Each gets only a share, so that one flood or one
// hanging app leaves slots for the others (decision 115).
type budget struct {
	clients    *limit.Shares[netip.Addr]
	namespaces *limit.Shares[string]
	backends   *limit.Shares[*backend]

	// Percentages of the free slots that one of them can take.
	namespaceShare, backendShare int
}

func newBudget(slots, namespaceShare, backendShare int) *budget {
	return &budget{
		clients:        limit.NewShares[netip.Addr](slots),
		namespaces:     limit.NewShares[string](slots),
		backends:       limit.NewShares[*backend](slots),
		namespaceShare: namespaceShare,
		backendShare:   backendShare,
	}
}

// tryAcquireClient takes a slot for a request of a client. If it returns true, callers must call releaseClient.
func (s *budget) tryAcquireClient(req *request) bool {
	return s.clients.Acquire(limit.ClientKey(req.client), req.table.selectClientShare(req.client))
}

func (s *budget) releaseClient(req *request) { s.clients.Release(limit.ClientKey(req.client)) }

// tryAcquire takes a slot for a request to a backend. If it returns true, callers must call release.
// percent is the share of the backend, which is smaller for a mirrored request.
func (s *budget) tryAcquire(b *backend, percent int) bool {
	if !s.namespaces.Acquire(b.service.namespace, s.namespaceShare) {
		return false
	}

	if !s.backends.Acquire(b, percent) {
		s.namespaces.Release(b.service.namespace)
		return false
	}

	return true
}

func (s *budget) release(b *backend) {
	s.backends.Release(b)
	s.namespaces.Release(b.service.namespace)
}

// acquireAll takes the slots of a request for its client and its backend, or returns why it gets none.
func (s *budget) acquireAll(req *request) *failure {
	if !s.tryAcquireClient(req) {
		return errTooManyOpen
	}

	if !s.tryAcquire(req.slot.backend, s.backendShare) {
		s.releaseClient(req)
		return errOverloaded
	}

	return nil
}

func (s *budget) releaseAll(req *request) {
	s.release(req.slot.backend)
	s.releaseClient(req)
}

// requestSlots keeps long requests, such as websockets, streams, long polls and downloads, from starving short ones.
// No header tells them apart, so a request begins as short, and moves to the other budget when it has proved long.
type requestSlots struct {
	short, long *budget
	// overflow bounds the long requests that keep their short slot because long is full. Without it, the websockets
	// of one namespace could end each slow request of the others.
	overflow *budget

	mu sync.Mutex
	// The heads of two rings: the requests that count as short, oldest first, and all others.
	shortRing, longRing slot
}

// slot is the entry of a request in requestSlots, whose mutex guards it. It is a part of the request and links to its
// neighbors, so that a short request needs neither an allocation for it nor a timer.
type slot struct {
	previous, next *slot

	req     *request
	backend *backend
	cancel  context.CancelCauseFunc

	budget      *budget // short or long
	hasOverflow bool    // it also has a slot of that budget
	isEndless   bool    // a websocket or an event stream
}

func (s *slot) appendTo(ring *slot) {
	s.previous, s.next = ring.previous, ring
	s.previous.next, ring.previous = s, s
}

func (s *slot) unlink() { s.previous.next, s.next.previous = s.next, s.previous }

// end makes the request fail. It keeps its slot until it has returned.
func (s *slot) end(cause *failure) {
	s.cancel(cause)

	if s.req.body != nil {
		go s.req.body.Close() // a context does not interrupt a read
	}
}

func newRequestSlots(tenth int) *requestSlots {
	s := &requestSlots{
		short:    newBudget(requestTenths*tenth, namespaceShare, backendShare),
		long:     newBudget(longTenths*tenth, longNamespaceShare, longBackendShare),
		overflow: newBudget(requestTenths*tenth/2, namespaceShare, backendShare),
	}
	for _, ring := range []*slot{&s.shortRing, &s.longRing} {
		ring.previous, ring.next = ring, ring
	}

	return s
}

// acquire takes a slot for a request to b, and returns the context for forwarding it. Unless it fails, callers must
// call release.
func (s *requestSlots) acquire(ctx context.Context, req *request, b *backend) (context.Context, *failure) {
	req.slot = slot{req: req, backend: b, budget: s.short, isEndless: req.isUpgrade}
	ring := &s.shortRing

	var failed *failure
	if !req.isUpgrade {
		failed = s.short.acquireAll(req)
	}

	// A burst of long polls takes all short slots before any has proved long. The next requests then get long ones.
	if req.isUpgrade || failed != nil {
		if failed := s.long.acquireAll(req); failed != nil {
			return ctx, failed
		}

		req.slot.budget = s.long
		ring = &s.longRing
	}

	ctx, req.slot.cancel = context.WithCancelCause(ctx) // ends with its parent

	s.mu.Lock()
	defer s.mu.Unlock()

	req.slot.appendTo(ring)

	return ctx, nil
}

func (s *requestSlots) release(req *request) {
	s.mu.Lock()
	req.slot.unlink() // nobody else changes the slot after this
	s.mu.Unlock()

	req.slot.budget.releaseAll(req)

	if req.slot.hasOverflow {
		s.overflow.releaseAll(req)
	}
}

// listUnanswered returns the requests that began before a time, and still wait for an answer.
func (s *requestSlots) listUnanswered(before time.Time) (list []*request) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, ring := range []*slot{&s.shortRing, &s.longRing} {
		for open := ring.next; open.req != nil; open = open.next {
			if open.req.start.Before(before) && open.req.awaitsAnswer() {
				list = append(list, open.req)
			}
		}
	}

	return list
}

// markEndless counts a request as long at once, or returns why there is no room for it.
func (s *requestSlots) markEndless(req *request) *failure {
	s.mu.Lock()
	defer s.mu.Unlock()

	req.slot.isEndless = true

	return s.moveLocked(req)
}

// moveOlder counts the requests that began before a time as long, and ends those for which there is no room.
func (s *requestSlots) moveOlder(before time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for oldest := s.shortRing.next; oldest.req != nil && oldest.req.start.Before(before); oldest = s.shortRing.next {
		if failed := s.moveLocked(oldest.req); failed != nil {
			oldest.end(failed)
		}
	}
}

// moveLocked counts a request as long, or returns why there is no room for it. It leaves shortRing in both cases.
func (s *requestSlots) moveLocked(req *request) *failure {
	if req.slot.budget == s.long || req.slot.hasOverflow {
		return nil
	}

	req.slot.unlink()
	req.slot.appendTo(&s.longRing)

	failed := s.long.acquireAll(req)
	if failed != nil {
		failed = s.overflow.acquireAll(req)
		req.slot.hasOverflow = failed == nil

		return failed
	}

	s.short.releaseAll(req)
	req.slot.budget = s.long

	return nil
}

// endGradually ends the long requests of a stopping edge at random times, so that their clients do not all reconnect at
// once. Endless ones end in the first quarter of the timeout. Others may be transfers, and end in its last sixteenth.
func (s *requestSlots) endGradually(ctx context.Context, timeout time.Duration) {
	const steps = 1024

	ticker := time.NewTicker(timeout / steps)
	defer ticker.Stop()

	for step := range steps {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}

		s.mu.Lock()

		for open := s.longRing.next; open.req != nil; open = open.next {
			stepsLeft := steps - step
			if open.isEndless {
				stepsLeft = max(1, steps/4-step)
			}

			// A chance of one in the number of remaining steps spreads the ends evenly.
			if isDue := open.isEndless || stepsLeft <= steps/16; isDue && rand.N(stepsLeft) == 0 {
				open.end(errDraining)
			}
		}

		s.mu.Unlock()
	}
}
