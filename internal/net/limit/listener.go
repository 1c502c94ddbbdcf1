package limit

import (
	"cmp"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"
)

// Limits of the anonymous connections of a Listener: those whose client has not authenticated yet.
const (
	// anonymousSlots bounds their memory, which is rationed in slots. A connection needs one slot to be accepted, and
	// more for further HTTP/2 streams or further input. The costliest slot, with thousands of tiny headers or names in
	// a certificate, takes about 400 kB.
	anonymousSlots = 64
	// slotBytes is the input of one slot. It holds a TLS handshake and an ordinary request.
	slotBytes = 8 << 10
	// maxConnSlots is enough for the largest request without credentials.
	maxConnSlots = 20
	// clientShare is the percentage of the free slots that one address can take.
	clientShare = 75
	// maxQueued is how many connections wait for a slot. Each costs a socket, and no goroutine.
	maxQueued = 4096

	// gracePeriod is how long a connection keeps its slots while others wait. Without it, the handshakes of nodes
	// that reconnect together would evict each other before any has ended.
	gracePeriod = time.Second
	// queueTimeout is longer than the time that our clients wait for a handshake.
	queueTimeout = 10 * time.Second
	// anonymousTimeout is longer than the wait of a login for its issuer and the store.
	anonymousTimeout = 30 * time.Second
	tickInterval     = 100 * time.Millisecond

	// knownCredit is the number of slots that do not count for a known address: one from which someone has
	// authenticated. So nodes and administrators are served before a flood that has a new address for each connection.
	knownCredit = 4
	maxKnown    = 1 << 14
)

// Listener bounds the memory, number and time of connections until their clients authenticate. Its connections are
// of the type *Conn.
//
// A connection without a slot waits. The address with the fewest slots is served first, and the one with the most
// loses its oldest connection to make room. So a flood delays its own address, and a crowd of honest clients behind
// one address passes as fast as it authenticates.
type Listener struct {
	inner    net.Listener
	refusals *Refusals
	admitted chan *Conn    // for Accept
	ended    chan struct{} // closed after err is set
	err      error

	mu      sync.Mutex
	slots   *Shares[netip.Addr]
	clients map[netip.Addr]*client // with an anonymous connection
	known   map[netip.Addr]bool
	holders []*Conn     // with slots, oldest first
	queue   []*Conn     // that wait for their first or a further slot, oldest first
	ticker  *time.Timer // nil without anonymous connections
}

// client has the anonymous connections of an address.
type client struct {
	key         netip.Addr
	load        int // slots, less knownCredit
	connections int
}

// Listen starts to accept the connections of inner. Callers must close the result, which closes inner.
func Listen(inner net.Listener, refusals *Refusals) *Listener {
	l := &Listener{
		inner:    inner,
		refusals: refusals,
		admitted: make(chan *Conn, anonymousSlots),
		ended:    make(chan struct{}),
		slots:    NewShares[netip.Addr](anonymousSlots),
		clients:  map[netip.Addr]*client{},
		known:    map[netip.Addr]bool{},
	}

	go l.run()

	return l
}

// Accept returns the next connection that has a slot.
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.admitted:
		return c, nil
	case <-l.ended:
		return nil, l.err
	}
}

// Addr implements net.Listener.
func (l *Listener) Addr() net.Addr { return l.inner.Addr() }

// Close closes the port and the anonymous connections.
func (l *Listener) Close() error {
	err := l.inner.Close()
	<-l.ended

	return err
}

// run accepts connections also while no slot is free. In the kernel's queue, a flood would delay all addresses.
func (l *Listener) run() {
	defer close(l.ended)

	l.err = AcceptAll(l.inner, l.add)

	l.mu.Lock()
	defer l.mu.Unlock()

	for _, c := range slices.Concat(l.holders, l.queue) {
		l.drop(c)
	}
}

// AcceptAll calls handle for each connection, and returns the error that ends the listener. It outlasts a lack of
// file descriptors or memory.
func AcceptAll(listener net.Listener, handle func(net.Conn)) error {
	for {
		socket, err := listener.Accept()

		switch errno, _ := errors.AsType[syscall.Errno](err); {
		case err == nil:
			handle(socket)
		case errno.Temporary(), errno == syscall.ENOBUFS, errno == syscall.ENOMEM:
			time.Sleep(tickInterval)
		default:
			return err
		}
	}
}

// add queues a new connection.
func (l *Listener) add(socket net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()

	key := ClientKey(AddressOf(socket.RemoteAddr()))

	from := l.clients[key]
	if from == nil {
		from = &client{key: key}
		if l.known[key] {
			from.load = -knownCredit
		}

		l.clients[key] = from
	}

	from.connections++
	l.queue = append(l.queue, newConn(socket, l, from))

	if len(l.queue) > maxQueued {
		l.refuse(slices.MaxFunc(l.queue, compareBacklog), TooManyConnections)
	}

	if l.ticker == nil {
		l.ticker = time.AfterFunc(tickInterval, l.tick)
	}

	l.dispatch()
}

