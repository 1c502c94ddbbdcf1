//go:build linux

package network

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tcpprobe"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

type node struct {
	*Network
	*networktest.Machine
	cfg Config
}

// nodes opens the network on n machines. Until it runs, no probe changes the direct routes between them.
func nodes(t testing.TB, n int) []*node {
	var all []*node
	var objects []*api.Node
	for i, m := range networktest.New(t, n) {
		nd := newNode(t, m, i)
		nd.open(t)
		all = append(all, nd)
		objects = append(objects, newObject(m.Name, nd.cfg.Subnet.String(), m.IP.String()))
	}

	for _, nd := range all {
		nd.SetNodes(objects)
		must(t, nd.Assert())
	}

	return all
}

func newNode(t testing.TB, m *networktest.Machine, i int) *node {
	return &node{
		Machine: m,
		cfg: Config{
			RunDir:   t.TempDir(),
			DataDir:  t.TempDir(),
			Node:     m.Name,
			Address:  m.IP,
			Pods:     netip.MustParsePrefix("10.244.0.0/16"),
			Subnet:   netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 244, byte(i + 1), 0}), 24),
			Services: netip.MustParsePrefix("10.96.0.0/16"),
		},
	}
}

func (n *node) open(t testing.TB) {
	t.Helper()

	// After a restart, the port for probes may still be in use: while a parallel test starts a program,
	// the child has a copy of the previous socket.
	var err error
	testkit.Eventually(t, "the port for probes is free", func() bool {
		n.Do(func() { n.Network, err = Open(n.cfg) })
		return !errors.Is(err, unix.EADDRINUSE)
	})
	must(t, err)

	opened := n.Network
	t.Cleanup(func() {
		for uid := range opened.Pods() {
			_ = opened.Teardown(t.Context(), uid)
		}

		_ = opened.Teardown(t.Context(), ProbeUID)
		opened.Close()
	})
}

// run runs the network until stop is called or the test ends.
func (n *node) run(t testing.TB) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())

	var wg sync.WaitGroup
	wg.Go(func() { _ = n.Run(ctx) })

	stop = func() {
		cancel()
		wg.Wait()
	}
	t.Cleanup(stop)

	return stop
}

func (n *node) pod(t testing.TB, uid string) (*networktest.Machine, Sandbox) {
	t.Helper()
	s, err := n.Setup(t.Context(), uid, SandboxSpec{Hostname: uid})
	must(t, err)

	return networktest.At(t, s.Net), s
}

