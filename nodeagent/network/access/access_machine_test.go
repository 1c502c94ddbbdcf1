//go:build linux

package access

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

func (c *cluster) listOf(h *host, d netpolicy.Direction) *netpolicy.List {
	namespace := netpolicy.NamespaceOf(h.Workload)

	return cmp.Or(netpolicy.Parse(h.Workload, d.Entries(c.rules[h.Workload])),
		netpolicy.Parse(namespace, d.Entries(c.rules[namespace])))
}

// allows reports whether package netpolicy allows a connection.
func (c *cluster) allows(from, to *host, port uint16) bool {
	at := api.PeerPort{Number: port}

	return c.listOf(from, netpolicy.To).Allows(from.Workload, to.Endpoint, at) &&
		c.listOf(to, netpolicy.From).Allows(to.Workload, from.Endpoint, at)
}

var resultOf = map[bool]string{true: allowed, false: refused}

func (c *cluster) changeRandomRule(r *rand.Rand) {
	owners := []api.Ref{web, db, db, report, netpolicy.NamespaceOf(web), netpolicy.NamespaceOf(report)}
	around := func(hostBits int) string {
		return fmt.Sprintf("%s/%d", c.outside.Address, c.outside.Address.BitLen()-hostBits)
	}
	peers := []string{
		"web", "shop/db", "billing/report", "shop/*", "billing/*", "*/*", "outside", "nodes", "10.0.0.0/8",
		api.Internet, around(8), around(3), around(0), c.nodes[0].Address.String(),
	}
	list := func() []string {
		if r.IntN(3) == 0 {
			return nil
		}

		entries := []string{}
		for range r.IntN(5) {
			peer := peers[r.IntN(len(peers))]
			port := []string{"", "", ":80", ":81", ":80/udp"}[r.IntN(5)]
			if port != "" && strings.Contains(peer, ":") {
				peer = "[" + peer + "]"
			}

			entries = append(entries, peer+port)
		}

		return entries
	}
	c.rules[owners[r.IntN(len(owners))]] = &api.Access{From: list(), To: list()}
	c.publish()
}

// After each random change, the kernels and the edge decide like package netpolicy, on every way
// from a client to a server.
func TestKernelFollowsPolicy(t *testing.T) {
	t.Parallel()

	for name, spec := range map[string]api.NetworkSpec{"IPv4": {}, "IPv6": {IPv6: ipv6Network.String()}} {
		t.Run(name, func(t *testing.T) { testRandomRules(t, newClusterWith(t, spec)) })
	}
}

func testRandomRules(t *testing.T, c *cluster) {
	server := c.startPod(1, db)
	serverNode := c.nodes[1]
	otherNode := c.nodes[0]
	c.expose(server)

	for i, workload := range []api.Ref{db, web, web, report, report} {
		c.startPod(i%2, workload)
	}

	r := rand.New(rand.NewPCG(1, 2))
	for range 40 {
		c.changeRandomRule(r)

		list := c.listOf(server, netpolicy.From)
		if list != nil {
			list = &netpolicy.List{Owner: db, Peers: list.Peers} // as in the endpoint slices
		}

		gate := c.readGate(otherNode)
		isExposed := list.IsExposed(api.PeerPort{Number: 80})

		checkEdge := func(client *host) {
			want := isExposed && list.Allows(db, client.Endpoint, api.PeerPort{Number: 80})
			if got := gate.Allows(c.translate(client.ip), list, 80); got != want {
				t.Fatalf("the edge allows %s: got %t, want %t", client, got, want)
			}
		}
		for _, from := range c.pods {
			for _, to := range append([]*host{c.outside, serverNode.host, otherNode.host}, c.pods...) {
				port := uint16(80 + r.IntN(2))
				c.expect(resultOf[c.allows(from, to, port)], from, to.ip, port)
			}

			c.expect(resultOf[c.allows(from, server, 80)], from, virtualIP, 8000)
			c.expect(resultOf[c.allows(from, server, 80)], from, externalIP, 8000)
			c.expect(resultOf[c.allows(from, server, 81)], from, virtualIP, 81) // not listed in the service

			if otherNode.config.Subnet.Contains(from.ip) {
				checkEdge(from)
				c.expect(resultOf[c.allows(from, server, 80)], from, otherNode.ip, nodePort)
				isAllowed := c.allows(from, serverNode.host, nodePort) && c.allows(otherNode.host, server, 80)
				c.expect(resultOf[isAllowed], from, serverNode.ip, nodePort)
			} else {
				isAllowed := c.allows(from, otherNode.host, nodePort) && c.allows(serverNode.host, server, 80)
				c.expect(resultOf[isAllowed], from, otherNode.ip, nodePort)
			}
		}

		for _, n := range c.nodes {
			c.expect(resultOf[c.allows(c.outside, server, 80)], c.outside, n.ip, nodePort)
		}

		c.expect(resultOf[c.allows(c.outside, server, 80)], c.outside, externalIP, 8000)
		checkEdge(c.outside)
		checkEdge(serverNode.host)
		c.expect(allowed, serverNode.host, server.ip, 80) // health checks
		c.expect(resultOf[isExposed], otherNode.host, server.ip, 80)
	}
}

