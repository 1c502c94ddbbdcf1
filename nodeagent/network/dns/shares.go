//go:build linux

package dns

import (
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// client is the sender of a query.
type client struct {
	address   netip.Addr
	namespace string // empty if the address is not that of a pod
}

// addressOf returns the IP address of a UDP or TCP client.
func addressOf(remote net.Addr) netip.Addr {
	if from, ok := remote.(interface{ AddrPort() netip.AddrPort }); ok {
		return from.AddrPort().Addr().Unmap()
	}

	return netip.Addr{}
}

func (s *Server) identify(remote net.Addr) client {
	address := addressOf(remote)
	return client{address: address, namespace: s.cfg.FindWorkload(address).Namespace}
}

// refusalLogInterval is the least time between two log lines about one kind of slots.
const refusalLogInterval = time.Minute

// slots limits parallel work, so that some is left for other clients. A namespace gets a slot while it
// has fewer than are free, and a pod while it has fewer than half of that. So the first busy namespace
// can take half of the slots, the next one a quarter, and so on.
type slots struct {
	log hclog.Logger

	mu          sync.Mutex
	free        int
	byNamespace map[string]int
	byAddress   map[netip.Addr]int
	loggedAt    time.Time
}

// newSlots returns n slots. purpose names them in the log.
func newSlots(n int, purpose string, log hclog.Logger) *slots {
	return &slots{
		log:         log.With("limit", purpose),
		free:        n,
		byNamespace: map[string]int{},
		byAddress:   map[netip.Addr]int{},
	}
}

// acquire takes a slot unless the client has its share. After true, callers must call release.
func (s *slots) acquire(c client) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.byNamespace[c.namespace] < s.free && 2*s.byAddress[c.address] < s.free {
		s.count(c, 1)
		return true
	}

	if time.Since(s.loggedAt) >= refusalLogInterval {
		s.loggedAt = time.Now()
		s.log.Warn("DNS client exceeds its share", "client", c.address, "namespace", c.namespace)
	}

	return false
}

func (s *slots) release(c client) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.count(c, -1)
}

func (s *slots) count(c client, delta int) {
	s.free -= delta
	addCount(s.byNamespace, c.namespace, delta)
	addCount(s.byAddress, c.address, delta)
}

func addCount[K comparable](counts map[K]int, key K, delta int) {
	counts[key] += delta
	if counts[key] == 0 {
		delete(counts, key)
	}
}

// maxConnections is the number of open TCP connections of all clients.
const maxConnections = 512

// sharedListener closes the connections of clients that have their share.
type sharedListener struct {
	net.Listener
	slots    *slots
	identify func(net.Addr) client
}

func (l sharedListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		from := l.identify(conn.RemoteAddr())
		if l.slots.acquire(from) {
			return &sharedConn{Conn: conn, release: sync.OnceFunc(func() { l.slots.release(from) })}, nil
		}

		conn.Close()
	}
}

// sharedConn is a connection that holds a slot until it is closed.
type sharedConn struct {
	net.Conn
	release func()
}

func (c *sharedConn) Close() error {
	c.release()
	return c.Conn.Close()
}
