//go:build linux

package network

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/conntable"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/reach"
)

func (n *node) countRefused(t *testing.T, reason Refusal) uint64 {
	t.Helper()

	packets, err := n.CountRefused(reason)
	must(t, err)

	return packets
}

// requireDropped sends a packet through the node, which must drop it as that of a stranger.
func (n *node) requireDropped(t *testing.T, from *networktest.Machine, to netip.Addr) {
	t.Helper()

	before := n.countRefused(t, RefusedStranger)
	sendUDP(t, from, to, 80, nil)
	testkit.Eventually(t, fmt.Sprint("the node drops the packet to ", to), func() bool {
		return n.countRefused(t, RefusedStranger) > before
	})
}

func requireAnswer(t *testing.T, from *networktest.Machine, to string) {
	t.Helper()

	if _, _, err := from.Ask("tcp", to, testkit.Timeout); err != nil {
		t.Fatalf("connection to %s: got %v, want an answer", to, err)
	}
}

func requireRefused(t *testing.T, from *networktest.Machine, to string) {
	t.Helper()

	if _, _, err := from.Ask("tcp", to, testkit.Timeout); !errors.Is(err, unix.ECONNREFUSED) {
		t.Fatalf("connection to %s: got %v, want it refused", to, err)
	}
}

// routeThrough makes a node the default router of a machine, for IPv4 and IPv6.
func routeThrough(t *testing.T, m, router *networktest.Machine) {
	router.Shell(t, `ip address add fd00:99::1/64 dev eth0 nodad
		for link in all eth0; do echo 0 >/proc/sys/net/ipv4/conf/$link/send_redirects; done`)
	m.Shell(t, `ip address add fd00:99::2/64 dev eth0 nodad
		ip route add default via %s; ip route add default via fd00:99::1`, router.IP)
}

func TestStrangersDoNotReachPods(t *testing.T) {
	t.Parallel()

	machines := networktest.New(t, 3)
	all := startMembers(t, machines[:2])
	a := all[0]
	stranger := machines[2]
	routeThrough(t, stranger, a.Machine)

	service := netip.MustParseAddr("10.96.0.7")
	a.Shell(t, `nft 'table ip proxy { chain c { type nat hook prerouting priority dstnat
		ip daddr %s dnat to %[2]s; tcp dport 30080 dnat to %[2]s:80; }; }'`, service, a.ip)

	for _, isEncrypted := range []bool{false, true} {
		spec := api.NetworkSpec{IPv6: "fd00:c1::/96", Encrypt: &isEncrypted}
		all.setSpec(t, spec)

		for _, to := range []netip.Addr{a.ip, all[1].ip, service, api.TunnelAddress(a.cfg.Subnet)} {
			a.requireDropped(t, stranger, to)
			a.requireDropped(t, stranger, api.EmbedIPv4(spec.IPv6Prefix(), to))
		}

		a.requireDropped(t, stranger, DefaultGateway)
		requireAnswer(t, stranger, a.IP.String()+":30080")
	}

	// With encryption, the address of a node proves nothing.
	stranger.Shell(t, "ip address add %[1]s dev lo; ip route add %[2]s via %[3]s src %[1]s", all[1].IP, a.ip, a.IP)
	a.requireDropped(t, stranger, a.ip)
	stranger.Shell(t, "ip address delete %s/32 dev lo", all[1].IP)

	a.cfg.RoutedNetworks = []netip.Prefix{hostPrefix(stranger.IP), netip.MustParsePrefix("fd00:99::/64")}
	a.restart(t)

	for _, to := range []netip.Addr{a.ip, service, api.EmbedIPv4(a.cfg.Spec.IPv6Prefix(), a.ip)} {
		requireAnswer(t, stranger, netip.AddrPortFrom(to, 80).String())
	}
}

func TestNodeReachesPodsFromItsOtherAddresses(t *testing.T) {
	t.Parallel()

	n := nodes(t, 2)
	pod, sandbox := n[0].pod(t, "a")
	pod.Serve(t, "a", 80)
	n[1].Shell(t, "ip address add 192.0.2.77/24 dev eth0")

	other := newObject(n[1].Name, n[1].cfg.Subnet.String(), n[1].IP.String())
	other.Status.OtherAddresses = []string{"192.0.2.77", "fd00:99::77"}
	n[0].SetNodes([]*api.Node{other})
	must(t, n[0].Assert())

	source := netip.MustParseAddr("192.0.2.77")
	connect(t, n[1].Machine, net.Dialer{LocalAddr: &net.TCPAddr{IP: source.AsSlice()}}, source, sandbox.IP)
}