// A team chooses the addresses of its own DNS names, so a bound with only outside must keep them from nodes.
func TestBoundNarrowsLists(t *testing.T) {
	c := newCluster(t)
	client := c.startPod(0, web)
	server := c.startPod(1, db)
	other := c.nodes[1]

	c.rules[web] = &api.Access{To: []string{"db", "own.example.com:80", other.ip.String() + ":81"}}
	c.publish()
	must(t, c.nodes[0].AllowResolved(client.ip, "own.example.com", []netip.Addr{c.outside.ip, other.ip}, time.Hour))

	check := func(atNode, atPod string) {
		t.Helper()

		c.expect(allowed, client, c.outside.ip, 80)
		c.expect(refused, client, c.outside.ip, 81)
		c.expect(atNode, client, other.ip, 80)
		c.expect(atNode, client, other.ip, 81)
		c.expect(allowed, client, server.ip, 80)
		c.expect(atPod, client, server.ip, 81)
	}

	c.bound = &api.Access{To: []string{"outside", "shop/*:80"}}
	c.publish()
	check(refused, refused)

	c.bound = &api.Access{To: []string{"outside", "nodes", "*/*"}}
	c.publish()
	check(allowed, allowed)
}

// A pod of another namespace finds no way to a port that is not open, while edges and outside clients do.
func TestPublishedOpensOnlyItsPorts(t *testing.T) {
	c := newCluster(t)
	server := c.startPod(1, db)
	strangers := []*host{c.startPod(0, report), c.startPod(1, report)}
	c.expose(server)

	for want, open := range map[string][]api.PeerPort{refused: nil, allowed: {{Number: 80}}} {
		c.rules[db] = &api.Access{From: netpolicy.ExpandPublished(api.DefaultSources("shop"), open)}
		c.publish()

		for _, stranger := range strangers {
			c.expect(refused, stranger, server.ip, 81)
			c.expect(want, stranger, server.ip, 80)
			c.expect(want, stranger, virtualIP, 8000)
			c.expect(want, stranger, externalIP, 8000)

			for _, n := range c.nodes {
				c.expect(want, stranger, n.ip, nodePort)
			}
		}

		for _, n := range c.nodes {
			c.expect(allowed, c.outside, n.ip, nodePort)
			c.expect(allowed, n.host, server.ip, 80)
		}
	}
}

func TestInternetLeavesOutPrivateAddresses(t *testing.T) {
	c := newCluster(t)
	client := c.startPod(0, web)
	public := c.outside.ip
	private := netip.MustParseAddr("172.16.0.9")

	c.outside.Shell(t, "ip address add %s/32 dev eth0", private)
	c.nodes[0].Shell(t, "ip route add %s via %s", private, public)
	c.bound = &api.Access{To: []string{api.Internet, private.String() + ":81"}}

	for _, to := range [][]string{{"outside"}, {"own.example.com", private.String() + ":81"}} {
		c.rules[web] = &api.Access{To: to}
		c.publish()
		must(t, c.nodes[0].AllowResolved(client.ip, "own.example.com", []netip.Addr{private, public}, time.Hour))

		c.expect(allowed, client, public, 80)
		c.expect(refused, client, private, 80)
		c.expect(allowed, client, private, 81)
	}
}

