//go:build linux

package edge

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/quicsocket"
)

const (
	// quicCloseDelay is the time for responses to arrive before the edge closes their connection.
	quicCloseDelay = time.Second
	// quicKeepAlive is shorter than the time after which NAT devices forget a UDP flow.
	quicKeepAlive = 15 * time.Second
	// maxUniStreams leaves room for extensions beside the three streams that HTTP/3 needs (RFC 9114, 6.2).
	maxUniStreams = 16
)

// unverifiedHandshakes bounds the work that packets with forged addresses cause. Further QUIC
// clients need one more round trip.
var unverifiedHandshakes = ratelimit.Rate{Burst: 20, Interval: 50 * time.Millisecond}

// setResetKeys sets the keys for QUIC's stateless resets (RFC 9000, 10.3), and restarts HTTP/3 if they are new. They
// arrive with the first certificate, so there is no connection yet that the restart could end.
func (p *Proxy) setResetKeys(keys api.ResetKeys) {
	if keys != (api.ResetKeys{}) && keys != api.Deref(p.resetKeys.Load()) {
		p.resetKeys.Store(&keys)
		p.keysChanged.Notify()
	}
}

// serveQUIC serves HTTP/3 until the socket fails, or ctx and the open requests have ended. It closes the socket.
func (p *Proxy) serveQUIC(ctx context.Context, socket *net.UDPConn) error {
	defer socket.Close()

	// External addresses move between nodes, so they have their own reset key.
	cfg := quicsocket.Config{
		IsExternal: func(a netip.Addr) bool { return slices.Contains(p.table.Load().externalAddresses, a) },
		Replaced:   p.config.Replaced,
		AfterRead:  p.newPacketGate(),
	}

	for ctx.Err() == nil {
		select {
		case <-p.keysChanged: // they are read below
		default:
		}

		if keys := p.resetKeys.Load(); keys != nil {
			cfg.NodeKey = new(quic.StatelessResetKey(sha256.Sum256([]byte(keys.Node))))
			cfg.ExternalKey = new(quic.StatelessResetKey(sha256.Sum256([]byte(keys.External))))
		}

		transports, err := quicsocket.NewTransports(socket, cfg)
		if err != nil {
			return fmt.Errorf("listen for HTTP/3: %w", err)
		}

		if err := p.serveTransports(ctx, transports); err != nil {
			return err
		}
	}

	return nil
}

// serveTransports serves HTTP/3 until ctx ends or the reset keys change. It closes the transports.
func (p *Proxy) serveTransports(ctx context.Context, transports []*quic.Transport) error {
	var open atomic.Int64

	server := &http3.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			open.Add(1)
			defer open.Add(-1)

			// All clients share one socket, so its reads cannot wait for one address.
			r.Context().Value(clientQueueKey{}).(*clientQueue).take(quicRequestUnits)
			p.serveHTTP(w, r)
		}),
		ConnContext:       p.withQUICConnection,
		ReadHeaderTimeout: p.headerTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
	}

	for _, transport := range transports {
		defer transport.Close()
	}

	var listeners []*quic.Listener
	failed := make(chan error, len(transports))

	for _, transport := range transports {
		listener, err := p.listenQUIC(transport)
		if err != nil {
			return fmt.Errorf("listen for HTTP/3: %w", err)
		}

		listeners = append(listeners, listener)
		go func() { failed <- server.ServeListener(listener) }()
	}

	timeout := quicCloseDelay

	select {
	case err := <-failed:
		return fmt.Errorf("serve HTTP/3: %w", err)
	case <-ctx.Done():
		timeout = p.config.ShutdownTimeout
	case <-p.keysChanged:
	}

	for _, listener := range listeners {
		listener.Close()
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()

	go func() {
		if p.awaitLastResponse(ctx, &open) {
			cancel()
		}
	}()

	// An error means that requests have outlasted the timeout. Closing the transports ends them.
	_ = server.Shutdown(ctx)

	return nil
}

// awaitLastResponse waits until no request is open, and reports whether the connections should be closed now.
//
// A shutdown waits until clients close their connections, which one that is gone does only by its idle timeout.
// Without a successor, new visitors would hang at the ports that long.
func (p *Proxy) awaitLastResponse(ctx context.Context, open *atomic.Int64) (shouldClose bool) {
	for wait.Sleep(ctx, quicCloseDelay) == nil {
		if open.Load() == 0 {
			break
		}
	}

	_ = wait.Sleep(ctx, quicCloseDelay) // the end of the last response may be on its way

	select {
	case <-p.config.Replaced: // a slow client would discard what it has received and not read
		return false
	default:
		return true
	}
}