func compareLoad(a, b *Conn) int { return cmp.Compare(a.from.load, b.from.load) }

// compareBacklog also counts connections without a slot, so that a full queue refuses the address that floods it.
func compareBacklog(a, b *Conn) int {
	return cmp.Compare(a.from.load+a.from.connections, b.from.load+b.from.connections)
}

// dispatch gives slots to the connections that wait, as long as one is free or can be freed.
func (l *Listener) dispatch() {
	// A full channel means that nobody calls Accept at the moment. The next tick tries again.
	for len(l.queue) > 0 && len(l.admitted) < cap(l.admitted) {
		next := selectNext(l.queue)
		// A client that gave up in the queue gets no handshake. One that has just arrived (age 0) is not checked.
		if next.slots == 0 && next.age > 0 && hasLeft(next.Conn) {
			l.drop(next)
			continue
		}

		if l.slots.Acquire(next.from.key, clientShare) {
			l.grant(next)
			continue
		}

		// Acquire fails only while slots are taken, so there is a holder. MaxFunc returns the first, oldest, of equals.
		oldestOfBusiest := slices.MaxFunc(l.holders, compareLoad)
		if oldestOfBusiest.age < gracePeriod {
			return
		}

		l.refuse(oldestOfBusiest, TooManyConnections)
	}
}

// selectNext returns a connection of the address with the lowest load. Among those, it prefers the one with the most
// slots, which it frees when it finishes, and then the newest, because the clients of the oldest have often given up.
func selectNext(queue []*Conn) *Conn {
	next := queue[0]
	for _, c := range queue {
		if cmp.Or(compareLoad(c, next), cmp.Compare(next.slots, c.slots)) <= 0 {
			next = c
		}
	}

	return next
}

// grant passes an acquired slot to a connection of the queue.
func (l *Listener) grant(c *Conn) {
	l.queue = remove(l.queue, c)
	c.from.load++
	c.slots++

	// With its first slot, a connection goes to Accept. For a further one, its reader is waiting.
	if c.slots > 1 {
		c.changed.Broadcast()
		return
	}

	c.age = 0 // the time in the queue does not count towards gracePeriod and the timeouts
	l.holders = append(l.holders, c)
	l.admitted <- c
}

// tick ages the anonymous connections, and ends those that are too old. Counting ticks leaves out the time in which
// this process has stalled (decision 61).
func (l *Listener) tick() {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, c := range slices.Clone(l.holders) {
		c.age += tickInterval

		switch {
		// The connection needs more slots than it may have. It is not refused at once, because it may be an upload
		// whose token is still being checked.
		case c.isAtLimit && c.age > queueTimeout:
			l.refuse(c, TooLarge)
		case c.age > anonymousTimeout:
			l.drop(c) // not logged: port scans do this all day
		}
	}

	for _, c := range slices.Clone(l.queue) {
		// A connection that waits for a further slot is also a holder, and was aged above.
		if c.slots > 0 {
			continue
		}

		c.age += tickInterval

		switch {
		case c.age > queueTimeout:
			l.refuse(c, TooManyConnections)
		case countUnread(c.Conn) > slotBytes:
			// No handshake sends that much before its first answer. The kernel would hold 128 kB for each.
			l.refuse(c, TooLarge)
		}
	}

	l.dispatch()

	if len(l.clients) == 0 {
		l.ticker = nil
	} else {
		l.ticker.Reset(tickInterval)
	}
}

func (l *Listener) refuse(c *Conn, reason Reason) {
	l.refusals.Report(reason, "client", c.from.key)
	l.drop(c)
}

// drop closes an anonymous connection.
func (l *Listener) drop(c *Conn) {
	l.release(c)
	_ = c.Conn.Close() // its reader gets the error
}

// release frees the slots of a connection, if it is still counted as anonymous.
func (l *Listener) release(c *Conn) {
	if c.from == nil {
		return
	}

	for range c.slots {
		l.slots.Release(c.from.key)
	}

	c.from.load -= c.slots
	c.from.connections--
	if c.from.connections == 0 {
		delete(l.clients, c.from.key)
	}

	l.holders = remove(l.holders, c)
	l.queue = remove(l.queue, c)
	c.from = nil
	c.changed.Broadcast()
}

func remove(conns []*Conn, c *Conn) []*Conn {
	if i := slices.Index(conns, c); i >= 0 {
		return slices.Delete(conns, i, i+1)
	}

	return conns
}