// readGate returns the gate of a node as its edge receives it.
func (c *cluster) readGate(n *node) (gate *netpolicy.Gate) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := json.Marshal(n.state.buildGate())
	must(c, err)
	must(c, json.Unmarshal(b, &gate))

	return gate
}

func TestNoGapWhilePodsStart(t *testing.T) {
	c := newCluster(t)
	c.rules[db] = &api.Access{From: []string{"web"}, To: []string{}}
	server := c.startPod(1, db)
	denied := c.startPod(0, report)
	c.publish()

	newServer := c.startPod(1, db)
	newClient := c.startPod(0, web)
	newDenied := c.startPod(0, report)
	c.expect(refused, newDenied, server.ip, 80)
	c.expect(refused, denied, newServer.ip, 80)
	c.expect(refused, newServer, c.outside.ip, 80)
	c.expect(dropped, newDenied, newServer.ip, 80)
	c.expect(dropped, newClient, server.ip, 80)
	c.publish()
	c.expect(allowed, newClient, newServer.ip, 80)

	if n, err := c.nodes[1].CountRefused(netpolicy.To); n != 1 {
		t.Errorf("counted %d refusals by lists to (%v), want 1", n, err)
	}
}

// The next pod with an address gets neither the permissions nor the connections of the previous
// one, although the other node has not received the change.
func TestReusedAddress(t *testing.T) {
	c := newCluster(t)
	client := c.startPod(0, web)
	server := c.startPod(1, db)
	c.rules[db] = &api.Access{From: []string{"web:80/udp"}}
	c.publish()
	conn, err := client.Dial("udp", server.ip.String()+":80", testkit.Timeout)
	must(t, err)
	defer conn.Close()
	_, _, err = networktest.Answer(conn, testkit.Timeout)
	must(t, err)

	must(t, c.nodes[0].RemovePod("pod0"))
	must(t, c.nodes[0].AddPod(Pod{"next", report}, client.ip))

	if _, _, err := networktest.Answer(conn, testkit.Timeout); describeResult(err) != refused {
		t.Errorf("the connection of the previous pod is %s", describeResult(err))
	}
}

func TestOpenConnectionsContinue(t *testing.T) {
	c := newCluster(t)
	client := c.startPod(0, web)
	server := c.startPod(1, db)
	conn, err := client.Dial("udp", server.ip.String()+":80", testkit.Timeout)
	must(t, err)
	defer conn.Close()

	for range 2 {
		_, _, err = networktest.Answer(conn, testkit.Timeout)
		must(t, err)
		c.rules[db] = &api.Access{From: []string{}}
		c.publish()
	}

	c.expect(refused, client, server.ip, 80)
}

func TestPodWaitsForItsRules(t *testing.T) {
	n := newCluster(t).nodes[0]
	pod := Pod{"new", db}
	ended, cancel := context.WithCancel(t.Context())
	cancel()

	if n.WaitForRules(ended, pod, true) == nil {
		t.Error("a pod starts again on a node that knows no rules")
	}

	n.SetGroups(snapshotOf(api.AccessGroupSpec{Of: db, Starting: []string{"other"}}))
	must(t, n.WaitForRules(ended, pod, true))

	if n.WaitForRules(ended, pod, false) == nil {
		t.Error("a new pod starts before it is listed")
	}

	go n.SetGroups(snapshotOf(api.AccessGroupSpec{Of: db, Starting: []string{pod.UID}}))
	must(t, n.WaitForRules(t.Context(), pod, false))
}

