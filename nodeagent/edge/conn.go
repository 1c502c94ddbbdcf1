//go:build linux

package edge

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pires/go-proxyproto"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// clientListener limits the TCP connections of each client. Those of trusted proxies go to a server of their own.
type clientListener struct {
	net.Listener
	proxy      *Proxy
	forProxies *http.Server
	tls        *tls.Config // nil for plain HTTP
}

func (l clientListener) Accept() (net.Conn, error) {
	for {
		socket, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		peer := parseAddress(socket.RemoteAddr().String())
		release := l.proxy.admitConnection(peer, l.proxy.table.Load().selectClientShare(peer))
		if release == nil {
			socket.Close()
			continue
		}

		conn := l.newConn(socket, peer, release)
		if !l.proxy.table.Load().trustedProxies.contains(peer) {
			return conn, nil
		}

		// This returns at once. The server shuts down only after all listeners have ended.
		_ = l.forProxies.Serve(&singleListener{Listener: l, conn: conn})
	}
}

// singleListener passes one connection to a server, which keeps serving it after Serve has returned.
type singleListener struct {
	net.Listener // only for its address
	conn         net.Conn
}

func (l *singleListener) Accept() (net.Conn, error) {
	conn := l.conn
	if conn == nil {
		return nil, net.ErrClosed
	}

	l.conn = nil

	return conn, nil
}

func (*singleListener) Close() error { return nil }

// newConn wraps an admitted connection. Closing the result calls release once.
func (l clientListener) newConn(socket net.Conn, peer netip.Addr, release func()) *clientConn {
	p := l.proxy

	limit.BoundSendQueue(socket)
	p.open.Add(1)
	p.unused.Add(1)

	c := &clientConn{
		Conn:     p.gate.Wrap(socket),
		socket:   socket,
		proxy:    p,
		aborted:  wait.NewSignal(),
		markUsed: sync.OnceFunc(p.unused.Done),
		release: sync.OnceFunc(func() {
			release()
			p.open.Done()
		}),
	}
	c.load.Peer = peer
	c.load.Abort = c.abort
	c.load.TryClose = c.tryClose

	// The header is required, but checkProxyHeader enforces that, so that it can answer.
	if p.table.Load().expectsProxyHeader(peer) {
		c.proxied = proxyproto.NewConn(c.Conn,
			proxyproto.WithPolicy(proxyproto.USE),
			proxyproto.SetReadHeaderTimeout(p.headerTimeout))
		c.Conn = c.proxied
	}

	if l.tls != nil {
		c.encrypted = tls.Server(c.Conn, l.tls)
		c.needsHandshake = true
		c.Conn = p.gate.Wrap(c.encrypted)
	}

	return c
}

// clientConn is the plain text of a client's TCP connection. It counts towards the client's limit until it is closed.
//
// Its layers are the socket, the gate, the PROXY protocol if expected, and for HTTPS also TLS and the gate again. The
// gate (limit.Gate) pauses reads while the edge is short of memory. It is needed above TLS too, because one TLS record
// can open all streams of a connection, with headers that HPACK expands to 8 MB. As a result, net/http does not see
// TLS, and recognizes HTTP/2 by its preface, whatever ALPN says.
type clientConn struct {
	net.Conn
	socket  net.Conn
	proxy   *Proxy
	load    limit.Connection // entry in Proxy.clients, which counts the open requests and can abort the connection
	release func()
	cancel  context.CancelFunc // ends the requests, also those that wait for their pod
	aborted wait.Signal        // ends an upload that outlasts the connection

	getQueue func() *clientQueue // of the visitor; its first call waits for the PROXY header

	markUsed       func()      // stops counting it in Proxy.unused, the connections without a request so far
	startLinger    func()      // runs linger in the background, once
	isHTTP1        atomic.Bool // false until the first request
	isHTTP2        atomic.Bool // likewise
	hasWriteFailed atomic.Bool // of the last write

	proxied        *proxyproto.Conn     // nil unless a PROXY header is expected
	encrypted      *tls.Conn            // nil for plain HTTP
	tlsState       *tls.ConnectionState // set by the first Read
	needsHandshake bool
	reads          int64
}

// connectionKey is the key of the *limit.Connection in the context of a request.
type connectionKey struct{}

// clientConnKey is the key of the *clientConn in the context of a request.
type clientConnKey struct{}

func (p *Proxy) withTCPConnection(ctx context.Context, c net.Conn) context.Context {
	client := c.(*clientConn)
	ctx, client.cancel = context.WithCancel(ctx)
	client.startLinger = sync.OnceFunc(func() { go client.linger(ctx) })
	client.getQueue = sync.OnceValue(func() *clientQueue { return p.queue.join(ctx, limit.AddressOf(c.RemoteAddr())) })
	p.clients.Add(&client.load)

	withClient := context.WithValue(ctx, clientConnKey{}, client)

	return context.WithValue(withClient, connectionKey{}, &client.load)
}

// trackIdle tells Proxy.clients whether a connection is idle. The end of a handler would be too early, because the
// server sends the last part of a response after that.
func trackIdle(conn net.Conn, state http.ConnState) {
	switch c := conn.(*clientConn); {
	case state != http.StateIdle:
		c.load.MarkBusy()
	case c.isHTTP1.Load():
		c.load.MarkIdle(0)
	default:
		c.load.MarkIdle(idleDelay)
	}
}

