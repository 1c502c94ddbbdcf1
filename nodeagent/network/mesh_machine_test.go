//go:build linux

package network

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

// member is a running node with a strict reverse path filter and one pod.
type member struct {
	*node
	app  *networktest.Machine
	ip   netip.Addr // of app
	stop func()     // ends the agent
}

type members []*member

// startMembers makes machines nodes with encrypt = false. public has the public addresses of the first ones.
func startMembers(t testing.TB, machines []*networktest.Machine, public ...string) members {
	return startMembersWith(t, api.NetworkSpec{Encrypt: new(false)}, machines, public...)
}

func startMembersWith(
	t testing.TB, spec api.NetworkSpec, machines []*networktest.Machine, public ...string,
) (all members) {
	var objects []*api.Node
	for i, machine := range machines {
		machine.Shell(t, "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter")

		m := &member{node: newNode(t, machine, i)}
		m.cfg.Spec = &spec

		o := newObject(machine.Name, m.cfg.Subnet.String(), machine.IP.String())
		if i < len(public) {
			m.cfg.PublicAddress = netip.MustParseAddr(public[i])
			o.Status.PublicAddress = public[i]
		}

		t.Cleanup(func() {
			machine.Do(func() { must(t, Clean()) })

			left := machine.Shell(t, "ip link; nft list tables; ip route show table all; ip rule")
			if strings.Contains(left, "clusterd") || strings.Contains(left, "proto 205") ||
				strings.Contains(left, "fwmark") {
				t.Errorf("Clean has left something:\n%s", left)
			}
		})
		m.start(t)
		o.Status.Network = m.Status()
		app, sandbox := m.pod(t, "app")
		m.app = app
		m.ip = sandbox.IP
		app.Shell(
			t,
			`nft 'table inet t { chain c { type filter hook input priority 0; meta l4proto { icmp, ipv6-icmp } drop; }; }'`,
		)
		app.Serve(t, "app", 80)
		all = append(all, m)
		objects = append(objects, o)
	}

	for _, m := range all {
		m.cfg.Nodes = objects
		m.SetNodes(objects)
		must(t, m.Assert())
	}

	return all
}

func (m *member) start(t testing.TB) {
	m.open(t)
	m.stop = m.run(t)
}

func (m *member) restart(t testing.TB) {
	m.stop()
	m.Close()
	m.start(t)
}

func (all members) setSpec(t testing.TB, spec api.NetworkSpec) {
	t.Helper()

	for _, m := range all {
		m.cfg.Spec = &spec
		m.SetSpec(&spec)
		must(t, m.Assert())
	}
}

func (m *member) formatPaths() string {
	var parts []string
	for _, p := range m.Status().Paths {
		parts = append(parts, fmt.Sprint(p.Path, map[bool]string{true: " public"}[p.Public], p.Nodes))
	}

	return strings.Join(parts, " ")
}

func (all members) awaitPaths(t testing.TB, want ...string) {
	t.Helper()

	for i, m := range all {
		await(t, want[i], m.formatPaths)
	}
}

func await(t testing.TB, want string, get func() string) {
	t.Helper()

	testkit.EventuallyNoError(t, "the text appears", func() error {
		if got := get(); !strings.Contains(got, want) {
			return fmt.Errorf("got %q, want %q in it", got, want)
		}

		return nil
	})
}

// connect opens a connection to an app, which must see the given client address.
func connect(t testing.TB, from *networktest.Machine, d net.Dialer, client, to netip.Addr) (c net.Conn) {
	t.Helper()
	var err error
	d.Timeout = testkit.Timeout
	from.Do(func() { c, err = d.Dial("tcp", netip.AddrPortFrom(to, 80).String()) })
	must(t, err)
	t.Cleanup(func() { c.Close() })

	if _, got, err := networktest.Answer(c, testkit.Timeout); err != nil || got != client.String() {
		t.Fatalf("%s sees the client %s, want %s: %v", to, got, client, err)
	}

	exchange(t, c)

	return c
}

// exchange sends packets of the full size in both directions. Apps ignore ICMP.
func exchange(t testing.TB, c net.Conn) {
	t.Helper()
	c.SetDeadline(time.Now().Add(testkit.Timeout))
	data := make([]byte, 20_000)
	_, err := c.Write(data)
	must(t, err)
	_, err = io.ReadFull(c, data)
	must(t, err)
}