func must(t testing.TB, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

// requireReached requires that a server in pod to answers pod from, and sees its own address.
func requireReached(t *testing.T, from *networktest.Machine, fromIP, to netip.Addr, port string) {
	t.Helper()
	_, client, err := from.Ask("tcp", net.JoinHostPort(to.String(), port), testkit.Timeout)
	must(t, err)

	if client != fromIP.String() {
		t.Fatalf("the pod sees the client %s, want %s", client, fromIP)
	}
}

func TestPodsReachEachOther(t *testing.T) {
	t.Parallel()

	n := nodes(t, 2)
	a, as := n[0].pod(t, "a")
	b, bs := n[0].pod(t, "b")
	c, cs := n[1].pod(t, "c")
	b.Serve(t, "b", 80)
	c.Serve(t, "c", 80)
	requireReached(t, a, as.IP, bs.IP, "80") // same node
	requireReached(t, a, as.IP, cs.IP, "80") // across
	requireReached(t, b, bs.IP, cs.IP, "80")
	n[0].Serve(t, "node", 7000)

	for _, p := range []*networktest.Machine{a, b} { // the gateway is the node for every pod
		if name, _, err := p.Ask("tcp", "169.254.1.1:7000", testkit.Timeout); err != nil || name != "node" {
			t.Fatalf("the gateway answered as %q (%v), want node", name, err)
		}
	}
}

func TestRunningPodsSurviveDamagedAddresses(t *testing.T) {
	t.Parallel()

	for name, content := range map[string]string{
		"missing":     "",
		"garbage":     "garbage",
		"out of date": `{"pods":{"ended":{"ip":"10.244.1.1"}}}`,
	} {
		t.Run(name, func(t *testing.T) { checkPodsSurvive(t, content) })
	}
}

// checkPodsSurvive restarts a node with another content in the file of its addresses, or without it if that is empty.
func checkPodsSurvive(t *testing.T, content string) {
	n := nodes(t, 1)[0]
	specs := map[string]SandboxSpec{
		"a":    {Hostname: "web-0"},
		"b":    {Hostname: "web-1"},
		"host": {Hostname: "edge", HostNetwork: true},
	}
	before := map[string]Sandbox{}

	for uid, spec := range specs {
		sandbox, err := n.Setup(t.Context(), uid, spec)
		must(t, err)

		sandbox.Fresh = false
		before[uid] = sandbox
	}

	must(t, n.Network.Close())
	must(t, os.Remove(n.leases.path))

	if content != "" {
		must(t, os.WriteFile(n.leases.path, []byte(content), 0o600))
	}

	n.open(t)

	if got := n.Pods(); len(got) != len(specs) {
		t.Errorf("got the pods %v, want the %d running ones", got, len(specs))
	}

	if _, added := n.pod(t, "new"); added.IP == before["a"].IP || added.IP == before["b"].IP {
		t.Errorf("a new pod got the address %s of a running one", added.IP)
	}

	for uid, spec := range specs {
		if after, err := n.Setup(t.Context(), uid, spec); err != nil || after != before[uid] {
			t.Errorf("got %+v (%v), want %+v", after, err, before[uid])
		}
	}
}

// The probe also detects packets that are lost on the way back.
func TestProbeFindsLostPackets(t *testing.T) {
	t.Parallel()

	n := nodes(t, 3)
	probe := func(want ...bool) {
		t.Helper()
		addresses := []netip.Addr{n[1].ProbeAddress(), n[2].ProbeAddress()}
		reached, err := n[0].Probe(t.Context(), addresses)
		must(t, err)

		for i, address := range addresses {
			if reached[address] != want[i] {
				t.Errorf("%s is reached: %v, want %v", address, reached[address], want[i])
			}
		}
	}
	probe(true, true)
	must(t, n[1].Netlink(t).RouteDel(&netlink.Route{Dst: ipNet(n[0].cfg.Subnet)}))
	probe(false, true)
	must(t, n[1].Assert())
	probe(true, true)

	if pods := n[0].Pods(); len(pods) > 0 {
		t.Errorf("the namespace for probes counts as a pod: %v", pods)
	}
}

func TestProbeTakesNoRejectForAnAnswer(t *testing.T) {
	t.Parallel()

	machines := networktest.New(t, 2)
	peer := machines[1]
	peer.Shell(t, "nft 'table ip other { chain in { type filter hook input priority 0; tcp dport 81 reject; }; }'")

	for port, want := range map[uint16]bool{80: true, 81: false} {
		address := netip.AddrPortFrom(peer.IP, port).String()

		machines[0].Do(func() {
			if got := tcpprobe.Connect(t.Context(), address).IsAlive(); got != want {
				t.Errorf("port %d is reached: got %t, want %t", port, got, want)
			}
		})
	}
}

func TestSandboxIsWhatPodsShare(t *testing.T) {
	t.Parallel()

	n := nodes(t, 1)[0]
	a, s := n.pod(t, "0a1b")
	a.Do(func() {
		for name, want := range map[string]string{
			"ping_group_range":           "0\t2147483647",
			"ip_unprivileged_port_start": "0",
		} {
			if b, err := os.ReadFile("/proc/sys/net/ipv4/" + name); err != nil || strings.TrimSpace(string(b)) != want {
				t.Errorf("%s is %q, %v: want %q", name, b, err, want)
			}
		}
	})

	for _, path := range []string{s.Net, s.IPC, s.UTS} {
		var st unix.Statfs_t
		if err := unix.Statfs(path, &st); err != nil || st.Type != unix.NSFS_MAGIC {
			t.Errorf("%s is no namespace: %v", path, err)
		}
	}

	again, err := n.Setup(t.Context(), "0a1b", SandboxSpec{Hostname: "0a1b"})
	must(t, err)

	if !s.Fresh || again.Fresh {
		t.Errorf("Fresh is %v and then %v, want true and then false", s.Fresh, again.Fresh)
	}

	again.Fresh = true
	if again != s {
		t.Errorf("second Setup: got %+v, want %+v", again, s)
	}

	must(t, n.Teardown(t.Context(), "0a1b"))
	must(t, n.Teardown(t.Context(), "0a1b"))

	if _, err := os.Stat(filepath.Dir(s.Net)); !os.IsNotExist(err) {
		t.Errorf("the sandbox is still there: %v", err)
	}

	if _, next := n.pod(t, "other"); next.IP == s.IP {
		t.Errorf("address %s was handed out again at once", s.IP)
	}

	if _, err := n.Setup(t.Context(), "../evil", SandboxSpec{Hostname: "x"}); err == nil {
		t.Error("a UID with a path in it was accepted")
	}
}

func TestRestartAdoptsPods(t *testing.T) {
	t.Parallel()

	two := nodes(t, 2)
	n := two[0]
	a, as := n.pod(t, "a")
	b, bs := n.pod(t, "b")
	b.Serve(t, "b", 80)
	orphan := n.dir("orphan") // of a Setup that was killed before its address was kept
	must(t, pin(orphan, SandboxSpec{Hostname: "orphan"}, netns.None()))

	n.Close()
	n.open(t)

	if _, err := os.Stat(orphan); !os.IsNotExist(err) {
		t.Errorf("the orphan is still there: %v", err)
	}

	if got := n.Pods(); len(got) != 2 || got["a"] != as.IP || got["b"] != bs.IP {
		t.Fatalf("pods after the restart: got %v, want a at %s and b at %s", got, as.IP, bs.IP)
	}

	requireReached(t, a, as.IP, bs.IP, "80")
	routes, err := n.listOwnRoutes()
	must(t, err)

	if !slices.Contains(routes, route{dst: netip.MustParsePrefix("10.244.2.0/24"), via: two[1].IP}) {
		t.Errorf("the route to the other node is gone before the nodes are known: %v", routes)
	}

	n.SetNodes(nil)
	must(t, n.Assert())

	routes, err = n.listOwnRoutes()
	if err != nil || slices.ContainsFunc(routes, func(h route) bool { return h.via.IsValid() }) {
		t.Errorf("the route to a removed node still exists: %v, %v", routes, err)
	}
}

func TestRebootKeepsAddress(t *testing.T) {
	t.Parallel()

	n := nodes(t, 1)[0]
	_, s := n.pod(t, "a")
	n.Close()
	must(t, unpin(n.dir("a"))) // a reboot removes the namespaces
	n.open(t)
	again, err := n.Setup(t.Context(), "a", SandboxSpec{Hostname: "a"})
	must(t, err)

	if again.IP != s.IP {
		t.Errorf("after the reboot the pod has %s instead of %s", again.IP, s.IP)
	}
}

// TestSysctls sets parameters of the pod's own namespaces. They are set again after a reboot,
// and the node's stay the same. A parameter that the kernel refuses is named.
func TestSysctls(t *testing.T) {
	n := nodes(t, 1)[0]

	own := Sandbox{Net: "/proc/self/ns/net", IPC: "/proc/self/ns/ipc"}

	want := map[string]string{
		"net.core.somaxconn":                  "1234",
		"kernel.shm_rmid_forced":              "1",
		"kernel.msgmax":                       "12345",
		"net.ipv4.ip_unprivileged_port_start": "500",
	}
	before := readSandboxSysctl(t, own, "kernel.msgmax")
	for range 2 {
		s, err := n.Setup(t.Context(), "a", SandboxSpec{Hostname: "a", Sysctls: want})
		must(t, err)

		for name, value := range want {
			if got := readSandboxSysctl(t, s, name); got != value {
				t.Errorf("%s is %s, want %s", name, got, value)
			}
		}

		must(t, unpin(n.dir("a"))) // a reboot removes the namespaces
	}

	if after := readSandboxSysctl(t, own, "kernel.msgmax"); after != before {
		t.Errorf("kernel.msgmax of the node changed from %s to %s", before, after)
	}

	for name, value := range map[string]string{"net.core.somaxconn": "many", "net.no.such": "1"} {
		_, err := n.Setup(t.Context(), "b", SandboxSpec{Hostname: "b", Sysctls: map[string]string{name: value}})
		if refused, ok := errors.AsType[*SysctlError](err); !ok || refused.Name != name || isPinned(n.dir("b")) {
			t.Errorf("sysctl %s = %s: got %v, want a SysctlError and no sandbox", name, value, err)
		}
	}
}

// cloud-init refuses a machine on which two links have the same MAC address. The pod "old" has the address that earlier
// builds gave to all links.
func TestLinksOfPodsHaveTheirOwnMACAddresses(t *testing.T) {
	t.Parallel()

	n := nodes(t, 1)[0]
	old, oldSandbox := n.pod(t, "old")
	n.Shell(t, "ip link set %s address 0a:c1:05:7e:4d:01", hostLink("old"))
	n.pod(t, "old") // as after a restart of the agent
	n.pod(t, "a")
	b, sandbox := n.pod(t, "b")

	links, err := dump(n.Netlink(t).LinkList)
	must(t, err)

	names := map[string]string{}

	for _, link := range links {
		mac := link.Attrs().HardwareAddr.String()
		if other, isTaken := names[mac]; isTaken && isPodLink(link) {
			t.Errorf("%s and %s both have the address %s", other, link.Attrs().Name, mac)
		}

		names[mac] = link.Attrs().Name
	}

	if got := names["0a:c1:05:7e:4d:01"]; got != hostLink("old") {
		t.Errorf("the earlier address is on the link %q, want that the running pod keeps it", got)
	}

	b.Serve(t, "b", 80)
	requireReached(t, old, oldSandbox.IP, sandbox.IP, "80")
}

// Only the subscription runs, so the periodic Assert cannot hide a missing event.
func TestChangedSysctlsAreRestored(t *testing.T) {
	t.Parallel()

	all := startMembersWith(t, api.NetworkSpec{IPv6: "fd00:c1::/96", Encrypt: new(false)}, networktest.New(t, 2))
	n := all[0]
	n.stop()

	changes, err := n.subscribe(t.Context().Done())
	must(t, err)

	// The setting of one link has a single event, which cannot stand in for a later one.
	for _, family := range []string{"ipv4", "ipv6"} {
		n.Shell(t, "echo 0 >/proc/sys/net/%s/conf/lo/forwarding", family)

		select {
		case _, isOpen := <-changes.sysctls:
			if !isOpen {
				t.Fatal("the subscription has ended")
			}
		case <-time.After(testkit.Timeout):
			t.Fatalf("got no event for the forwarding of %s", family)
		}
	}

	n.Shell(t, "cd /proc/sys/net; echo 0 >ipv4/ip_forward; echo 0 >ipv6/conf/all/forwarding")
	n.Shell(t, "echo 1 >/proc/sys/net/ipv6/conf/%s/disable_ipv6", hostLink("app"))
	testkit.EventuallyNoError(t, "the network is restored", n.Assert)
	all.checkTraffic(t)
}

// TestFlushIsRepaired deletes the parts of the network one by one, and waits until Run
// has restored them.
func TestFlushIsRepaired(t *testing.T) {
	t.Parallel()

	n := nodes(t, 2)
	a, as := n[0].pod(t, "a")
	_, bs := n[0].pod(t, "b")
	c, cs := n[1].pod(t, "c")
	c.Serve(t, "c", 80)
	a.Serve(t, "a", 81)

	for _, nd := range n {
		nd.run(t)
	}

	h := n[0].Netlink(t)
	link := func(name string) netlink.Link {
		l, err := h.LinkByName(name)
		must(t, err)

		return l
	}
	for what, breakIt := range map[string]func(){
		"routes": func() {
			list, err := dump(func() ([]netlink.Route, error) { return h.RouteList(nil, netlink.FAMILY_V4) })
			must(t, err)

			for _, r := range list {
				if r.Protocol == protocol {
					must(t, h.RouteDel(&r))
				}
			}
		},
		"veth":    func() { must(t, h.LinkDel(link(hostLink("a")))) },
		"down":    func() { must(t, h.LinkSetDown(link(hostLink("a")))) },
		"gateway": func() { must(t, h.AddrDel(link("lo"), &netlink.Addr{IPNet: ipNet(hostPrefix(DefaultGateway))})) },
	} {
		breakIt()

		pods := map[string]netip.Addr{"a": as.IP, "b": bs.IP}
		testkit.EventuallyNoError(t, "the damage is repaired: "+what, func() error {
			if missing := n[0].findMissing(t, pods); missing != "" {
				return fmt.Errorf("missing: %s", missing)
			}

			return nil
		})
		requireReached(t, a, as.IP, cs.IP, "80")
	}
}

// Without a watch, pods could forge their addresses until the next periodic check.
func TestFirewallIsWatchedAgainAfterAnError(t *testing.T) {
	t.Parallel()

	n := nodes(t, 1)[0]
	firewall := n.mesh.firewall
	restarted := make(chan struct{})
	hasFailed := false
	firewall.watch = func(ctx context.Context, changed func()) error {
		if !hasFailed {
			hasFailed = true
			return unix.EMFILE
		}

		close(restarted)

		return firewall.table.Watch(ctx, changed)
	}

	n.run(t)
	testkit.Receive(t, "the watch is restarted", restarted)

	n.Shell(t, "nft flush ruleset")
	await(t, tableName, func() string { return n.Shell(t, "nft list tables") })
}

// findMissing returns which part of the node's network is missing, or "".
func (n *node) findMissing(t *testing.T, pods map[string]netip.Addr) string {
	h := n.Netlink(t)
	lo, err := h.LinkByName("lo")
	must(t, err)
	addrs, err := listAddresses(h, lo, netlink.FAMILY_V4)
	must(t, err)

	gateway := false
	for _, a := range addrs {
		gateway = gateway || a.IP.Equal(DefaultGateway.AsSlice())
	}

	if !gateway {
		return "gateway"
	}

	n.mu.Lock()
	routes, err := n.listOwnRoutes()
	n.mu.Unlock()
	must(t, err)

	if want := len(pods) + 4; len(routes) != want { // services, the other node, the blackhole, the namespace for probes
		return "routes"
	}

	for uid := range pods {
		l, err := h.LinkByName(hostLink(uid))
		if err != nil || l.Attrs().Flags&net.FlagUp == 0 {
			return "link of " + uid
		}
	}

	return ""
}

func TestUnreachableNextHopIsNoError(t *testing.T) {
	t.Parallel()

	n := nodes(t, 1)[0]
	n.SetNodes([]*api.Node{newObject("far", "10.244.9.0/24", "203.0.113.9")})
	must(t, n.Assert())
	must(t, n.Assert())
}

func BenchmarkSetup(b *testing.B) {
	n := nodes(b, 1)[0]
	i := 0
	for b.Loop() {
		uid := string(rune('a'+i%26)) + "-bench"
		i++

		if _, err := n.Setup(b.Context(), uid, SandboxSpec{Hostname: uid, UserNamespace: true}); err != nil {
			b.Fatal(err)
		}

		if err := n.Teardown(b.Context(), uid); err != nil {
			b.Fatal(err)
		}
	}
}

// A pod with host_network has the node's network namespace, and no address or link. That
// does not change when the agent restarts.
func TestHostNetwork(t *testing.T) {
	t.Parallel()

	n := nodes(t, 1)[0]
	s, err := n.Setup(t.Context(), "h", SandboxSpec{Hostname: "h", HostNetwork: true})
	must(t, err)

	for range 2 {
		ns, err := netns.GetFromPath(s.Net)
		must(t, err)

		if !ns.Equal(n.ns) || s.IP.IsValid() {
			t.Errorf("got the sandbox %+v, want the node's network namespace and no address", s)
		}

		ns.Close()
		must(t, n.Assert())

		if _, err := n.nl.LinkByName(hostLink("h")); !isNotFound(err) {
			t.Errorf("looking up the link of the pod: got %v, want not found", err)
		}

		must(t, n.Network.Close())
		n.open(t)
		again, err := n.Setup(t.Context(), "h", SandboxSpec{Hostname: "h", HostNetwork: true})
		must(t, err)

		if again.Fresh || again.Net != s.Net {
			t.Errorf("after a restart: got %+v, want the existing namespace %s", again, s.Net)
		}
	}

	must(t, n.Teardown(t.Context(), "h"))

	if _, err := os.Stat(s.Net); !os.IsNotExist(err) || len(n.Pods()) > 0 {
		t.Errorf("after Teardown: got the pods %v and %v for the namespace, want none and no file", n.Pods(), err)
	}
}
