//go:build linux

package network

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

// Every node has a network namespace that is connected like a pod's but has no process.
// Other nodes connect to its address to check whether their pods can reach pods on this
// node. The connection passes the same routes, firewalls and address checks of cloud
// networks. The kernel refuses it immediately, even on a busy node.

// ProbeUID is the name of that namespace among the sandboxes, which otherwise have the
// UID of a pod.
const ProbeUID = "probe"

// probePortTimeout is how long to wait for one port.
const probePortTimeout = time.Second

// ProbeAddress returns the address for the probes of other nodes.
func (n *Network) ProbeAddress() netip.Addr { return api.ProbeAddress(n.cfg.Subnet) }

// openProbe creates the namespace for probes. Assert connects it like a pod.
func (n *Network) openProbe() error {
	n.leases.Pods[ProbeUID] = lease{IP: n.ProbeAddress(), Hostname: ProbeUID}

	// With netns.None, pin creates a network namespace instead of using an existing one.
	if err := pin(n.dir(ProbeUID), SandboxSpec{Hostname: ProbeUID}, netns.None()); err != nil {
		return fmt.Errorf("network namespace for probes: %w", err)
	}

	return nil
}

// Probe returns which addresses pods of this node can reach. Each is the ProbeAddress of
// another node.
func (n *Network) Probe(ctx context.Context, addresses []netip.Addr) (map[netip.Addr]bool, error) {
	return n.probeWithin(ctx, addresses, probePortTimeout)
}

// ProbeBriefly is Probe with half the timeout, to confirm other evidence while clients wait.
func (n *Network) ProbeBriefly(ctx context.Context, addresses []netip.Addr) (map[netip.Addr]bool, error) {
	return n.probeWithin(ctx, addresses, probePortTimeout/2)
}

func (n *Network) probeWithin(
	ctx context.Context, addresses []netip.Addr, portTimeout time.Duration,
) (map[netip.Addr]bool, error) {
	ns, err := netns.GetFromPath(filepath.Join(n.dir(ProbeUID), "net"))
	if err != nil {
		return nil, fmt.Errorf("network namespace for probes: %w", err)
	}
	defer ns.Close()

	type result struct {
		address netip.Addr
		reached bool
		err     error
	}

	results := make(chan result, len(addresses))
	for _, address := range addresses {
		go func() {
			r := result{address: address}
			r.err = runInNamespace(ns, func() error {
				// One port that answers is enough, because a firewall may permit only some of them.
				r.reached = slices.ContainsFunc(api.ProbePorts, func(port int) bool {
					ctx, cancel := stall.WithTimeout(ctx, portTimeout)
					defer cancel()

					return isReachable(ctx, address, port)
				})

				return nil
			})
			results <- r
		}()
	}

	reached := make(map[netip.Addr]bool, len(addresses))
	for range addresses {
		r := <-results
		err = errors.Join(err, r.err)
		reached[r.address] = r.reached
	}

	return reached, errors.Join(err, ctx.Err())
}

// isReachable reports whether an address accepts or resets a connection. A firewall that rejects the connection
// causes the same error as a reset, but its ICMP message stays in the error queue of the socket.
func isReachable(ctx context.Context, address netip.Addr, port int) bool {
	socket := -1 // a copy, because the dialer closes its own after an error

	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_RECVERR, 1)
			socket, _ = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) // without it, every refusal counts as a reset
		})
	}}

	conn, err := dialer.DialContext(ctx, "tcp4", net.JoinHostPort(address.String(), strconv.Itoa(port)))
	defer unix.Close(socket)

	if err == nil {
		conn.Close()
		return true
	}

	_, _, queueErr := unix.Recvfrom(socket, make([]byte, 1), unix.MSG_ERRQUEUE|unix.MSG_DONTWAIT)
	isRefused := errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET)

	return isRefused && queueErr != nil
}
