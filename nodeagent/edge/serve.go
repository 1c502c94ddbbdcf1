//go:build linux

package edge

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

const (
	maxHeaderBytes = 64 << 10
	maxTrailers    = 100 // that a request announces
	maxStreams     = 128 // of one HTTP/2 connection
	idleTimeout    = 2 * time.Minute
	// proxyIdleTimeout outlasts the fixed timeouts of Cloudflare (900 s) and Google Cloud (600 s). A request that a
	// load balancer sends while the edge closes the connection would fail.
	proxyIdleTimeout = 16 * time.Minute
	// streamWindow is how much of an upload the edge holds while the pod does not read. A client can
	// send that much in each round trip.
	streamWindow = 1 << 20
	// connectionWindow keeps a stalled upload from blocking the others of its connection.
	connectionWindow = 3 * streamWindow
	// closeNotice is how long a stopping edge asks clients to close their connections. If it
	// closed them at once, it would lose the requests that are on their way.
	closeNotice = 3 * time.Second
)

// Listeners are the sockets of a proxy. Each is optional.
type Listeners struct {
	HTTP, HTTPS net.Listener
	QUIC        net.PacketConn // must be a UDP socket
}

// Serve answers requests until ctx ends or a listener fails. Then it closes the listeners and
// waits for open requests, while another process can accept from the same sockets. Call it once.
func (p *Proxy) Serve(ctx context.Context, listeners Listeners) error {
	queue, err := newFairQueue()
	if err != nil {
		return err
	}
	defer queue.events.Close()

	p.queue = queue

	// Open requests outlive ctx, and still need load shedding and the access log while they finish.
	requests, abort := context.WithCancel(context.WithoutCancel(ctx))

	var background sync.WaitGroup
	background.Go(func() { p.shedLoad(requests) })
	background.Go(func() { p.accessLog.run(requests) })
	defer background.Wait()
	defer abort()
	defer p.nodes.Close()

	// net/http has one idle timeout for all connections of a server.
	server := p.newServer(requests, p.idleTimeout)
	forProxies := p.newServer(requests, proxyIdleTimeout)

	ctx, stop := context.WithCancel(ctx)
	defer stop()

	// HTTP/3 waits for its own requests, at the same time as shutDown.
	var quic errgroup.Group

	group, ctx := errgroup.WithContext(ctx)
	context.AfterFunc(ctx, func() {
		p.isStopping.Store(true)
		p.slots.endGradually(requests, p.config.ShutdownTimeout)
	})

	if listeners.QUIC != nil {
		_, port, _ := net.SplitHostPort(listeners.QUIC.LocalAddr().String())
		p.altSvc = []string{fmt.Sprintf("h3=%q; ma=3600", ":"+port)}

		quic.Go(func() error {
			defer stop()

			return p.serveQUIC(ctx, listeners.QUIC.(*net.UDPConn))
		})
	}

	if listeners.HTTP != nil {
		plain := clientListener{Listener: listeners.HTTP, proxy: p, forProxies: forProxies}
		group.Go(func() error { return serveTCP(ctx, server, plain) })
	}

	if listeners.HTTPS != nil {
		encrypted := clientListener{
			Listener:   listeners.HTTPS,
			proxy:      p,
			forProxies: forProxies,
			tls:        p.newTLSConfig("h2", "http/1.1"),
		}
		group.Go(func() error { return serveTCP(ctx, server, encrypted) })
	}

	// Without any listener, group.Wait alone would return at once.
	<-ctx.Done()
	err = group.Wait()
	p.shutDown(requests, server, forProxies)

	return errors.Join(err, quic.Wait())
}

// newServer returns the server for HTTP/1.1 and HTTP/2. Its requests end with the context requests.
func (p *Proxy) newServer(requests context.Context, idleTimeout time.Duration) *http.Server {
	// Anyone can cause the messages of the server, such as those about invalid frames.
	errorLog := p.config.Log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})

	server := &http.Server{
		Handler:           http.HandlerFunc(p.serveTCPRequest),
		BaseContext:       func(net.Listener) context.Context { return requests },
		ConnContext:       p.withTCPConnection,
		ConnState:         trackIdle,
		ReadHeaderTimeout: p.headerTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		Protocols:         new(http.Protocols),
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:          maxStreams,
			MaxReadFrameSize:              limit.MaxFrameBytes,
			MaxReceiveBufferPerStream:     streamWindow,
			MaxReceiveBufferPerConnection: connectionWindow,
			WriteByteTimeout:              p.stallTimeout,
		},
		ErrorLog:                     errorLog,
		DisableGeneralOptionsHandler: true,
	}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true) // also for TLS, which clientConn hides

	return server
}

// serveTCP accepts connections until ctx ends or the listener fails. Open connections continue.
func serveTCP(ctx context.Context, server *http.Server, l net.Listener) error {
	context.AfterFunc(ctx, func() { l.Close() })

	err := server.Serve(l)
	if ctx.Err() == nil {
		return fmt.Errorf("serve on %s: %w", l.Addr(), err)
	}

	return nil
}

// shutDown waits until all TCP connections are closed, or closes them after ShutdownTimeout. Connections in a lingering
// close, which discard input until their client hangs up, remain until ctx ends.
func (p *Proxy) shutDown(ctx context.Context, servers ...*http.Server) {
	ctx, cancel := context.WithTimeout(ctx, p.config.ShutdownTimeout)
	defer cancel()

	// Responses now ask clients to close their connections. Give them time to do so.
	awaitGroup(ctx, &p.open, p.closeNotice)

	// Wait for the connections that have had no request yet. Shutdown would drop the first request of a slow client,
	// and clients retry a request only if it has failed on a reused connection.
	awaitGroup(ctx, &p.unused, p.headerTimeout)

	// If Shutdown times out, Close below ends the remaining connections.
	var stopping sync.WaitGroup
	for _, server := range servers {
		stopping.Go(func() { _ = server.Shutdown(ctx) })
	}

	stopping.Wait()
	awaitGroup(ctx, &p.open, p.config.ShutdownTimeout) // Shutdown does not wait for websockets or lingering connections

	for _, server := range servers {
		server.Close()
	}
}

// awaitGroup waits until a group is done, the timeout has passed, or ctx ends.
func awaitGroup(ctx context.Context, group *sync.WaitGroup, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	go func() {
		defer cancel()

		group.Wait()
	}()

	<-ctx.Done()
}

func (t *table) expectsProxyHeader(peer netip.Addr) bool {
	return t.hasProxyProtocol && t.trustedProxies.contains(peer)
}

// selectClientShare returns the percentage of connections and requests that an address can take.
// A trusted proxy has no limit, because all its clients come from its address.
func (t *table) selectClientShare(a netip.Addr) int {
	if t.trustedProxies.contains(a) {
		return 100
	}

	return clientShare
}

// admitConnection takes a slot for a connection. It returns the function that releases the slot, or nil if the peer has
// used up its share of the slots. share is a percentage.
func (p *Proxy) admitConnection(peer netip.Addr, share int) (release func()) {
	key := limit.ClientKey(peer)

	p.makeRoom()

	hasSlot := p.connections.Acquire(key, share)
	if !hasSlot {
		p.metrics.refused.Inc()
		p.refusals.Report(limit.TooManyConnections, "client", key)

		// makeRoom keeps twice as many slots free if it can. Above this, the client has only used up its own share.
		if p.connections.CountFree()*16 < p.maxConnections {
			p.hasRefused.Store(true)
		}

		return nil
	}

	p.metrics.connections.Inc()

	return func() {
		p.metrics.connections.Dec()
		p.connections.Release(key)
	}
}
