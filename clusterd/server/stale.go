package server

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
)

// runWithoutMajority serves the stale reads of users from the data on this server's disk, until ctx ends. It runs while
// a server that starts waits for a majority.
func (s *Server) runWithoutMajority(ctx context.Context, conf apiserver.Config, local apiserver.LocalData) {
	s.log.Warn("waiting for a majority of the servers; serving only the last known state")

	handler, err := apiserver.NewLastKnownHandler(conf, local)
	if err != nil {
		s.log.Warn("last known state not served", "error", err) // Open then fails for the same reason
		return
	}

	// The wait has no time limit. The other servers would refuse a certificate that has expired meanwhile, or that was
	// issued before the clock was set.
	var renewal sync.WaitGroup
	defer renewal.Wait()

	// It fails only if a newer key has superseded ours, which happens only to nodes (decision 59).
	renewal.Go(func() { _ = s.renewCertificate(ctx) })

	if err := s.serveOnBorrowedListener(ctx, handler); err != nil {
		s.log.Warn("requests not answered during the start", "error", err)
	}
}

// serveOnBorrowedListener serves a handler at the address of the API until ctx ends.
func (s *Server) serveOnBorrowedListener(ctx context.Context, handler http.Handler) error {
	listener, ok := s.listener.(*net.TCPListener)
	if !ok {
		return errors.ErrUnsupported
	}

	server := s.newHTTPServer(ctx, handler)

	// The deadline ends Serve, and leaves the socket open for the real API.
	interrupted := make(chan error, 1)
	context.AfterFunc(ctx, func() { interrupted <- listener.SetDeadline(time.Now()) })

	serveErr := s.serveTLS(server, borrowedListener{listener})
	if errors.Is(serveErr, http.ErrServerClosed) {
		serveErr = nil
	}

	return errors.Join(serveErr, <-interrupted, server.Close(), listener.SetDeadline(time.Time{}))
}

// borrowedListener is a listener that ends at its deadline, and that Close leaves open.
type borrowedListener struct{ net.Listener }

func (l borrowedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, http.ErrServerClosed
	}

	return conn, err
}

func (borrowedListener) Close() error { return nil }

// reachTimeout is how long another server may take for a TLS handshake before it counts as missing.
const reachTimeout = 2 * time.Second

// isReachable reports whether a server of this cluster answers at host:port. Gossip is no help: a server
// that has started without a majority is not part of it.
func (s *Server) isReachable(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()

	dialer := tls.Dialer{Config: s.creds.identity.ClientTLS()}

	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return false
	}

	_ = conn.Close() // the handshake is the answer

	return true
}