// checkTraffic connects from each app and each node to the apps of all other nodes.
func (all members) checkTraffic(t *testing.T) {
	t.Helper()

	for _, from := range all {
		for _, to := range all {
			if from == to {
				continue
			}

			connect(t, from.app, net.Dialer{}, from.ip, to.ip).Close()

			tunnel := api.TunnelAddress(from.cfg.Subnet)
			source := tunnel
			if strings.Contains(from.formatPaths(), "direct["+to.Name) {
				source = from.IP
			}

			connect(t, from.Machine, net.Dialer{}, source, to.ip).Close()
			connect(t, from.Machine, net.Dialer{LocalAddr: &net.TCPAddr{IP: from.IP.AsSlice()}}, source, to.ip).Close()

			if p := api.Deref(from.cfg.Spec).IPv6Prefix(); p.IsValid() {
				connect(t, from.app, net.Dialer{}, api.EmbedIPv4(p, from.ip), api.EmbedIPv4(p, to.ip)).Close()
				connect(t, from.Machine, net.Dialer{}, api.EmbedIPv4(p, tunnel), api.EmbedIPv4(p, to.ip)).Close()
			}
		}
	}
}

// newRoutedMachines returns machines in networks of their own. The hub is their router.
func newRoutedMachines(t testing.TB, n int) []*networktest.Machine {
	machines := networktest.New(t, n)
	for i, m := range machines {
		m.IP = netip.AddrFrom4([4]byte{198, 18, byte(i + 1), 2})
		m.Hub.Shell(t,
			"ip link set %[1]s nomaster; ip address add %[2]s/24 dev %[1]s; echo 1 >/proc/sys/net/ipv4/ip_forward",
			m.Name, m.IP.Prev())
		m.Shell(t, "ip -4 address flush dev eth0; ip address add %s/24 dev eth0; ip route add default via %s",
			m.IP, m.IP.Prev())
	}

	return machines
}

// countPackets returns a function that reports whether a machine has received matching packets.
func countPackets(t *testing.T, m *networktest.Machine, match string) (hasAny func() bool) {
	m.Shell(t, `nft 'table inet count { chain c { type filter hook prerouting priority -500; %s counter; }; }'`, match)
	return func() bool { return !strings.Contains(m.Shell(t, "nft list table inet count"), "packets 0 ") }
}

func sendUDP(t *testing.T, from *networktest.Machine, to netip.Addr, port uint16, payload []byte) {
	t.Helper()
	c, err := from.Dial("udp", netip.AddrPortFrom(to, port).String(), testkit.Timeout)
	must(t, err)
	defer c.Close()
	_, err = c.Write(payload)
	must(t, err)
}

func TestSwitchDropsForeignAddresses(t *testing.T) {
	t.Parallel()
	all := startMembers(t, networktest.New(t, 2))
	all.awaitPaths(t, "direct[m2]", "direct[m1]")
	all.checkTraffic(t)

	stop := all[0].Hub.DropForeign(t, "192.0.2.0/24")
	all.awaitPaths(t, "vxlan[m2]", "vxlan[m1]")
	all.checkTraffic(t)

	c := connect(t, all[0].app, net.Dialer{}, all[0].ip, all[1].ip)
	all[1].stop() // so no probe can repair the choice
	const show = "ip route; ip -o link show " + vxlanLink
	before := all[0].Shell(t, show)
	all[0].restart(t)

	if after := all[0].Shell(t, show); after != before {
		t.Errorf("a restart has changed\n%sto\n%s", before, after)
	}

	exchange(t, c)

	stop()

	for _, m := range all {
		m.Shell(t, "echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter")
	}

	all[1].restart(t)
	all.awaitPaths(t, "direct[m2]", "direct[m1]")
	exchange(t, c)
}

