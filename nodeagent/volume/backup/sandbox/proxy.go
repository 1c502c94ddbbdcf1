//go:build linux

package sandbox

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"time"

	"github.com/vishvananda/netlink"
)

// proxyAddress is in the network namespace of the sandbox, which has nothing else.
const proxyAddress = "127.0.0.1:3128"

// idleTimeout ends a connection on which the other side has fallen silent. The program then tries again.
const idleTimeout = 5 * time.Minute

// proxy is an HTTP proxy, and the only way to the network for the program in the sandbox.
type proxy struct {
	dial  func(ctx context.Context, address string) (net.Conn, error)
	plain http.Handler
}

// startProxy listens in the network namespace of the calling thread, which must be that of the sandbox. The outgoing
// connections are made by other threads, so they start in the network namespace of the node.
func startProxy(dial func(context.Context, string) (net.Conn, error)) (stop func(), err error) {
	const loopbackIndex = 1

	if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: loopbackIndex}}); err != nil {
		return nil, err
	}

	listener, err := net.Listen("tcp4", proxyAddress)
	if err != nil {
		return nil, err
	}

	silent := log.New(io.Discard, "", 0) // the program reports what fails
	p := &proxy{dial: dial}

	// Responses must reach the program unchanged, so the transport does not decompress them. Their headers take memory
	// outside the sandbox, so they are limited. Rewrite is empty, because a request to a proxy has its full URL.
	transport := &http.Transport{DialContext: p.connect, DisableCompression: true, MaxResponseHeaderBytes: 64 << 10}
	p.plain = &httputil.ReverseProxy{Rewrite: func(*httputil.ProxyRequest) {}, Transport: transport, ErrorLog: silent}
	server := &http.Server{Handler: p, ErrorLog: silent}

	go func() { _ = server.Serve(listener) }() // it ends with Close

	return func() {
		server.Close()
		transport.CloseIdleConnections()
	}, nil
}

func (p *proxy) connect(ctx context.Context, _, address string) (net.Conn, error) {
	conn, err := p.dial(ctx, address)
	if err != nil {
		return nil, err
	}

	return idleConn{conn}, nil
}

func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodConnect {
		p.plain.ServeHTTP(w, r)
		return
	}

	target, err := p.connect(r.Context(), "tcp", r.Host)
	if err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	defer target.Close()

	program, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer program.Close()

	go func() {
		_, _ = io.Copy(target, buffered.Reader) // an error ends the connection, like its end
		target.Close()
	}()

	if _, err := io.WriteString(program, "HTTP/1.1 200 OK\r\n\r\n"); err == nil {
		_, _ = io.Copy(program, target)
	}
}

// idleConn fails after idleTimeout without a read or a write.
type idleConn struct{ net.Conn }

func (c idleConn) Read(data []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(idleTimeout)) // it fails only if Read does
	return c.Conn.Read(data)
}

func (c idleConn) Write(data []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(idleTimeout))
	return c.Conn.Write(data)
}