func (p *Proxy) listenQUIC(transport *quic.Transport) (*quic.Listener, error) {
	transport.ConnContext = p.admitQUIC
	transport.VerifySourceAddress = func(net.Addr) bool {
		// All QUIC handshakes share the token bucket with the zero key.
		return !p.buckets.Take(bucket{}, unverifiedHandshakes, 1)
	}

	// There is no 0-RTT, because an attacker could replay its requests.
	return transport.Listen(p.newTLSConfig(http3.NextProtoH3), &quic.Config{
		HandshakeIdleTimeout:       p.headerTimeout / 2, // a whole handshake may take twice as long
		KeepAlivePeriod:            quicKeepAlive,
		MaxIncomingUniStreams:      maxUniStreams,
		InitialStreamReceiveWindow: streamWindow,
		MaxStreamReceiveWindow:     streamWindow,
		MaxConnectionReceiveWindow: 4 * streamWindow,
	})
}

// admitQUIC takes a slot for a connection until ctx ends, or returns why the connection is refused.
func (p *Proxy) admitQUIC(ctx context.Context, client *quic.ClientInfo) (context.Context, error) {
	t := p.table.Load()
	peer := parseAddress(client.RemoteAddr.String())
	// A load balancer that needs the PROXY protocol would pass on forged X-Forwarded-For headers.
	if !t.hasHTTP3 || t.expectsProxyHeader(peer) {
		return nil, errors.New("HTTP/3 is disabled")
	}

	if p.gate.IsPaused() {
		p.metrics.refused.Inc()
		return nil, errors.New("out of memory")
	}

	share := quicClientShare
	if t.trustedProxies.contains(peer) {
		// All clients of a load balancer have its address, so it may take 100 percent of the slots.
		share = 100
	} else if p.queue.countConnections(peer) >= quicClientLimit {
		p.metrics.refused.Inc()
		return nil, errors.New("too many connections")
	}

	release := p.admitConnection(peer, share)
	if release == nil {
		return nil, errors.New("too many connections")
	}

	context.AfterFunc(ctx, release)

	return context.WithValue(ctx, clientQueueKey{}, p.queue.join(ctx, peer)), nil
}

func (p *Proxy) withQUICConnection(ctx context.Context, c *quic.Conn) context.Context {
	load := &limit.Connection{
		Peer:  parseAddress(c.RemoteAddr().String()),
		Abort: func() { _ = c.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeExcessiveLoad), "") },
		TryClose: func() bool {
			// Closing waits for the goroutine of the connection, which must not delay the admission of others.
			go c.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeNoError), "") //nolint:errcheck // always nil

			return true
		},
	}
	load.MarkIdle(idleDelay)
	p.clients.Add(load)
	p.quicConnections.Add(1)
	context.AfterFunc(c.Context(), func() {
		p.clients.Remove(load)
		p.quicConnections.Add(-1)
	})

	return context.WithValue(ctx, connectionKey{}, load)
}

// newPacketGate returns the function that applies backpressure to the reader of QUIC packets.
//
// p.gate pauses all reads while memory is freed. It alone would pause too late: quic-go queues packets for other
// goroutines, and they take memory only when those run. So if there are enough connections to fill the memory, the
// reader yields the CPU after each batch. That makes a crash unlikely, not impossible.
func (p *Proxy) newPacketGate() func(packets int) {
	const bytesOfAllStreams = 2 << 20 // of one connection; a single packet can open them

	safeConnections := p.memory.maxLive / bytesOfAllStreams
	batchSize := safeConnections / 8 // these packets can take an eighth of MaxMemory

	var queued int64

	return func(packets int) {
		queued += int64(packets)

		// safeConnections is 0 if memory is not limited.
		canFillMemory := safeConnections > 0 && p.quicConnections.Load() > safeConnections
		if canFillMemory && queued > batchSize {
			queued = 0
			runtime.Gosched()
		}

		_ = p.gate.Wait(nil) // needs no cancellation: shedLoad, which ends each pause, outlives the reader
	}
}
