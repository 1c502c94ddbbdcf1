package gossip

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// transport is memberlist's transport with authenticated streams. memberlist itself buffers 20 MiB of each stream
// before it tries a key. Here the server sends a random challenge, and the client must answer with its HMAC first.
type transport struct {
	*memberlist.NetTransport

	ring     *memberlist.Keyring
	timeout  time.Duration // for a client to answer the challenge
	refusals *limit.Refusals
	listener *limit.Listener
	streams  chan net.Conn // that are authenticated
	closed   chan struct{}
	running  sync.WaitGroup
}

const challengeBytes = 16

// openTransport listens on the address of conf. Callers must call Shutdown once.
func openTransport(conf *memberlist.Config, refusals *limit.Refusals) (*transport, error) {
	bind := &memberlist.NetTransportConfig{
		BindAddrs: []string{conf.BindAddr},
		BindPort:  conf.BindPort,
		Logger:    conf.Logger,
	}

	// The free TCP port that the kernel selects may be in use for UDP.
	sockets, err := memberlist.NewNetTransport(bind)
	for try := 0; err != nil && conf.BindPort == 0 && try < 10; try++ {
		sockets, err = memberlist.NewNetTransport(bind)
	}

	if err != nil {
		return nil, err
	}

	t := &transport{
		NetTransport: sockets,
		ring:         conf.Keyring,
		timeout:      conf.TCPTimeout,
		refusals:     refusals,
		streams:      make(chan net.Conn),
		closed:       make(chan struct{}),
	}
	t.listener = limit.Listen(streamListener{sockets, t.closed}, refusals)

	t.running.Go(func() {
		_ = limit.AcceptAll(t.listener, func(conn net.Conn) { // until Shutdown
			t.running.Go(func() { t.serve(conn.(*limit.Conn)) })
		})
	})

	return t, nil
}

// serve passes a stream to memberlist if its client has a key.
func (t *transport) serve(conn *limit.Conn) {
	if !t.challengeClient(conn) {
		conn.Close()
		return
	}

	conn.Trust(limit.User{}) // lifts the limits for unauthenticated clients

	select {
	case t.streams <- conn:
	case <-t.closed:
		conn.Close()
	}
}

// challengeClient reports whether the client has one of the keys.
func (t *transport) challengeClient(conn net.Conn) bool {
	challenge := make([]byte, challengeBytes)
	rand.Read(challenge)

	// If these fail, so does the read.
	_ = conn.SetDeadline(time.Now().Add(t.timeout))
	_, _ = conn.Write(challenge)

	answer := make([]byte, sha256.Size)
	if _, err := io.ReadFull(conn, answer); err != nil {
		return false
	}

	isSigner := func(key []byte) bool { return hmac.Equal(answer, signChallenge(key, challenge)) }
	if !slices.ContainsFunc(t.ring.GetKeys(), isSigner) {
		t.refusals.Report(limit.WrongKey, "client", limit.AddressOf(conn.RemoteAddr()))
		return false
	}

	return true
}

func signChallenge(key, challenge []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte("clusterd gossip stream"))
	mac.Write(challenge)

	return mac.Sum(nil)
}

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *transport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return t.DialTimeout(to.Addr, timeout)
}

// DialTimeout implements memberlist.Transport.
func (t *transport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	deadline := time.Now().Add(timeout)

	conn, err := t.NetTransport.DialTimeout(address, timeout)
	if err != nil {
		return nil, err
	}

	_ = conn.SetDeadline(deadline) // memberlist replaces it

	challenge := make([]byte, challengeBytes)
	if _, err = io.ReadFull(conn, challenge); err == nil {
		_, err = conn.Write(signChallenge(t.ring.GetPrimaryKey(), challenge))
	}

	if err != nil {
		conn.Close()
		return nil, err
	}

	return conn, nil
}

// Shutdown implements memberlist.Transport.
func (t *transport) Shutdown() error {
	defer t.running.Wait()

	return t.listener.Close()
}

// streamListener presents the TCP port of memberlist's transport as a net.Listener.
type streamListener struct {
	sockets *memberlist.NetTransport
	closed  chan struct{}
}

func (l streamListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.sockets.StreamCh():
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close ends Accept last, because sockets.Shutdown blocks until Accept has taken a stream that has just arrived.
func (l streamListener) Close() error {
	defer close(l.closed)

	return l.sockets.Shutdown()
}

func (l streamListener) Addr() net.Addr { return &net.TCPAddr{Port: l.sockets.GetAutoBindPort()} }
