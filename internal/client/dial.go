package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/sshdial"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// dialer opens connections to servers.
type dialer struct {
	dial     func(ctx context.Context, network, address string) (net.Conn, error)
	ssh      *sshdial.Dialer
	tls      *tls.Config         // may be nil
	inFlight *singleflight.Group // by address
}

// handshakeTimeout is how long a server may take for the TLS handshake.
const handshakeTimeout = 5 * time.Second

// baseKey is the key of the server's URL in the context of a request. The URL of the request itself
// has the IP address, so that each address of a name has its own connection.
type baseKey struct{}

// waitingKey is the key of an *atomic.Bool in the context of a request, which is true while it has no connection.
type waitingKey struct{}

// shareDelay is the time for http.Transport to give a new HTTP/2 connection to all requests that wait.
const shareDelay = 500 * time.Millisecond

var errNotNeeded = errors.New("the request has another connection")

// dialTransport opens a connection for http.Transport. The transport dials for each waiting request, but keeps only one
// HTTP/2 connection, and the spare handshakes would double the work of a restarted server. So only the first request
// for an address dials. The others wait, and dial only if they cannot share its connection.
func (d dialer) dialTransport(ctx context.Context, _, address string) (net.Conn, error) {
	base, ok := ctx.Value(baseKey{}).(string)
	if !ok {
		base = "https://" + address
	}

	dial := func() (net.Conn, error) {
		return d.dialTarget(ctx, target{base: base, address: address}, "h2", "http/1.1")
	}

	// Without this flag, nothing would show whether the request got the shared connection, so it dials its own.
	isWaiting, ok := ctx.Value(waitingKey{}).(*atomic.Bool)
	if !ok {
		return dial()
	}

	var own net.Conn // stays nil if another request dials

	first, err, _ := d.inFlight.Do(address, func() (_ any, err error) {
		own, err = dial()
		return own, err
	})

	switch {
	case errors.Is(err, context.Canceled): // that may be the context of another request
		return dial()
	case own != nil || err != nil:
		return own, err
	case first.(*tls.Conn).ConnectionState().NegotiatedProtocol != "h2": // HTTP/1.1 cannot be shared
		return dial()
	case wait.Sleep(ctx, shareDelay) == nil && isWaiting.Load(): // the other connection is full, or has failed
		return dial()
	}

	return nil, errNotNeeded
}

// dialTarget opens a TLS connection. The certificate must be valid for the host of the server's URL, as that
// of a proxy is. With the cluster's CA, any certificate of a server is enough, so users can choose names.
func (d dialer) dialTarget(ctx context.Context, at target, protocols ...string) (net.Conn, error) {
	conf := &tls.Config{MinVersion: tls.VersionTLS13}
	if d.tls != nil {
		conf = d.tls.Clone()
	}

	conf.NextProtos = protocols

	if sshdial.IsAddress(at.base) {
		// The host is that of SSH, which no certificate need have. SSH is only the transport (decision 117).
		conf.ServerName = pki.ServerName
		return d.dialTLS(ctx, at, conf)
	}

	if conf.ServerName == "" {
		conf.ServerName, _, _ = net.SplitHostPort(getHostPort(at.base))
	}

	conn, err := d.dialTLS(ctx, at, conf)

	// Try again with the name that all servers have, if the certificate has it. That needs a configured CA: with the
	// system's authorities, the name would not identify this cluster.
	refused, ok := errors.AsType[*tls.CertificateVerificationError](err)
	if !ok || conf.RootCAs == nil || refused.UnverifiedCertificates[0].VerifyHostname(pki.ServerName) != nil {
		return conn, err
	}

	conf = conf.Clone()
	conf.ServerName = pki.ServerName

	return d.dialTLS(ctx, at, conf)
}

// dialRaw returns a connection without TLS, and the time that its handshake may take.
func (d dialer) dialRaw(ctx context.Context, at target) (net.Conn, time.Duration, error) {
	if address, err := sshdial.Parse(at.base); err == nil {
		conn, err := d.ssh.Dial(address)
		return conn, sshdial.LoginTimeout, err
	}

	conn, err := d.dial(ctx, "tcp", cmp.Or(at.address, getHostPort(at.base)))

	return conn, handshakeTimeout, err
}

// dialTLS returns a connection after its handshake.
func (d dialer) dialTLS(ctx context.Context, at target, conf *tls.Config) (net.Conn, error) {
	raw, timeout, err := d.dialRaw(ctx, at)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeoutCause(ctx, timeout, errHandshakeTimeout)
	defer cancel()

	conn := tls.Client(raw, conf)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close() // err is the cause

		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}

		return nil, err
	}

	return conn, nil
}

var errHandshakeTimeout = errors.New("TLS handshake timeout")

// DialServer opens a connection to the server in use, for a request that upgrades from HTTP/1.1.
// It does not fail over: send another request first. The caller must close the connection.
func (c *Client) DialServer(ctx context.Context) (net.Conn, error) {
	at, err := c.servers.pick(ctx)
	if err != nil {
		return nil, connectError(at.base, err)
	}

	conn, err := c.dialer.dialTarget(ctx, at, "http/1.1")
	if err != nil {
		return nil, connectError(at.base, err)
	}

	return conn, nil
}

// FetchCA is pki.FetchCA for the server in use.
func (c *Client) FetchCA(ctx context.Context, pin string) ([]byte, error) {
	return pki.FetchCA(ctx, pin, func() (net.Conn, error) {
		conn, _, err := c.dialer.dialRaw(ctx, c.servers.getCurrent())
		return conn, err
	})
}
