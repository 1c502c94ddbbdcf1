// Package tunnel carries requests from servers to nodes (logs, exec, image import) over a
// connection that the node has opened. Nodes need no open port.
//
// Invariants:
//   - There is one multiplexed connection per node and server. The server opens streams,
//     each of which is an HTTP/1.1 connection to the node's handler.
//   - A failed machine counts as silent after two seconds, so a connection is a health
//     signal of its node. A hanging agent is detected after ten seconds, a hanging server
//     after fifteen.
//   - One lost packet ends no connection.
//   - A new connection of a node replaces its previous one.
//   - A connection ends when the client certificate expires.
package tunnel

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// A server sends a heartbeat every heartbeatInterval and expects a response within heartbeatTimeout. A node does
// not send any: it closes the connection if it receives nothing for idleTimeout.
const (
	heartbeatInterval = 5 * time.Second
	heartbeatTimeout  = 5 * time.Second
	idleTimeout       = 15 * time.Second
)

// stableAfter is how long an attempt must have lasted to reset the backoff.
const stableAfter = 5 * time.Second

// muxConfig returns the settings of yamux. sendHeartbeats replaces its keepalive, which would take a stall of this
// process for a failure of the peer (decision 61).
func muxConfig(log hclog.Logger) *yamux.Config {
	c := yamux.DefaultConfig()
	c.EnableKeepAlive = false
	c.ConnectionWriteTimeout = heartbeatTimeout
	c.StreamOpenTimeout = 10 * time.Second
	c.StreamCloseTimeout = 30 * time.Second

	// yamux rejects a configuration that has both LogOutput and Logger.
	c.LogOutput = nil
	c.Logger = log.Named("yamux").StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})

	return c
}

// Dialer keeps one connection of a node to one server open.
type Dialer struct {
	Addr    string      // host:port of the server
	TLS     *tls.Config // the node's certificate and the CA
	Handler http.Handler
	// Rejected is called, if it is not nil, after a server has refused the connection, or after one side
	// has not accepted the certificate of the other.
	Rejected func()
	Log      hclog.Logger

	dial func(context.Context) (net.Conn, error) // replaces Dial in tests
}

// Run keeps the connection open until ctx is done. It retries forever.
func (d *Dialer) Run(ctx context.Context) error {
	log := d.Log
	if log == nil {
		log = hclog.NewNullLogger()
	}

	log = log.With("server", d.Addr)

	retry := wait.Backoff{Min: 100 * time.Millisecond, Max: 2 * time.Second, Jitter: 0.5}
	isOutageLogged := false

	for {
		began := time.Now()

		wasConnected, err := d.serve(ctx, log)
		if ctx.Err() != nil {
			return nil
		}

		if !wasConnected && d.Rejected != nil && isRejection(err) {
			d.Rejected()
		}

		// Log one line per outage, not one per attempt.
		if wasConnected || !isOutageLogged {
			log.Warn("tunnel to server failed, retrying", "error", err)
			isOutageLogged = true
		}

		if time.Since(began) > stableAfter {
			retry.Reset()
		}

		if retry.Sleep(ctx) != nil {
			return nil
		}
	}
}

// isRejection reports whether a connection has failed because of credentials, and not of the network.
func isRejection(err error) bool {
	_, isAnswer := errors.AsType[*StatusError](err)
	_, isUnknownAuthority := errors.AsType[x509.UnknownAuthorityError](err)
	_, isInvalid := errors.AsType[x509.CertificateInvalidError](err)

	op, ok := errors.AsType[*net.OpError](err)
	isAlert := ok && op.Op == "remote error"

	return isAnswer || isUnknownAuthority || isInvalid || isAlert
}

// serve connects and serves requests until the connection ends.
func (d *Dialer) serve(ctx context.Context, log hclog.Logger) (wasConnected bool, err error) {
	conn, err := d.connect(ctx)
	if err != nil {
		return false, err
	}

	detectPeerFailure(conn)

	mux, err := yamux.Server(&wholeFrameConn{Conn: idleConn{conn}}, muxConfig(log))
	if err != nil {
		conn.Close()
		return false, err
	}

	log.Info("tunnel to server connected")

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	srv := &http.Server{
		Handler:           d.Handler,
		ReadHeaderTimeout: handshakeTimeout,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ErrorLog:          log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}

	closeAll := func() {
		mux.Close()
		srv.Close()
	}
	defer context.AfterFunc(ctx, closeAll)()

	err = srv.Serve(streamListener{mux})

	cancel()
	closeAll()

	return true, fmt.Errorf("connection closed: %w", err)
}

// idleConn is a connection that fails if nothing is received for idleTimeout.
type idleConn struct{ net.Conn }

func (c idleConn) Read(b []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(idleTimeout)); err != nil {
		return 0, err
	}

	return c.Conn.Read(b)
}

// streamListener accepts the streams of a session. It hides timeout errors, after which
// http.Server would retry instead of stopping.
type streamListener struct{ *yamux.Session }

func (s streamListener) Accept() (net.Conn, error) {
	c, err := s.Session.Accept()
	if err != nil {
		return nil, errors.New(err.Error())
	}

	return c, nil
}

func (d *Dialer) connect(ctx context.Context) (net.Conn, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+d.Addr+"/v1/tunnel", nil)
	if err != nil {
		return nil, err
	}

	if d.dial != nil {
		conn, err := d.dial(ctx)
		if err != nil {
			return nil, err
		}

		return Upgrade(ctx, conn, r, Protocol)
	}

	return Dial(ctx, d.Addr, d.TLS, r, Protocol)
}
