//go:build linux

package machinetest

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

// testPodNetworkCut drops the packets between the pods of one node and those of the others, like a cloud network that
// does not route its pod addresses. That node must be taken out of service and report why. The other nodes must then
// serve all requests. When the packets pass again, the node must become ready.
func testPodNetworkCut(t *testing.T, c *cluster) {
	nodes := c.nodes(t)
	out := nodes[0].Meta.Name

	var matches [][]expr.Any

	for _, other := range nodes[1:] {
		subnet := netip.MustParsePrefix(other.Effective.Subnet)
		matches = append(matches, matchSubnet(12, subnet), matchSubnet(16, subnet))
	}

	t.Run("cut", func(t *testing.T) {
		dropPackets(t, c.machine(t, out), []nftables.ChainHook{*nftables.ChainHookForward}, matches...)
		testkit.Eventually(t, "the node is out of service", func() bool {
			return c.nodes(t)[0].Status.Health.Reason == api.ReasonPodsUnreachable
		})

		described := c.must(t, "describe", "node", out)
		if !strings.Contains(described, string(api.ReasonPodsUnreachable)) ||
			!strings.Contains(described, "forwarding") {
			t.Errorf("describe does not contain the reason or the fix:\n%s", described)
		}

		testkit.Eventually(t, "its pods are replaced", func() bool {
			pods := c.pods(t, "web")

			return len(pods) == 3 &&
				!slices.ContainsFunc(pods, func(p *api.Pod) bool { return p.Spec.Node == out || !p.Status.Ready })
		})

		// A request that arrives at this node may still be sent to a pod that it cannot
		// reach.
		urls := c.nodeURLsWithout(t, webPort, out)
		waitForRecovery(t, urls, 3)

		l := startLoad(urls...)
		l.waitForRequests(t, 200)
		l.mustBeClean(t, "pods on nodes that reach each other")
	})
	c.waitForReadyNodes(t)
}

// nodeAddress returns the address of a node.
func nodeAddress(nodes []*api.Node, name string) string {
	return nodes[slices.IndexFunc(nodes, func(n *api.Node) bool { return n.Meta.Name == name })].Status.Address
}

// matchSubnet matches the /24 network at an offset of the IP header: 12 is the source, 16
// the destination.
func matchSubnet(offset uint32, subnet netip.Prefix) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 3},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: subnet.Addr().AsSlice()[:3]},
	}
}

// dropPackets drops matching packets at these hooks of a machine until the test ends.
func dropPackets(t *testing.T, m *networktest.Machine, hooks []nftables.ChainHook, matches ...[]expr.Any) {
	t.Helper()
	table := &nftables.Table{Name: "fault", Family: nftables.TableFamilyIPv4}

	err := changeNFTables(t, m, func(n *nftables.Conn) {
		n.AddTable(table)

		for i, hook := range hooks {
			chain := n.AddChain(&nftables.Chain{
				Name:     fmt.Sprint("hook", i),
				Table:    table,
				Type:     nftables.ChainTypeFilter,
				Hooknum:  &hook,
				Priority: nftables.ChainPriorityFirst,
			})
			for _, match := range matches {
				n.AddRule(&nftables.Rule{
					Table: table,
					Chain: chain,
					Exprs: append(slices.Clone(match), &expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}),
				})
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := changeNFTables(t, m, func(n *nftables.Conn) { n.DelTable(table) }); err != nil {
			t.Errorf("end the fault: %v", err)
		}
	})
}

// changeNFTables changes the nftables of a machine in one transaction.
func changeNFTables(t testing.TB, m *networktest.Machine, change func(*nftables.Conn)) error {
	t.Helper()

	n, err := nftables.New(nftables.WithNetNSFd(m.FD()))
	if err != nil {
		return err
	}

	change(n)

	return n.Flush()
}