// serveTCPRequest gives a request the TLS state of its connection, and answers it.
func (p *Proxy) serveTCPRequest(w http.ResponseWriter, r *http.Request) {
	client := r.Context().Value(clientConnKey{}).(*clientConn)
	client.isHTTP1.Store(r.ProtoMajor == 1)
	client.isHTTP2.Store(r.ProtoMajor == 2)
	client.markUsed()
	client.getQueue().take(1) // one read of HTTP/1.1 can have many requests

	r.TLS = client.tlsState
	p.serveHTTP(w, r)
}

// Read makes the TLS handshake when it is first called. It holds data back while the address waits in the fair queue,
// so that the further requests of a busy address stay in the kernel's buffers.
func (c *clientConn) Read(p []byte) (int, error) {
	if c.needsHandshake {
		c.needsHandshake = false // after a failure, TLS returns the same error for each read

		if err := c.runHandshake(); err != nil {
			return 0, err
		}
	}

	n, err := c.Conn.Read(p)
	c.reads++

	if n > 0 && c.reads > freeReads {
		c.getQueue().take(1)
	}

	return n, err
}

func (c *clientConn) runHandshake() error {
	_ = c.SetDeadline(time.Now().Add(c.proxy.headerTimeout))

	ctx := context.WithValue(context.Background(), clientQueueKey{}, c.getQueue())
	if err := c.encrypted.HandshakeContext(ctx); err != nil {
		// Conn is set if the first bytes were not TLS at all, most likely plain HTTP.
		if other, ok := errors.AsType[tls.RecordHeaderError](err); ok && other.Conn != nil {
			_, _ = io.WriteString(other.Conn, "HTTP/1.0 400 Bad Request\r\n\r\nThis port needs HTTPS.\n")
		}

		c.proxy.config.Log.Debug("TLS handshake failed", "client", c.RemoteAddr(), "error", err)

		return err
	}

	c.tlsState = new(c.encrypted.ConnectionState())

	// The deadline of the handshake must neither cut off responses nor shorten the time for the first request's
	// headers.
	_ = c.SetWriteDeadline(time.Time{})

	return c.SetReadDeadline(time.Now().Add(c.proxy.headerTimeout))
}

// abort resets the connection, so that the kernel drops unsent data.
func (c *clientConn) abort() {
	if tcp, ok := c.socket.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}

	c.socket.Close() // first, because closing TLS would otherwise wait until it has sent an alert
	_ = c.closeNow()
	c.aborted.Notify()
}

// tryClose closes an idle connection, unless a slow client still receives its last response. The kernel would answer
// its window updates with a reset, and the alert of TLS could block.
func (c *clientConn) tryClose() bool {
	if limit.HasUndelivered(c.socket) {
		return false
	}

	_ = c.closeNow()

	return true
}

// maxYieldingWrite is the size up to which the system call costs more than its bytes.
const maxYieldingWrite = 1 << 10

func (c *clientConn) Write(p []byte) (int, error) {
	// net/http flushes each frame of HTTP/2 at once, and collects others only during that write. Yielding lets the
	// responses that are ready to run join the next write, as in grpc-go. An idle edge continues at once.
	if len(p) <= maxYieldingWrite && c.isHTTP2.Load() {
		runtime.Gosched()
	}

	n, err := c.Conn.Write(p)
	c.hasWriteFailed.Store(err != nil)

	return n, err
}

// Close lets the HTTP/2 connections of a stopping edge linger. After a failed write it closes at once, because
// net/http then still reads requests, and calls Close to end that.
func (c *clientConn) Close() error {
	if c.isHTTP2.Load() && c.proxy.isStopping.Load() && !c.hasWriteFailed.Load() {
		c.startLinger()
		return nil
	}

	return c.closeNow()
}

// linger discards input until the client closes the connection, is silent for headerTimeout, or ctx ends. Only then
// does it close the connection, like lingering_close of nginx.
//
// net/http closes one second after GOAWAY, when a slow HTTP/2 client still sends window updates. On a closed socket,
// the kernel would answer them with a reset, which discards the rest of the response.
func (c *clientConn) linger(ctx context.Context) {
	defer c.cancel()

	context.AfterFunc(ctx, func() { _ = c.closeNow() }) // c.cancel ends ctx, so returning closes it, too

	_ = c.CloseWrite()

	discarded := make([]byte, 1<<10)
	for err := error(nil); err == nil; {
		_ = c.SetReadDeadline(time.Now().Add(c.proxy.headerTimeout))
		_, err = c.Conn.Read(discarded)
	}
}

func (c *clientConn) closeNow() error {
	defer c.release()
	defer c.markUsed() // a connection that never had a request must also leave Proxy.unused
	defer c.cancel()
	defer c.proxy.clients.Remove(&c.load)

	return c.Conn.Close()
}

// CloseWrite lets net/http end a response while the client still sends.
func (c *clientConn) CloseWrite() error {
	if c.encrypted != nil {
		return c.encrypted.CloseWrite()
	}

	if tcp, ok := c.socket.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}

	return nil
}