// m1 and m2 reach each other's private addresses, and are behind a 1:1 NAT for m3. That has its
// public address on its link.
func TestPublicAddresses(t *testing.T) {
	t.Parallel()
	machines := newRoutedMachines(t, 3)
	machines[2].Shell(t,
		"ip address add 198.19.0.3/32 dev eth0; ip route replace default via 198.18.3.1 src 198.19.0.3")
	machines[0].Hub.Shell(t, `ip route add 198.19.0.3 dev m3; nft 'table ip cloud {
		chain apart {
			type filter hook prerouting priority raw;
			ip daddr 198.18.3.2 drop;
			iifname m3 ip daddr 198.18.0.0/16 drop;
		}
		chain in {
			type nat hook prerouting priority dstnat;
			dnat to ip daddr map { 198.19.0.1 : 198.18.1.2, 198.19.0.2 : 198.18.2.2 };
		}
		chain out {
			type nat hook postrouting priority srcnat;
			ct original ip daddr 198.19.0.0/24 snat to ip saddr map { 198.18.1.2 : 198.19.0.1, 198.18.2.2 : 198.19.0.2 };
		}
	}'`)
	all := startMembers(t, machines, "198.19.0.1", "198.19.0.2", "198.19.0.3")
	all.awaitPaths(t, "vxlan[m2] vxlan public[m3]", "vxlan[m1] vxlan public[m3]", "vxlan public[m1 m2]")
	all.checkTraffic(t)
	all.setSpec(t, api.NetworkSpec{Encrypt: new(true)})
	all.awaitPaths(
		t, "wireguard[m2] wireguard public[m3]", "wireguard[m1] wireguard public[m3]", "wireguard public[m1 m2]",
	)
	all.checkTraffic(t)
}

func TestEncryption(t *testing.T) {
	t.Parallel()
	all := startMembers(t, newRoutedMachines(t, 2))
	a := all[0]
	b := all[1]
	all.checkTraffic(t)
	all.setSpec(t, api.NetworkSpec{Encrypt: new(true)})
	hasPlainText := countPackets(t, a.Hub, fmt.Sprint("ip protocol != icmp th dport != ", api.WireGuardPort))
	all.checkTraffic(t)
	c := connect(t, a.app, net.Dialer{}, a.ip, b.ip)

	a.stop()
	exchange(t, c)
	a.restart(t)
	exchange(t, c)

	a.stop()
	a.Shell(t, "nft flush ruleset; ip link delete %s", wireguard.LinkName)
	sendUDP(t, a.app, b.ip, 80, []byte("secret"))
	a.restart(t)
	exchange(t, c)

	if hasPlainText() {
		t.Error("the router has seen packets that are not encrypted")
	}

	hasArrived := countPackets(t, b.app, "udp dport 9")
	all[:1].setSpec(t, api.NetworkSpec{Encrypt: new(false)})
	sendUDP(t, a.app, b.ip, 9, nil)
	testkit.Eventually(t, "the router sees plain text", hasPlainText)

	if hasArrived() {
		t.Error("the node that still encrypts has accepted plain text")
	}

	all.setSpec(t, api.NetworkSpec{Encrypt: new(false)})
	exchange(t, c)
	all.checkTraffic(t)
	await(t, "connect:", func() string { // the process has ended
		_, err := net.Dial("unix", filepath.Join(a.cfg.RunDir, "wg.sock"))
		return fmt.Sprint(err)
	})
}

func TestOnlyInnerConnectionsAreTracked(t *testing.T) {
	t.Parallel()

	all := startMembers(t, newRoutedMachines(t, 2))
	for _, hook := range []string{"prerouting", "postrouting"} {
		all[0].Shell(t, `nft 'table ip count { chain count_%[1]s { type filter hook %[1]s priority 0
			udp dport %[2]d ct state != untracked counter; ip protocol tcp ct state untracked counter; }; }'`, hook,
			api.VXLANPort)
	}

	all.checkTraffic(t)

	if got := all[0].Shell(t, "nft list table ip count"); strings.Count(got, "packets 0 ") != 4 {
		t.Errorf("want no packets in\n%s", got)
	}
}

func TestTunnelFollowsMTUOfLink(t *testing.T) {
	t.Parallel()

	all := startMembers(t, newRoutedMachines(t, 2))
	for _, m := range all {
		m.Hub.Shell(t, "ip link set %s mtu 1350", m.Name)
		m.Shell(t, "ip link set eth0 mtu 1350")
		await(t, "mtu 1300", func() string { return m.Shell(t, "ip link show %s", vxlanLink) })
		must(t, m.Assert()) // routes and probes follow the link
	}

	hasFragments := countPackets(t, all[0].Hub, "ip frag-off & 0x3fff != 0")
	all.checkTraffic(t)

	if hasFragments() {
		t.Error("the router has seen fragments")
	}
}

