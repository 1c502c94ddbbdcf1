package tunnel

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

// Protocols for upgrades of HTTP/1.1 connections.
const (
	Protocol     = "clusterd-tunnel" // yamux; the server opens streams with HTTP
	ExecProtocol = "clusterd-exec"   // Frames
)

const (
	// dialTimeout is how long a peer may take to accept a connection.
	dialTimeout = 3 * time.Second
	// handshakeTimeout is how long a peer may take to respond to an upgrade.
	handshakeTimeout = 10 * time.Second
	// maxErrorBody limits the Body of a StatusError.
	maxErrorBody = 64 << 10
)

// StatusError is a response with another status than 101 (Switching Protocols).
type StatusError struct {
	Status int
	Body   []byte
}

func (e *StatusError) Error() string {
	var problem struct{ Detail string }
	if json.Unmarshal(e.Body, &problem) == nil && problem.Detail != "" {
		return problem.Detail
	}

	if s := strings.TrimSpace(string(e.Body)); s != "" {
		return fmt.Sprintf("%d: %s", e.Status, s)
	}

	return fmt.Sprintf("%d %s", e.Status, http.StatusText(e.Status))
}

// Dial connects to addr (host:port) and upgrades the connection with r, whose URL needs no
// host. The caller must close the connection.
func Dial(ctx context.Context, addr string, conf *tls.Config, r *http.Request, protocol string) (net.Conn, error) {
	conf = conf.Clone()
	conf.NextProtos = []string{"http/1.1"} // HTTP/2 does not support upgrades
	if conf.ServerName == "" {
		conf.ServerName, _, _ = net.SplitHostPort(addr)
	}

	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()

	dialer := net.Dialer{Timeout: dialTimeout, KeepAlive: 5 * time.Second}

	raw, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}

	conn := tls.Client(raw, conf)
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, err
	}

	if r.Host == "" {
		r.Host = addr
	}

	return Upgrade(ctx, conn, r, protocol)
}

// Upgrade sends r over conn and switches to protocol. On an error it closes conn. The error
// is a *StatusError if the peer rejected the request.
func Upgrade(ctx context.Context, conn net.Conn, r *http.Request, protocol string) (net.Conn, error) {
	// A deadline in the past ends blocked reads and writes. Once it is set, the connection is useless, even if the
	// upgrade has succeeded.
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	up, err := upgrade(conn, r, protocol)
	if !stop() && err == nil {
		err = context.Cause(ctx)
	}

	if err != nil {
		conn.Close()
		return nil, err
	}

	return up, nil
}

// upgrade is Upgrade without a context. It leaves conn open after an error.
func upgrade(conn net.Conn, r *http.Request, protocol string) (net.Conn, error) {
	if r.Header == nil {
		r.Header = http.Header{}
	}

	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", protocol)

	if err := r.Write(conn); err != nil {
		return nil, err
	}

	br := bufio.NewReader(conn)

	resp, err := http.ReadResponse(br, r)
	if err != nil {
		return nil, err
	}

	if resp.StatusCode != http.StatusSwitchingProtocols {
		defer resp.Body.Close()

		b, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBody))

		return nil, &StatusError{Status: resp.StatusCode, Body: b}
	}

	if got := resp.Header.Get("Upgrade"); !strings.EqualFold(got, protocol) {
		return nil, fmt.Errorf("the peer switched to %q, not to %s", got, protocol)
	}

	return unreadBuffered(conn, br), nil
}

// Accept takes over the connection of r, responds that it switches to protocol, and returns
// the connection. After an error the caller must still write a response to w, unless
// writing failed.
func Accept(w http.ResponseWriter, r *http.Request, protocol string) (net.Conn, error) {
	if !strings.EqualFold(r.Header.Get("Upgrade"), protocol) {
		return nil, fmt.Errorf("this path requires a connection upgrade to %s", protocol)
	}

	rc := http.NewResponseController(w)

	conn, rw, err := rc.Hijack()
	if err != nil {
		return nil, errors.New("this path requires HTTP/1.1")
	}

	// The timeouts of the HTTP server are meant for one request, and must not end a long-lived connection.
	conn.SetDeadline(time.Time{})

	_, err = fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n",
		protocol)
	if err != nil {
		conn.Close()
		return nil, err
	}

	return unreadBuffered(conn, rw.Reader), nil
}

// unreadBuffered returns a connection that first reads what is buffered in br.
// The peer's first bytes of the new protocol may have arrived together with the HTTP header.
func unreadBuffered(conn net.Conn, br *bufio.Reader) net.Conn {
	if br.Buffered() == 0 {
		return conn
	}

	buffered := io.LimitReader(br, int64(br.Buffered()))

	return &bufferedConn{Conn: conn, r: io.MultiReader(buffered, conn)}
}

type bufferedConn struct {
	net.Conn
	r io.Reader
}

func (c *bufferedConn) Read(b []byte) (int, error) { return c.r.Read(b) }