func TestNodeIsNoRouterForStrangers(t *testing.T) {
	t.Parallel()

	for name, forwarding := range map[string]int{"forwarding was off": 0, "the machine was a router": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			machines := networktest.New(t, 4)
			n := newNode(t, machines[0], 0)
			stranger := machines[1]
			private := machines[2]
			guest := machines[3]

			n.Shell(t, `for family in ipv4 ipv6; do echo %d >/proc/sys/net/$family/conf/all/forwarding; done
				ip link add eth1 up type veth peer eth1 netns /proc/%d/fd/%d
				ip address add 198.18.1.1/24 dev eth1; ip address add fd00:18::1/64 dev eth1 nodad
				ip route add 169.254.170.2 dev eth1
				ip link add podman0 up type bridge; ip address add 198.18.2.1/24 dev podman0
				ip link add guest up master podman0 type veth peer eth1 netns /proc/%[2]d/fd/%[4]d`,
				forwarding, os.Getpid(), private.FD(), guest.FD())

			for i, m := range []*networktest.Machine{private, guest} {
				m.Shell(t, `ip link delete eth0; ip link set eth1 up; ip address add 198.18.%[1]d.2/24 dev eth1
					ip route add default via 198.18.%[1]d.1`, i+1)
				m.Serve(t, m.Name, 80)
			}

			private.Shell(t, `ip address add 169.254.170.2 dev eth1
				ip address add fd00:18::2/64 dev eth1 nodad; ip route add default via fd00:18::1`)
			routeThrough(t, stranger, n.Machine)

			n.cfg.Spec = &api.NetworkSpec{IPv6: "fd00:c1::/96"}
			n.open(t)
			n.Close()
			n.open(t) // forwarding is on for the second agent

			for _, text := range []string{"198.18.1.2", "fd00:18::2"} {
				if to := netip.MustParseAddr(text); forwarding == 0 {
					n.requireDropped(t, stranger, to)
				} else {
					requireAnswer(t, stranger, netip.AddrPortFrom(to, 80).String())
				}
			}

			n.requireDropped(t, stranger, netip.MustParseAddr("169.254.170.2"))
			requireAnswer(t, guest, "198.18.1.2:80")
			requireAnswer(t, guest, "169.254.170.2:80")
			requireAnswer(t, stranger, "198.18.2.2:80")
		})
	}
}

func TestMetadataMustBeAllowed(t *testing.T) {
	t.Parallel()

	machines := networktest.New(t, 2)
	m := startMembers(t, machines[:1])[0]
	members{m}.setSpec(t, api.NetworkSpec{IPv6: "fd00:c1::/96"})

	cloud := machines[1]
	routeThrough(t, cloud, m.Machine)
	cloud.Serve(t, "cloud", 80)
	m.Serve(t, "node", 80)

	for address, via := range map[string]string{
		"100.100.100.200":    cloud.IP.String(),
		"fd00:ec2::254":      "fd00:99::2",
		"64:ff9b::a9fe:a9fe": "fd00:99::2",
	} {
		cloud.Shell(t, "ip address add %s dev lo", address)
		m.Shell(t, "ip route add %s via %s", address, via)
	}

	m.Shell(t, `ip address add 169.254.170.23 dev lo
		nft 'table ip other { chain c { type nat hook prerouting priority dstnat
			ip daddr 198.18.0.1 dnat to 100.100.100.200; ip daddr 169.254.0.9 dnat to %s
			tcp dport 30080 dnat to %s:80; }; }'`, cloud.IP, m.ip)

	sandbox, err := m.Setup(t.Context(), "trusted", SandboxSpec{Hostname: "trusted", AllowsMetadata: true})
	must(t, err)

	trusted := networktest.At(t, sandbox.Net)
	check := func() {
		t.Helper()

		for _, address := range []string{
			"100.100.100.200", "[fd00:ec2::254]", "[64:ff9b::a9fe:a9fe]", "169.254.170.23", "198.18.0.1", "169.254.0.9",
		} {
			requireAnswer(t, trusted, address+":80")
			requireRefused(t, m.app, address+":80")
		}

		requireAnswer(t, m.app, DefaultGateway.String()+":80")
	}

	check()
	m.restart(t)
	check()

	m.stop()
	m.Shell(t, "nft delete table inet %s", tableName)
	must(t, m.Assert())
	check()

	if got := m.countRefused(t, RefusedMetadata); got == 0 {
		t.Error("the refusals are not counted")
	}

	// A load balancer checks the health of a node port.
	cloud.Shell(t, "ip route add %s dev eth0 src 100.100.100.200", m.IP)
	requireAnswer(t, cloud, m.IP.String()+":30080")

	m.Shell(t, `rules=$(nft list ruleset); printf 'flush ruleset\n%%s\n' "$rules" | nft -f -`)
	check()
}