// The router drops large packets in one direction, without ICMP.
func TestTunnelFollowsMTUOfPath(t *testing.T) {
	t.Parallel()

	for path, want := range map[api.Path]string{api.PathVXLAN: "1350", api.PathWireGuard: "1320"} {
		t.Run(string(path), func(t *testing.T) {
			t.Parallel()

			machines := newRoutedMachines(t, 2)
			for _, m := range machines { // the router must see single packets
				m.Shell(t, "ip link set eth0 gso_max_segs 1")
			}

			machines[0].Hub.Shell(
				t,
				`nft 'table ip vpn { chain c { type filter hook forward priority 0; iifname m1 ip length > 1400 drop; }; }'`,
			)
			all := startMembers(t, machines)
			all.setSpec(t, api.NetworkSpec{IPv6: "fd00:c1::/96", Encrypt: new(path == api.PathWireGuard)})
			a := all[0]
			b := all[1]
			routes := func() string { return a.Shell(t, "ip route; ip -6 route") }
			await(t, "mtu lock "+want, routes)
			all.checkTraffic(t)

			b.stop() // so no probe can find the MTU again
			before := routes()
			a.restart(t)

			if after := routes(); after != before || !strings.Contains(after, "mtu "+want) {
				t.Errorf("want the MTU %s before and after a restart, got\n%sand\n%s", want, before, after)
			}

			a.Hub.Shell(t, "nft delete table ip vpn")
			b.restart(t)
			testkit.Eventually(t, "no route has an MTU", func() bool { return !strings.Contains(routes(), "mtu") })
		})
	}
}

// The switch drops packets that the links of both machines would take.
func TestDirectPathFollowsMTUOfSwitch(t *testing.T) {
	t.Parallel()

	for linkMTU, want := range map[int]int{1500: 1400, 9000: 1500} {
		t.Run(fmt.Sprint(linkMTU), func(t *testing.T) {
			t.Parallel()

			machines := networktest.New(t, 2)
			for _, m := range machines { // the switch must see single packets
				m.Hub.Shell(t, "ip link set %s mtu %d", m.Name, linkMTU)
				m.Shell(t, "ip link set eth0 gso_max_segs 1 mtu %d", linkMTU)
			}

			machines[0].Hub.Shell(
				t,
				`nft 'table bridge lossy { chain c { type filter hook forward priority 0; ip length > %d drop; }; }'`,
				want,
			)
			all := startMembers(t, machines)
			all.setSpec(t, api.NetworkSpec{IPv6: "fd00:c1::/96", Encrypt: new(false)})

			for _, m := range all {
				await(t, fmt.Sprint("mtu ", want), func() string { return m.Shell(t, "ip route") })
				await(t, "direct", m.formatPaths)
			}

			all.checkTraffic(t)
		})
	}
}

func TestPortInUseIsReported(t *testing.T) {
	t.Parallel()
	m := startMembers(t, networktest.New(t, 1))[0]
	stop := m.Serve(t, "vpn", api.WireGuardPort)
	m.SetSpec(&api.NetworkSpec{Encrypt: new(true)})
	failure := func() string { return fmt.Sprint(m.Failure()) }
	await(t, unix.EADDRINUSE.Error(), failure)
	stop()
	await(t, "<nil>", failure)
}

