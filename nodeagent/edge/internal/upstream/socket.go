//go:build linux

package upstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// checkInterval is the time between two calls of checkPeer.
const checkInterval = 500 * time.Millisecond

// keepAlive makes the kernel send packets while a pod computes its response, so that checkPeer notices silence.
// The kernel itself gives up only on a pod that has vanished from a live node.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 30}

// socket is a connection that fails within about 3 seconds if the pod's node dies.
//
// TCP_USER_TIMEOUT cannot replace checkPeer: it also ends the connection to a healthy pod
// that pauses while it reads an upload, or whose listen queue is full.
type socket struct {
	*net.TCPConn
	gated     net.Conn  // the same connection, but its reads pause while the edge is short of memory
	reader    io.Reader // gated, or TCPConn for an HTTP/1 body, which would otherwise pile up in the kernel
	raw       syscall.RawConn
	pod       *Pod
	node      *node       // the pod's machine; nil counts as always alive
	isRelaxed atomic.Bool // set by relax; it ends the calls of checkPeer
	isGivenUp atomic.Bool // by checkPeer
}

func (p *Pod) dial(ctx context.Context) (*socket, error) {
	limited, cancel := stall.WithTimeout(ctx, p.selectConnectTimeout())
	defer cancel()

	dialer := net.Dialer{KeepAliveConfig: keepAlive}

	c, err := dialer.DialContext(limited, "tcp", p.Address.String())
	if err != nil {
		if limited.Err() != nil && ctx.Err() == nil { // the connect timeout has passed, and the caller still waits
			err = p.recordUnanswered()
		}

		return nil, fmt.Errorf("%w: %w", ErrConnect, err)
	}

	p.busy.Store(nil)

	s := &socket{TCPConn: c.(*net.TCPConn), gated: p.pool.Gate.Wrap(c), pod: p, node: p.findNode()}
	s.reader = s.gated
	s.raw, _ = s.SyscallConn() // fails only for a nil connection
	limit.BoundSendQueue(s)

	if s.node != nil {
		s.node.recordPacket(time.Now())
		time.AfterFunc(checkInterval, s.checkPeer)
	}

	return s, nil
}

// checkPeer closes the socket if its packets get no answer, and its node is dead. It repeats until the
// socket is closed or relaxed.
func (s *socket) checkPeer() {
	var info *unix.TCPInfo
	err := s.raw.Control(func(fd uintptr) {
		info, _ = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	})
	if err != nil || info == nil || s.isRelaxed.Load() {
		return
	}

	silence := time.Duration(info.Last_ack_recv) * time.Millisecond
	s.node.recordPacket(time.Now().Add(-silence))

	// Unanswered packets may only mean that the pod is busy. So a separate probe decides whether its node is dead.
	isUnanswered := info.Retransmits > 0 || info.Probes > 0
	if isUnanswered && s.node.isDead() {
		s.giveUp()
		return
	}

	if isUnanswered {
		s.node.startProbe()
	}

	time.AfterFunc(checkInterval, s.checkPeer)
}

func (s *socket) giveUp() {
	s.pod.eject()
	s.isGivenUp.Store(true)
	_ = s.SetLinger(0) // the request must not arrive after it has failed
	s.Close()
}

// Read names the reason if checkPeer has closed the socket.
func (s *socket) Read(p []byte) (int, error) {
	n, err := s.reader.Read(p)
	if err != nil && s.isGivenUp.Load() {
		err = errNodeDead
	}

	return n, err
}

func (s *socket) Close() error { return s.gated.Close() }

// relax lets a long-lived stream survive short network outages.
func (s *socket) relax() {
	s.isRelaxed.Store(true)
	_ = s.SetKeepAliveConfig(net.KeepAliveConfig{
		Enable:   true,
		Idle:     15 * time.Second,
		Interval: 5 * time.Second,
		Count:    3,
	})
}

// isQuiet reports whether the peer has neither closed the connection nor sent data. On an idle
// connection, such data would become the response to another client's request.
func (s *socket) isQuiet() bool {
	var err error
	_ = s.raw.Control(func(fd uintptr) {
		var b [1]byte
		_, _, err = unix.Recvfrom(int(fd), b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	})

	return errors.Is(err, unix.EAGAIN)
}