func TestPodOpensOnlyItsShareOfConnections(t *testing.T) {
	t.Parallel()

	const limit = 5

	n := nodes(t, 1)[0]
	n.mesh.firewall.readMaxConnections = func() uint32 { return limit }
	must(t, n.Assert())

	greedy, greedySandbox := n.pod(t, "greedy")
	modest, _ := n.pod(t, "modest")
	server, sandbox := n.pod(t, "server")
	server.Serve(t, "server", 80)
	address := sandbox.IP.String() + ":80"

	var open []net.Conn
	for range limit {
		c, err := greedy.Dial("tcp", address, testkit.Timeout)
		must(t, err)
		t.Cleanup(func() { c.Close() })

		open = append(open, c)
	}

	var watcher reach.Watcher
	defer watcher.Close()

	must(t, watcher.AddPod(reach.Pod{UID: "greedy", Address: greedySandbox.IP, Net: greedySandbox.Net, Link: PodLink}))
	must(t, watcher.RecordStart("greedy"))
	must(t, n.Assert()) // must not reset the count
	requireRefused(t, greedy, address)

	if failures, limits := watcher.Read("greedy", true); len(failures) != 0 || len(limits) != 1 {
		t.Errorf("got the failures %v and the limits %v, want only the limit of connections", failures, limits)
	}

	requireAnswer(t, modest, address)
	exchange(t, open[0])

	if got := n.countRefused(t, RefusedOverLimit); got == 0 {
		t.Error("the refusal is not counted")
	}

	// Administrators load what nft prints.
	rules := n.Shell(t, "nft list ruleset")
	modest.Shell(t, "nft -f - <<'END'\n%s\nEND", rules)

	if !strings.Contains(rules, hostLink("greedy")) {
		t.Errorf("want the link of the pod in\n%s", rules)
	}

	for _, c := range open {
		c.Close()
	}

	testkit.EventuallyNoError(t, "closed connections no longer count", func() error {
		_, _, err := greedy.Ask("tcp", address, testkit.Timeout)
		return err
	})
}

// A flood gets about its share, and the kernel's list of counted connections stays short.
func TestConnectionsAreSampled(t *testing.T) {
	t.Parallel()

	const limit, attempts = 4 * connectionSamples, 12 * connectionSamples

	n := nodes(t, 1)[0]
	n.mesh.firewall.readMaxConnections = func() uint32 { return limit }
	must(t, n.Assert())

	flood, _ := n.pod(t, "flood")
	_, target := n.pod(t, "target")

	var socket net.PacketConn
	var err error

	flood.Do(func() { socket, err = net.ListenPacket("udp4", ":0") })
	must(t, err)
	defer socket.Close()

	requireRefused(t, flood, target.IP.String()+":80") // finds the neighbours, so that no packet waits for that

	for port := range attempts {
		_, err := socket.WriteTo(nil, &net.UDPAddr{IP: target.IP.AsSlice(), Port: 1 + port})
		must(t, err)
	}

	if opened := attempts - n.countRefused(t, RefusedOverLimit); opened < limit*3/4 || opened > limit*5/4 {
		t.Errorf("the pod has opened %d connections, want about %d", opened, limit)
	}

	if rules := n.Shell(t, "nft list ruleset"); !strings.Contains(rules, fmt.Sprint("over ", connectionSamples)) {
		t.Errorf("want %d counted connections in\n%s", connectionSamples, rules)
	}
}

// Closed connections do not count as open ones, but stay in the connection table.
func TestShortConnectionsAreLimitedAndNamed(t *testing.T) {
	t.Parallel()

	const limit = 40

	n := nodes(t, 1)[0]
	n.mesh.firewall.readMaxConnections = func() uint32 { return limit }
	must(t, n.Assert())

	crawler, crawlerSandbox := n.pod(t, "crawler")
	modest, _ := n.pod(t, "modest")
	server, sandbox := n.pod(t, "server")
	server.Serve(t, "server", 80)
	address := sandbox.IP.String() + ":80"

	testkit.Eventually(t, "a connection is refused", func() bool {
		for range limit {
			if _, _, err := crawler.Ask("tcp", address, testkit.Timeout); err != nil {
				return true
			}
		}

		return false
	})
	requireAnswer(t, modest, address)

	if counted := n.Shell(
		t,
		"nft list set inet %s %s",
		tableName,
		setOverLimit,
	); strings.Contains(
		counted,
		"elements",
	) {
		t.Errorf("want the rate to refuse the connections, and not their count, got\n%s", counted)
	}

	var got string

	n.Do(func() { got = conntable.ExplainFull(map[netip.Addr]string{crawlerSandbox.IP: "tools/crawler"}) })

	if want := "of them come from pod tools/crawler"; !strings.Contains(got, want) {
		t.Errorf("got %q, want %q in it", got, want)
	}
}