func TestNames(t *testing.T) {
	c := newCluster(t)
	n := c.nodes[0]
	client := c.startPod(0, web)
	other := c.startPod(0, db)
	c.rules[web] = &api.Access{To: []string{"*.example.com:80"}}
	c.rules[db] = &api.Access{To: []string{}}
	c.publish()
	n.Serve(t, "resolver", int(resolver.Port()))
	c.expect(allowed, other, resolver.Addr(), resolver.Port())
	c.expect(refused, other, resolver.Addr(), 80)
	resolve := func(host string, a netip.Addr) {
		must(t, n.AllowResolved(client.ip, host, []netip.Addr{a}, time.Second))
	}
	expireAfter := func(d time.Duration) {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.state.expireResolved(time.Now().Add(d))
		n.programOrRetry()
		must(t, n.failure)
	}

	resolve("badexample.com", c.outside.ip)
	c.expect(refused, client, c.outside.ip, 80)
	resolve("api.example.com", c.outside.ip)
	c.expect(allowed, client, c.outside.ip, 80)
	c.expect(refused, client, c.outside.ip, 81)
	c.expect(refused, other, c.outside.ip, 80)

	n.stop()
	c.startFirewall(n)
	expireAfter(minNameTTL / 2)
	c.expect(allowed, client, c.outside.ip, 80)
	expireAfter(2 * minNameTTL)
	c.expect(refused, client, c.outside.ip, 80)

	for i := range maxResolved + 10 {
		resolve(fmt.Sprintf("a%d.example.com", i), c.outside.ip)
	}

	if got := len(n.state.resolved[web]); got != maxResolved {
		t.Errorf("the node keeps %d names, want %d", got, maxResolved)
	}

	c.expect(allowed, client, c.outside.ip, 80)
	c.rules[web] = &api.Access{To: []string{"other.example.com"}}
	c.publish()
	c.expect(refused, client, c.outside.ip, 80)
}

func TestLinkLocalIsNoBypass(t *testing.T) {
	c := newClusterWith(t, api.NetworkSpec{IPv6: ipv6Network.String()})
	pod := c.startPod(0, web)
	c.nodes[0].Shell(t, "ip address add fe80::a/64 nodad dev $(ip route get %s | grep -o 'pod[0-9a-f]*')", pod.ip)
	index := pod.Shell(t, "ip address add fe80::b/64 nodad dev eth0; ip -o link show eth0 | cut -d: -f1")
	node := netip.MustParseAddr("fe80::a").WithZone(strings.TrimSpace(index))
	c.waitFor(allowed, pod, node, 80)
	c.rules[web] = &api.Access{To: []string{}}
	c.publish()
	c.expect(dropped, pod, node, 80)
}

func TestRulesAreRestored(t *testing.T) {
	c := newCluster(t)
	n := c.nodes[0]
	server := c.startPod(0, db)
	client := c.startPod(0, web)
	denied := c.startPod(0, report)
	n.SetIPv6(ipv6Network)
	c.rules[db] = &api.Access{
		From: []string{"web:80", "nodes:81", "10.99.0.0/17", "[fd00:99::/48]:80"},
		To:   []string{"*/*", "outside"},
	}
	c.publish()
	check := func() {
		t.Helper()
		c.expect(refused, denied, server.ip, 80)
		c.expect(allowed, client, server.ip, 80)
	}
	isIntact := func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()

		ok, err := n.kernel.isIntact()
		must(t, err)

		return ok
	}

	if !isIntact() {
		t.Error("the new tables count as damaged")
	}

	for _, damage := range []string{
		"flush ruleset",
		"flush chain ip clusterd_access forward",
		"flush map ip clusterd_access from_owners",
	} {
		n.Shell(t, "nft %s", damage)
		// A refusal would not show that the repair has ended, because the stand-in of a table refuses, too.
		testkit.Eventually(t, "the tables are restored after "+damage, isIntact)
		check()
	}

	n.stop()
	n.Shell(t, "(echo flush ruleset; nft list ruleset) | nft -f -")
	check()
	n.Shell(t, "nft flush ruleset") // a reboot, before the groups were saved
	c.startFirewall(n)
	check()

	clear(c.rules)
	c.publish()
	n.stop()

	if _, err := os.Stat(n.config.Path); err == nil || strings.Contains(n.Shell(t, "nft list tables"), tableName) {
		t.Error("a node without rules has a checkpoint or a table")
	}
}
