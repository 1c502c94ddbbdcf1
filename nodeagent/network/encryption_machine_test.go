//go:build linux

package network

import (
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

// publishReports gives each node the current reports of all, as the servers do.
func (all members) publishReports(t testing.TB) {
	t.Helper()

	for i, m := range all {
		m.cfg.Nodes[i].Status.Network = m.Status() // all members share these objects
	}

	for _, m := range all {
		m.SetNodes(m.cfg.Nodes)
		must(t, m.Assert())
	}
}

// blockWireGuard makes a machine drop the packets of WireGuard in both directions.
func blockWireGuard(t *testing.T, m *networktest.Machine) (open func()) {
	m.Shell(t, `nft 'table ip closed {
		chain in { type filter hook input priority 0; udp dport %[1]d drop; }
		chain out { type filter hook output priority 0; udp dport %[1]d drop; }
	}'`, api.WireGuardPort)

	return func() { m.Shell(t, "nft delete table ip closed") }
}

func TestRouterSeesNoPlainTextByDefault(t *testing.T) {
	t.Parallel()

	machines := newRoutedMachines(t, 2)
	open := blockWireGuard(t, machines[1])

	// The first MTU probes, which have only padding, may leave before the route exists.
	hasPlainText := countPackets(t, machines[0].Hub,
		fmt.Sprintf("ip protocol != icmp th dport != { %d, %d }", api.WireGuardPort, pathProbePort))

	all := startMembersWith(t, api.NetworkSpec{}, machines)
	a := all[0]
	b := all[1]

	sendUDP(t, a.app, b.ip, 80, []byte("secret"))
	a.restart(t)
	all.publishReports(t)
	all.awaitPaths(t, "wireguard[m2]", "wireguard[m1]")

	open()
	all.checkTraffic(t)

	// An agent that has lost its copy of the nodes keeps the tunnel.
	c := connect(t, a.app, net.Dialer{}, a.ip, b.ip)
	a.cfg.Nodes = nil
	a.restart(t)
	exchange(t, c)

	if hasPlainText() {
		t.Error("the router has seen packets that are not encrypted")
	}

	hasArrived := countPackets(t, b.app, "udp dport 9")
	frame := newVXLANFrame(a.cfg.Subnet, b.cfg.Subnet, newUDPPacket(a.ip, b.ip, 9, nil))
	sendUDP(t, a.Machine, b.IP, api.VXLANPort, frame)
	exchange(t, c)

	if hasArrived() {
		t.Error("the node has accepted plain text")
	}

	link, err := a.nl.LinkByName(wireguard.LinkName)
	must(t, err)
	t.Log("link type:", link.Type()) // for make test-vm
}

// Nodes with encrypt = false report what those of older builds do.
func TestUpgradeEncryptsAfterHandshake(t *testing.T) {
	t.Parallel()

	for path, newMachines := range map[api.Path]func(testing.TB, int) []*networktest.Machine{
		api.PathVXLAN:  newRoutedMachines,
		api.PathDirect: networktest.New, // with addresses that are not private
	} {
		t.Run(string(path), func(t *testing.T) {
			t.Parallel()

			all := startMembers(t, newMachines(t, 2))
			a := all[0]
			b := all[1]
			open := blockWireGuard(t, b.Machine)

			for _, m := range all {
				m.app.Shell(t, "nft flush ruleset") // open connections learn the smaller MTU by ICMP
			}

			source := api.TunnelAddress(a.cfg.Subnet)
			if path == api.PathDirect {
				source = a.IP
				a.Shell(t, "echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter")
			}

			ofPod := connect(t, a.app, net.Dialer{}, a.ip, b.ip)
			ofEdge := connect(t, a.Machine, net.Dialer{}, source, b.ip)

			for i := range all {
				all[i:i+1].setSpec(t, api.NetworkSpec{})
				all.publishReports(t)
				all.checkTraffic(t)
			}

			a.restart(t)
			all.awaitPaths(t, string(path)+"[m2]", string(path)+"[m1]")

			if got := a.Status().Unencrypted; !slices.Equal(got, []string{"m2"}) {
				t.Errorf("got the unencrypted peers %v, want m2", got)
			}

			open()
			all.awaitPaths(t, "wireguard[m2]", "wireguard[m1]")
			all.publishReports(t)
			all.checkTraffic(t)
			exchange(t, ofPod)
			exchange(t, ofEdge)

			blockWireGuard(t, b.Machine)
			a.Shell(t, "ip link delete %s", wireguard.LinkName) // with its handshakes
			a.restart(t)

			if got := a.formatPaths(); got != "wireguard[m2]" {
				t.Errorf("got the paths %s after the port was closed again, want wireguard", got)
			}
		})
	}
}

// BenchmarkTunnel measures one TCP connection between pods in two networks: its throughput, and the round trip of a
// byte. Both nodes and their router share the CPUs of this machine.
func BenchmarkTunnel(b *testing.B) {
	for _, path := range []api.Path{api.PathVXLAN, api.PathWireGuard} {
		all := startMembersWith(b, api.NetworkSpec{Encrypt: new(path == api.PathWireGuard)}, newRoutedMachines(b, 2))
		c := connect(b, all[0].app, net.Dialer{}, all[0].ip, all[1].ip)
		c.SetDeadline(time.Time{})

		b.Run(string(path)+"/round-trip", func(b *testing.B) {
			data := make([]byte, 1)
			for b.Loop() {
				_, err := c.Write(data)
				must(b, err)

				_, err = c.Read(data)
				must(b, err)
			}
		})

		b.Run(string(path)+"/throughput", func(b *testing.B) { benchmarkThroughput(b, all[0], all[1]) })
	}
}

func benchmarkThroughput(b *testing.B, from, to *member) {
	var listener net.Listener
	var err error

	to.app.Do(func() { listener, err = net.Listen("tcp", ":0") })
	must(b, err)

	defer listener.Close()

	go func() {
		if c, err := listener.Accept(); err == nil {
			_, _ = io.Copy(io.Discard, c) // until the sender closes
			c.Close()
		}
	}()

	c, err := from.app.Dial("tcp", fmt.Sprint(to.ip, ":", listener.Addr().(*net.TCPAddr).Port), testkit.Timeout)
	must(b, err)

	defer c.Close()

	data := make([]byte, 1<<20)
	b.SetBytes(int64(len(data)))

	for b.Loop() {
		_, err := c.Write(data)
		must(b, err)
	}

	// The data in the buffers must not slow down the next benchmark.
	must(b, c.(*net.TCPConn).CloseWrite())

	_, err = io.Copy(io.Discard, c)
	must(b, err)
}
