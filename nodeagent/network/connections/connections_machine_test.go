//go:build linux

package connections

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	testkit.Main(m)
}

// testNode has a pod, and routes it to a peer. Port 80 of its virtual IPs leads to the peer.
type testNode struct{ node, pod, peer *networktest.Machine }

func (n testNode) RunInNode(f func() error) (err error) {
	n.node.Do(func() { err = f() })
	return err
}

func (n testNode) RunInPods(f func() error) (err error) {
	n.pod.Do(func() { err = f() })
	return err
}

func newTestNode(t *testing.T) testNode {
	testkit.Require(t, testkit.Root, testkit.Program("nft", "ip"))

	machines := networktest.New(t, 3)
	for i, m := range machines {
		m.Shell(t, "ip addr add fd00::%d/64 dev eth0 nodad", i+1)
	}

	n := testNode{node: machines[0], pod: machines[1], peer: machines[2]}
	n.pod.Shell(t, "ip route add default via 192.0.2.1; ip -6 route add default via fd00::1")
	n.node.Shell(t, `ip route add default dev eth0; ip -6 route add default dev eth0
cd /proc/sys/net
echo 1 | tee ipv4/ip_forward ipv6/conf/all/forwarding
nft 'table inet test {
	chain services { ip daddr 10.96.0.1 dnat ip to 192.0.2.3; ip6 daddr fd96::1 dnat ip6 to fd00::3; }
	chain pre { type nat hook prerouting priority -100; jump services; }
	chain out { type nat hook output priority -100; jump services; }
	chain post { type nat hook postrouting priority 100; ct status dnat masquerade; }
}'`)
	n.peer.Serve(t, "peer", 80)

	return n
}

// connect opens a connection without keepalive.
func connect(t *testing.T, from *networktest.Machine, to string) net.Conn {
	t.Helper()

	c, err := from.Dial("tcp", to, testkit.Timeout)
	must(t, err)
	t.Cleanup(func() { c.Close() })
	must(t, c.(*net.TCPConn).SetKeepAlive(false))

	_, _, err = networktest.Answer(c, testkit.Timeout)
	must(t, err)

	return c
}

func connectToPeer(t *testing.T, from *networktest.Machine) (all []net.Conn) {
	for _, to := range []string{"192.0.2.3:80", "10.96.0.1:80", "[fd00::3]:80", "[fd96::1]:80"} {
		all = append(all, connect(t, from, to))
	}

	return all
}

// acceptPeer returns the pod's side of a connection from the peer. Its socket has IPv4-mapped addresses.
func (n testNode) acceptPeer(t *testing.T) net.Conn {
	var listener net.Listener

	must(t, n.RunInPods(func() (err error) {
		listener, err = (&net.ListenConfig{KeepAlive: -1}).Listen(t.Context(), "tcp", ":81")
		return err
	}))
	t.Cleanup(func() { listener.Close() })

	client, err := n.peer.Dial("tcp", "192.0.2.2:81", testkit.Timeout)
	must(t, err)
	t.Cleanup(func() { client.Close() })

	c, err := listener.Accept()
	must(t, err)
	t.Cleanup(func() { c.Close() })

	return c
}

func (n testNode) cutOffPeer(t *testing.T) {
	n.peer.Shell(t, `nft 'table inet cut {
	chain out { type filter hook output priority 0; meta l4proto tcp drop; }
}'`)
}

var isPeer = selectNetworks([]netip.Prefix{netip.MustParsePrefix("192.0.2.3/32"), netip.MustParsePrefix("fd00::3/128")})

func must(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

func requireEnded(t *testing.T, all []net.Conn) {
	t.Helper()

	for _, c := range all {
		must(t, c.SetDeadline(time.Now().Add(testkit.Timeout)))

		if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("%s to %s: got %v, want an ended connection", c.LocalAddr(), c.RemoteAddr(), err)
		}
	}
}

func requireIntact(t *testing.T, all ...net.Conn) {
	t.Helper()

	for _, c := range all {
		must(t, c.SetDeadline(time.Now().Add(testkit.Timeout)))

		_, writeErr := fmt.Fprint(c, "x")
		_, readErr := io.ReadFull(c, make([]byte, 1))
		must(t, errors.Join(writeErr, readErr))
	}
}

func TestEndAbortsOnlyTheConnectionsOfThePeer(t *testing.T) {
	for name, destroy := range map[string]func(socket) error{
		"kernel destroys sockets": func(s socket) error {
			if err := destroySocket(s); errors.Is(err, unix.EOPNOTSUPP) {
				return err
			}

			return nil // so the fallback hides no other error
		},
		"kernel cannot destroy sockets": func(socket) error { return unix.EOPNOTSUPP },
	} {
		t.Run(name, func(t *testing.T) {
			n := newTestNode(t)
			n.node.Serve(t, "node", 82)
			other := connect(t, n.pod, "192.0.2.1:82")

			all := append(connectToPeer(t, n.pod), n.acceptPeer(t))
			all = append(all, connectToPeer(t, n.node)...)
			n.cutOffPeer(t)

			table := &Table{namespaces: n, destroy: destroy}
			if got, err := table.End(isPeer); err != nil || got != len(all) {
				t.Fatalf("ended %d connections (%v), want %d", got, err, len(all))
			}

			requireEnded(t, all)
			requireIntact(t, other)

			if flows, err := table.listTranslated(isPeer.ofServices()); err != nil || len(flows) > 0 {
				t.Errorf("got the flows %v (%v), want none", flows, err)
			}
		})
	}
}

func TestVerifyEndsOnlyConnectionsThatThePeerHasLost(t *testing.T) {
	n := newTestNode(t)
	lost := append(connectToPeer(t, n.pod), n.acceptPeer(t))

	n.cutOffPeer(t)

	_, err := NewTable(testNode{node: n.peer, pod: n.peer}).End(func(netip.AddrPort) bool { return true })
	must(t, err)
	n.peer.Shell(t, "nft delete table inet cut")

	intact := connectToPeer(t, n.pod)
	must(t, NewTable(n).Verify(isPeer))

	requireEnded(t, lost)
	requireIntact(t, intact...)
}
