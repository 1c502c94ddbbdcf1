//go:build linux

package upstream

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

// needsTransport reports whether a pool needs http.Transport even for HTTP/1.1. Our own client, roundTripHTTP1,
// supports neither TLS nor a custom dialer.
func (p *Pool) needsTransport() bool { return p.TLS != nil || p.Dial != nil }

// roundTripTransport sends a request with http.Transport.
func (p *Pod) roundTripTransport(
	ctx context.Context, req *http.Request, isHTTP2 bool, informer Informer,
) (*http.Response, error) {
	traced, stopInforming := withInformer(ctx, informer)
	defer stopInforming()

	req = req.Clone(traced)
	req.URL.Host = "pod" // the transport has only one target
	pipeBody(req)

	req.URL.Scheme = "http"
	if p.pool.TLS != nil {
		req.URL.Scheme = "https"
	}

	if isHTTP2 {
		return p.ensureTransport(isHTTP2).RoundTrip(req)
	}

	return roundTripExclusive(p.ensureTransport(isHTTP2), req)
}

// roundTripExclusive sends a request with HTTP/1.1, where it has a connection to itself. If the response is a
// long-lived stream, it relaxes the socket: its keepalive then tolerates short network outages.
func roundTripExclusive(transport *http.Transport, req *http.Request) (*http.Response, error) {
	var used atomic.Pointer[socket]

	ctx := httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) {
			// A connection without TLS comes from Pool.Dial (see needsTransport), so it has no *socket to relax.
			if encrypted, ok := info.Conn.(*tls.Conn); ok {
				s, _ := encrypted.NetConn().(*socket)
				used.Store(s)
			}
		},
	})

	// NTLM and similar schemes authenticate the whole connection, so no other client may reuse it.
	req.Close = slices.ContainsFunc(req.Header["Authorization"], isConnectionAuth)

	resp, err := transport.RoundTrip(req.WithContext(ctx))
	if err != nil {
		return nil, err
	}

	isUpgraded := resp.StatusCode == http.StatusSwitchingProtocols
	if isUpgraded { // the transport no longer watches the context
		body := resp.Body
		context.AfterFunc(ctx, func() { body.Close() })
	}

	isLongLived := isUpgraded || IsEventStream(resp)
	if s := used.Load(); s != nil && isLongLived {
		s.relax()
	}

	return resp, nil
}

// IsEventStream reports whether a response has server-sent events, whose clients reconnect when it ends.
func IsEventStream(resp *http.Response) bool {
	return resp.ContentLength < 0 && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/event-stream")
}

// ensureTransport returns the transport for one version of HTTP, which is created on its first use.
func (p *Pod) ensureTransport(isHTTP2 bool) *http.Transport {
	p.mu.Lock()
	defer p.mu.Unlock()

	if transport := p.transports[isHTTP2]; transport != nil {
		return transport
	}

	// The HTTP/2 sizes are far below the defaults of net/http, to bound the memory that a slow client's response takes.
	transport := &http.Transport{
		DialContext:            func(ctx context.Context, _, _ string) (net.Conn, error) { return p.dialPlain(ctx) },
		DialTLSContext:         func(ctx context.Context, _, _ string) (net.Conn, error) { return p.dialTLS(ctx, isHTTP2) },
		Protocols:              new(http.Protocols),
		HTTP2:                  &http.HTTP2Config{MaxReceiveBufferPerStream: 256 << 10, MaxReadFrameSize: 16 << 10},
		DisableCompression:     true,
		IdleConnTimeout:        idleTimeout,
		MaxIdleConnsPerHost:    maxIdle,
		MaxResponseHeaderBytes: maxHeaderBytes,
	}
	transport.Protocols.SetHTTP1(!isHTTP2)
	transport.Protocols.SetHTTP2(isHTTP2 && p.pool.TLS != nil)
	transport.Protocols.SetUnencryptedHTTP2(isHTTP2 && p.pool.TLS == nil)

	if p.transports == nil {
		p.transports = map[bool]*http.Transport{}
	}

	p.transports[isHTTP2] = transport

	return transport
}

func (p *Pod) dialPlain(ctx context.Context) (net.Conn, error) {
	if p.pool.Dial == nil {
		return p.dial(ctx)
	}

	c, err := p.pool.Dial(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConnect, err)
	}

	return p.pool.Gate.Wrap(c), nil
}

// dialTLS makes the handshake itself, to mark its errors with ErrConnect: the request has not reached the pod.
func (p *Pod) dialTLS(ctx context.Context, isHTTP2 bool) (net.Conn, error) {
	plain, err := p.dialPlain(ctx)
	if err != nil {
		return nil, err
	}

	config := p.pool.TLS
	if isHTTP2 {
		config = config.Clone()
		config.NextProtos = []string{"h2"}
	}

	// A busy pod answers the handshake only once it accepts the connection, so the timeout for accepting applies.
	ctx, cancel := stall.WithTimeout(ctx, p.timeouts.Accept)
	defer cancel()

	encrypted := tls.Client(plain, config)
	if err := encrypted.HandshakeContext(ctx); err != nil {
		plain.Close()
		return nil, fmt.Errorf("%w: %w: %w", ErrConnect, errHandshake, err)
	}

	return encrypted, nil
}

// pipeBody makes the body of a request a pipedBody, also when it is sent again.
func pipeBody(req *http.Request) {
	if req.Body == nil {
		return
	}

	req.Body = newPipedBody(req.Body)

	if open := req.GetBody; open != nil {
		req.GetBody = func() (io.ReadCloser, error) {
			body, err := open()
			if err != nil {
				return nil, err
			}

			return newPipedBody(body), nil
		}
	}
}

// pipedBody is a body whose read http.Transport can interrupt by closing it. Interrupting the read of
// the client's body would end the upload, which another try may need.
type pipedBody struct {
	*io.PipeReader
	start func()
}

func newPipedBody(body io.Reader) pipedBody {
	reader, writer := io.Pipe()
	start := sync.OnceFunc(func() {
		go func() {
			_, err := io.CopyBuffer(writer, body, make([]byte, 8<<10))
			writer.CloseWithError(err)
		}()
	})

	return pipedBody{PipeReader: reader, start: start}
}

func (b pipedBody) Read(p []byte) (int, error) {
	b.start()
	return b.PipeReader.Read(p)
}
