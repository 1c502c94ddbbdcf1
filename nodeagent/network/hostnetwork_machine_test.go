//go:build linux

package network

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

var hostService = netip.MustParseAddr("10.96.0.9")

// serveHostPod starts a pod with host_network that listens only on the address of its node, and answers like
// Machine.Serve. The node from gets the rules of the service proxy for it, at hostService.
func serveHostPod(t *testing.T, on, from *member) {
	var listener net.Listener
	var err error

	on.Do(func() { listener, err = net.Listen("tcp", on.IP.String()+":80") })
	must(t, err)
	t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}

			go func() {
				context.AfterFunc(t.Context(), func() { c.Close() })

				fmt.Fprintln(c, "host", c.RemoteAddr().(*net.TCPAddr).IP)
				_, _ = io.Copy(c, c) // until the test ends
			}()
		}
	}()

	from.Shell(t, `nft 'table ip service {
		chain pre { type nat hook prerouting priority -100; ip daddr %[1]s dnat to %[2]s; }
		chain out { type nat hook output priority -100; ip daddr %[1]s dnat to %[2]s; }
		chain post { type nat hook postrouting priority 100; ip saddr %[3]s ip daddr != %[4]s masquerade; }
	}'`, hostService, on.IP, from.cfg.Subnet, from.cfg.Pods)
}

// connectAsEdge is connect for the user of the edge.
func connectAsEdge(t *testing.T, from *member, client, to netip.Addr) (c net.Conn) {
	t.Helper()

	var err error

	from.Do(func() {
		if err = unix.Setfsuid(api.EdgeUID); err == nil { // only for this thread, which then ends
			c, err = net.DialTimeout("tcp", to.String()+":80", testkit.Timeout)
		}
	})
	must(t, err)
	t.Cleanup(func() { c.Close() })

	if _, got, err := networktest.Answer(c, testkit.Timeout); err != nil || got != client.String() {
		t.Fatalf("%s sees the edge as %s, want %s: %v", to, got, client, err)
	}

	exchange(t, c)

	return c
}

func TestRequestsToHostNetworkAreEncrypted(t *testing.T) {
	t.Parallel()

	all := startMembersWith(t, api.NetworkSpec{}, newRoutedMachines(t, 2))
	a := all[0]
	b := all[1]
	tunnel := api.TunnelAddress(a.cfg.Subnet)

	serveHostPod(t, b, a)
	all.awaitPaths(t, "wireguard[m2]", "wireguard[m1]")
	a.Shell(t, "echo 1 >/proc/sys/net/ipv4/conf/all/src_valid_mark") // as wg-quick and Tailscale do

	// An older build has none of the rules, and answers all the same.
	b.stop()
	b.Shell(t, "nft flush ruleset; ip rule delete priority %d", tunnelTable)

	hasPlainText := countPackets(t, a.Hub, fmt.Sprintf(
		"meta l4proto { tcp, udp } th dport != { %d, %d, %d }", api.WireGuardPort, api.VXLANPort, pathProbePort))
	open := []net.Conn{
		connectAsEdge(t, a, tunnel, b.IP),
		connect(t, a.app, net.Dialer{}, tunnel, hostService),
		connect(t, a.Machine, net.Dialer{}, tunnel, hostService),
	}

	a.Shell(t, "(echo flush ruleset; nft list ruleset) | nft --check -f -")
	a.stop()
	a.Shell(t, "ip rule delete priority %d", tunnelTable)
	sendUDP(t, a.app, hostService, 80, []byte("secret"))
	a.restart(t)
	b.restart(t)

	for _, c := range open {
		exchange(t, c)
	}

	if hasPlainText() {
		t.Error("the router has seen a request or its answer")
	}

	// Other connections between the machines, such as those of SSH, must not depend on the tunnel.
	blockWireGuard(t, b.Machine)
	connect(t, a.Machine, net.Dialer{}, a.IP, b.IP)
}

func TestConnectionsToHostNetworkOutlastTheStartOfEncryption(t *testing.T) {
	t.Parallel()

	all := startMembers(t, newRoutedMachines(t, 2))
	a := all[0]
	b := all[1]

	serveHostPod(t, b, a)
	ofEdge := connectAsEdge(t, a, a.IP, b.IP)
	ofPod := connect(t, a.app, net.Dialer{}, a.IP, hostService)

	all.setSpec(t, api.NetworkSpec{Encrypt: new(true)})
	exchange(t, ofEdge)
	exchange(t, ofPod)
	connectAsEdge(t, a, api.TunnelAddress(a.cfg.Subnet), b.IP)

	all.setSpec(t, api.NetworkSpec{Encrypt: new(false)})
	connectAsEdge(t, a, a.IP, b.IP)
}

func TestNodeOpensNoConnectionFromItsAddressInTheTunnel(t *testing.T) {
	t.Parallel()

	all := startMembersWith(t, api.NetworkSpec{}, newRoutedMachines(t, 2))
	all.checkTraffic(t)

	all[0].stop()
	all[0].Shell(t, "nft flush ruleset; ip route replace %s dev clusterd-wg src %s", all[1].ip, all[0].IP)
	all[1].requireDropped(t, all[0].Machine, all[1].ip)
}
