//go:build linux

package announce

import (
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// tableName is the table that hides the node's programs at external addresses. Connections to
// services do not match, because the proxy has changed their destination before.
//
//	table inet clusterd_external {
//	  chain input { type filter hook input
//	                ct state established,related accept; meta l4proto { icmp, icmpv6 } accept
//	                ip daddr . meta l4proto . th dport @edge4 accept
//	                ip daddr @held4 goto refuse }                       # and the same for IPv6
//	}
const tableName = "clusterd_external"

var edgePorts = []struct {
	protocol byte
	number   uint16
}{{unix.IPPROTO_TCP, 80}, {unix.IPPROTO_TCP, 443}, {unix.IPPROTO_UDP, 443}}

// protect makes the table cover the external addresses that this node holds. Without addresses, there is no table.
func protect(t *nft.Table, held owners) error {
	if len(held) == 0 {
		if exists, err := t.Exists(); !exists {
			return err
		}

		return t.Delete()
	}

	elements := nft.Elements{}
	for address, owner := range held {
		version := "4"
		if address.Is6() {
			version = "6"
		}

		elements.Put("held"+version, nftables.SetElement{Key: address.AsSlice()})

		// An address belongs to a service or to the network. Those of the network are for the edge, the node's reverse
		// proxy, so its ports stay open there.
		if owner != api.NetworkRef {
			continue
		}

		for _, p := range edgePorts {
			elements.Put("edge"+version, nftables.SetElement{
				Key: append(address.AsSlice(), nft.EncodePort(p.protocol, p.number)...),
			})
		}
	}

	if isIntact, err := t.IsIntact(elements); err == nil && isIntact {
		return nil
	}

	return t.Replace(declareTable, elements)
}

// listProtected returns the addresses in the table, without their owners. Call it in the
// network namespace of the node.
func listProtected(t *nft.Table) (owners, error) {
	if exists, err := t.Exists(); !exists {
		return nil, err
	}

	held := owners{}
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: tableName}
	for _, set := range []string{"held4", "held6"} {
		elements, err := new(nftables.Conn).GetSetElements(&nftables.Set{Table: table, Name: set})
		if err != nil {
			return nil, fmt.Errorf("list set %s: %w", set, err)
		}

		for _, e := range elements {
			address, _ := netip.AddrFromSlice(e.Key)
			held[address] = api.Ref{}
		}
	}

	return held, nil
}

func declareTable(l *nft.Layout) {
	input := l.AddFilterChain("input", nftables.ChainHookInput, nftables.ChainPriorityFilter)
	accept := nft.Verdict(expr.VerdictAccept)
	refuse := nft.Goto(l.AddRefuseChain())
	l.AddRule(input, nft.CtHas(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED), accept)

	addFamily := func(version string, f nft.Family, icmp byte) {
		l.AddSet(nftables.Set{Name: "held" + version, KeyType: f.Address})
		l.AddSet(nftables.Set{
			Name:    "edge" + version,
			KeyType: nftables.MustConcatSetType(f.Address, nftables.TypeInetProto, nftables.TypeInetService),
		})

		destination := append(nft.MetaIs(expr.MetaKeyNFPROTO, byte(f.Table)), f.Destination.Load(nft.Reg(0))...)

		// Neighbour discovery and ping must reach the address.
		l.AddRule(input, nft.MetaIs(expr.MetaKeyL4PROTO, icmp), accept)
		l.AddRule(input, destination, nft.LoadPort(f.Words), l.InSet("edge"+version), accept)
		l.AddRule(input, destination, l.InSet("held"+version), refuse)
	}

	addFamily("4", nft.IPv4, unix.IPPROTO_ICMP)
	addFamily("6", nft.IPv6, unix.IPPROTO_ICMPV6)
}
