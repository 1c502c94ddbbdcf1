//go:build linux

package access

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/dns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/reach"
)

// This test of package reach is here, because it needs the access rules and services of two nodes.
func TestFailedConnectionsAreReported(t *testing.T) {
	t.Parallel()

	for name, spec := range map[string]api.NetworkSpec{"IPv4": {}, "IPv6": {IPv6: ipv6Network.String()}} {
		t.Run(name, func(t *testing.T) { testFailedConnections(t, newClusterWith(t, spec)) })
	}
}

func testFailedConnections(t *testing.T, c *cluster) {
	const uid = "pod0"

	client := c.startPod(0, web)
	server := c.startPod(1, db)
	c.expose(server)

	c.rules[web] = &api.Access{To: []string{"db", "outside"}}
	c.rules[db] = &api.Access{From: []string{"web:80", "web:82", "web:83", "web:84", "web:85"}}
	c.publish()

	server.Shell(t, `nft 'add table inet test; add chain inet test in { type filter hook input priority 0; };
		add rule inet test in tcp dport 83 drop; add rule inet test in tcp dport 84 reject;
		add rule inet test in tcp dport 85 reject with icmpx type host-unreachable'`)

	pod := reach.Pod{
		UID:           uid,
		Address:       client.ip,
		Net:           client.Name,
		Link:          network.PodLink,
		ListListeners: func() []netip.AddrPort { return nil },
	}

	var watcher reach.Watcher
	defer watcher.Close()

	hasSockets := func() bool { return strings.TrimSpace(client.Shell(t, "tail -n +2 /proc/net/packet")) != "" }

	// A socket that stayed open would keep the namespace of a removed pod alive.
	remove := func() {
		watcher.RemovePod(uid)
		testkit.Eventually(t, "the pod has no packet sockets", func() bool { return !hasSockets() })
	}

	// check runs a program in an old pod without a history, and waits for its only failure.
	check := func(want api.FailedConnection, program func()) {
		t.Helper()

		remove()
		must(t, watcher.AddPod(pod))

		// These are no failures of the pod: a connection that works, and those that its node opens.
		c.expect(allowed, client, virtualIP, 8000)
		c.expect(allowed, c.nodes[0].host, client.ip, 80)
		c.expect(refused, c.nodes[0].host, client.ip, 99)

		if watcher.Read(uid, false); hasSockets() {
			t.Fatal("a pod without failures has packet sockets")
		}

		program()

		if watcher.Read(uid, false); want.Port != 0 && !hasSockets() {
			t.Fatal("the counters do not show the failure ", want)
		}

		if _, err := c.nodes[0].network.DialLoopback(t.Context(), uid, 99); err == nil {
			t.Fatal("port 99 of the pod is open")
		}

		program()

		testkit.EventuallyNoError(t, fmt.Sprint("the pod has the failure ", want), func() error {
			got, _ := watcher.Read(uid, want.Port != 83) // the repeated SYN must count without an exit
			for i := range got {
				got[i].Since = time.Time{}
			}

			if !slices.Equal(got, []api.FailedConnection{want}) {
				return fmt.Errorf("it has %v", got)
			}

			return nil
		})
	}

	loopback := netip.MustParseAddr("127.0.0.1")
	if c.isIPv6 {
		loopback = netip.IPv6Loopback()
	}

	for _, want := range []struct {
		failure api.ConnectionFailure
		name    string
		to      netip.Addr
		port    uint16
	}{
		{api.ConnectionRefused, "", c.translate(virtualIP), 82},
		{api.ConnectionRefused, "", c.translate(virtualIP.Next()), 80}, // by the service proxy
		{api.ConnectionRefused, "", c.translate(server.ip), 84},        // by ICMP
		{api.ConnectionRefused, "localhost", loopback, 5432},
		{api.ConnectionUnanswered, "", c.translate(server.ip), 83},
		{api.ConnectionUnanswered, "", c.translate(server.ip), 85}, // by ICMP
		{api.ConnectionDenied, "", c.translate(virtualIP), 81},     // on the server's node
		{api.ConnectionDenied, "", c.translate(c.nodes[0].ip), 80}, // on the client's node
	} {
		failure := api.FailedConnection{Failure: want.failure, Name: want.name, Address: want.to.String()}
		failure.Port = int(want.port)

		check(failure, func() { client.connect(want.to, want.port, 2*time.Second) }) // the SYN is repeated after 1 s
	}

	var names *dns.Server
	var err error

	c.nodes[0].Do(func() { names, err = dns.Listen(dns.Config{Address: resolver, LookedUp: watcher.RecordLookup}) })
	must(t, err)

	service := &api.Service{Meta: api.Meta{Namespace: "shop", Name: "db"}}
	service.Effective.IP = virtualIP.String()
	service.Effective.AllPorts = new(true)
	service.Effective.Ports = map[string]api.ServicePort{"p": {Port: 8000}}
	names.Reset([]*api.Service{service}, nil, 1)
	names.AddPod(dns.Pod{UID: uid, Workload: web}, client.ip)
	c.run(names.Run, func() {})

	search := func(name string) {
		r := net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (net.Conn, error) {
			return client.Dial(network, resolver.String(), testkit.Timeout)
		}}

		for _, domain := range []string{".shop.svc.cluster.local.", ".shop.search.cluster.local.", "."} {
			if _, err := r.LookupHost(t.Context(), name+domain); err == nil {
				return
			}
		}
	}

	check(api.FailedConnection{Failure: api.ConnectionUnknown, Name: "bd"}, func() { search("bd") })

	named := api.FailedConnection{Failure: api.ConnectionRefused, Name: "db", Address: virtualIP.String(), Port: 82}
	check(named, func() {
		search("db")
		client.connect(virtualIP, 82, testkit.Timeout)
	})

	remove()
}