func TestSourceAddressesCannotBeForged(t *testing.T) {
	t.Parallel()
	machines := networktest.New(t, 3)
	all := startMembers(t, machines[:2])
	outside := machines[2]
	all.setSpec(t, api.NetworkSpec{IPv6: "fd00:c1::/96", Encrypt: new(false)})
	a := all[0]
	b := all[1]
	b.Shell(t, "nft flush ruleset")
	await(t, a.IP.String(), func() string { return b.Shell(t, "nft list ruleset") })
	a.Shell(t, `echo 0 >/proc/sys/net/ipv4/conf/all/rp_filter
		nft 'table ip t { chain c { type nat hook postrouting priority srcnat; ip daddr != 10.244.0.0/16 masquerade; }; }'`)
	victim := netip.MustParseAddr("10.244.1.77")

	frame := newVXLANFrame(a.cfg.Subnet, b.cfg.Subnet, newUDPPacket(victim, b.ip, 9, nil))
	hasArrived := countPackets(t, b.app, "udp dport 9")
	for name, from := range map[string]*networktest.Machine{
		"another machine":   outside,
		"a masqueraded pod": a.app,
		"a local pod":       b.app,
	} {
		sendUDP(t, from, b.IP, api.VXLANPort, frame)

		if hasArrived() {
			t.Fatalf("the VXLAN packet of %s has arrived", name)
		}
	}

	sendUDP(t, a.app, api.TunnelAddress(b.cfg.Subnet), api.VXLANPort, frame)
	a.app.Shell(t, `ip address add %[1]s dev eth0; ip route replace default via 169.254.1.1 dev eth0 onlink src %[1]s
		ip -6 address flush dev eth0 scope global; ip address add fd00:c1::%[1]s dev eth0 nodad`, victim)
	sendUDP(t, a.app, b.ip, 9, nil)
	sendUDP(t, a.app, netip.MustParseAddr("fd00:c1::"+b.ip.String()), 9, nil)

	if hasArrived() {
		t.Fatal("a packet with the address of another pod has arrived")
	}

	sendUDP(t, a.Machine, b.IP, api.VXLANPort, frame) // the frame itself is valid
	testkit.Eventually(t, "the packet of the node arrives", hasArrived)
}

func TestDualStack(t *testing.T) {
	t.Parallel()

	all := startMembers(t, networktest.New(t, 2))
	a := all[0]
	for _, spec := range []api.NetworkSpec{
		{IPv6: "fd00:c1::/96", Encrypt: new(false)},
		{IPv6: "fd00:c2::/64", Encrypt: new(true)},
	} {
		all.setSpec(t, spec)
		all.checkTraffic(t)
	}

	prefix := a.cfg.Spec.IPv6Prefix()
	pod, sandbox := a.pod(t, "new")
	connect(t, pod, net.Dialer{}, api.EmbedIPv4(prefix, sandbox.IP), api.EmbedIPv4(prefix, a.ip))
	_, err := a.Setup(t.Context(), "ipv4", SandboxSpec{
		Hostname: "ipv4",
		Sysctls:  map[string]string{"net.ipv6.conf.all.disable_ipv6": "1"},
	})
	must(t, err)

	got := a.Shell(t, "cd /proc/sys/net/ipv6/conf; cat eth0/accept_ra %s/accept_ra", hostLink("new"))
	if got != "2\n0\n" {
		t.Errorf("accept_ra of the uplink and of a pod's link is %q, want 2 and 0", got)
	}

	a.Shell(t, "(echo flush ruleset; nft list ruleset) | nft --check -f -")

	a.stop()
	have, err := a.listOwnRoutes()
	must(t, err)

	if _, add := planRoutes(have, a.mesh.routes); len(add) > 0 {
		t.Errorf("the second plan adds %v", add)
	}

	a.cfg.Spec = &api.NetworkSpec{Encrypt: new(false)}
	a.restart(t)
	const show = "ip -6 address; ip -6 route"

	left := a.Shell(t, show) + a.app.Shell(t, show)
	if strings.Contains(left, "fd00:") || strings.Contains(left, "via fe80") {
		t.Errorf("IPv6 is still configured:\n%s", left)
	}
}

// BenchmarkFailover measures how long new nodes in a cloud take to choose VXLAN.
func BenchmarkFailover(b *testing.B) {
	for b.Loop() {
		b.StopTimer()
		machines := networktest.New(b, 2)
		machines[0].Hub.DropForeign(b, "192.0.2.0/24")
		all := startMembers(b, machines)
		b.StartTimer()
		all.awaitPaths(b, "vxlan", "vxlan")
	}
}

// BenchmarkAssert measures a complete check with 1,000 peers behind a router.
func BenchmarkAssert(b *testing.B) {
	n := nodes(b, 1)[0]
	n.SetNodes(newObjects(1000))
	must(b, n.Assert())

	for b.Loop() {
		must(b, n.Assert())
	}
}
