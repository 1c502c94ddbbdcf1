//go:build linux

package proxy

import (
	"errors"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

func requireRefused(t *testing.T, from *networktest.Machine, addresses ...string) {
	t.Helper()

	for _, address := range addresses {
		if name, _, err := from.Ask("tcp", address, testkit.Timeout); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s is answered by %q (%v), want a refusal", address, name, err)
		}
	}
}

func TestClientAddressIsKept(t *testing.T) {
	t.Parallel()

	c := newCluster(t, 2)
	n := c.nodes[0]
	near := n.pod(t, "near")
	far := c.nodes[1].pod(t, "far")
	n.Shell(t, "ip addr add 192.0.2.100/32 dev eth0")
	spec := webSpec()
	spec.ExternalIP = "192.0.2.100"
	spec.KeepClientAddress = new(true)
	require := func(pod string, client netip.Addr) {
		t.Helper()

		for _, address := range []string{"192.0.2.100:80", "192.0.2.1:30080"} {
			if by, clients := answers(t, c.outside, "tcp", address, 30); by[pod] != 30 || !clients[client.String()] {
				t.Errorf("%s: %v saw %v, want that %s sees %s", address, by, clients, pod, client)
			}
		}
	}
	c.serve(t, spec, near, far)
	require("near", c.outside.IP)

	if by, _ := answers(t, n.Machine, "tcp", vip, 40); len(by) != 2 {
		t.Errorf("the virtual IP reaches %v, want both pods", by)
	}

	c.serveDraining(t, spec, []*clusterPod{far}, []*clusterPod{near})
	require("far", n.IP)
}

func TestNodePortsAnswerAtChosenAddresses(t *testing.T) {
	t.Parallel()

	c := newCluster(t, 1)
	n := c.nodes[0]
	n.Shell(t, "for i in 100 110 200; do ip addr add 192.0.2.$i/32 dev eth0; done")
	pod := n.pod(t, "a")
	c.serve(t, webSpec(), pod)
	answers(t, c.outside, "tcp", "192.0.2.200:30080", 1)
	n.proxy.SetNetwork(api.NetworkSpec{
		Addresses: []string{"192.0.2.99-192.0.2.101", "192.0.2.110"},
		NodePorts: &api.NodePortSettings{Addresses: []string{"192.0.2.0/25"}},
	})
	c.serve(t, webSpec(), pod)
	answers(t, c.outside, "tcp", "192.0.2.1:30080", 1)
	requireRefused(t, c.outside, "192.0.2.100:30080", "192.0.2.110:30080", "192.0.2.200:30080")
	n.Shell(t, "nft list ruleset | unshare -n nft -f -")
}

func TestServicesHaveIPv6(t *testing.T) {
	t.Parallel()

	c := newCluster(t, 1)
	n := c.nodes[0]
	n.Shell(t, "ip addr add fd00:1::1/64 dev eth0 nodad; ip addr add fd00:1::100/128 dev eth0 nodad preferred_lft 0")
	c.outside.Shell(t, "ip addr add fd00:1::2/64 dev eth0 nodad")
	settings := api.NetworkSpec{IPv6: "fd00:c1::/96", Addresses: []string{"fd00:1::100/120"}, Encrypt: new(false)}
	n.proxy.SetNetwork(settings)
	n.network.SetSpec(&settings)

	if err := n.network.Assert(); err != nil {
		t.Fatal(err)
	}

	// Nodes need their link-local address to find the neighbours to which they forward.
	testkit.Eventually(t, "no address is tentative", func() bool {
		return !strings.Contains(n.Shell(t, "ip addr show eth0"), "tentative")
	})

	a := n.pod(t, "a")
	b := n.pod(t, "b")
	client := n.pod(t, "client")
	spec := webSpec()
	spec.ExternalIPv6 = "fd00:1::100"
	c.serve(t, spec, a, b)

	const vip6 = "[fd00:c1::a60:a]:80"
	for _, path := range []struct {
		from     *networktest.Machine
		to, seen string
	}{
		{client.Machine, vip6, api.EmbedIPv4(settings.IPv6Prefix(), client.ip).String()},
		{a.Machine, vip6, ""},
		{n.Machine, vip6, ""},
		{c.outside, "[fd00:1::1]:30080", "fd00:1::2"},
		{c.outside, "[fd00:1::100]:80", "fd00:1::2"},
	} {
		for _, protocol := range []string{"tcp", "udp"} {
			by, clients := answers(t, path.from, protocol, path.to, 40)
			if len(by) != 2 || (path.seen != "" && !clients[path.seen]) {
				t.Errorf("%s to %s from %s: pods %v saw the clients %v, want 2 pods that see %q",
					protocol, path.to, path.from.Name, by, clients, path.seen)
			}
		}
	}

	c.outside.Serve(t, "outside", 80)

	if _, clients := answers(t, a.Machine, "tcp", "[fd00:1::2]:80", 1); !clients["fd00:1::1"] {
		t.Errorf("a pod connects from %v, want the address of its node", clients)
	}

	requireRefused(t, client.Machine, "[fd00:c1::a60:b]:80", "[fd00:1::100]:30080")
	n.Shell(t, "nft list ruleset | unshare -n nft -f -")

	c.serve(t, spec, b)

	if by, _ := answers(t, client.Machine, "tcp", vip6, 20); by["b"] != 20 {
		t.Errorf("after a has left: got answers by %v, want all 20 by b", by)
	}

	n.proxy.SetNetwork(api.NetworkSpec{})
	c.serve(t, spec, b)
	n.Shell(t, "! nft list table ip6 %s", tableName)
}
