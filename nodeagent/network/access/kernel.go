//go:build linux

package access

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// kernel keeps the nftables tables of the access rules, one for IPv4 and one for IPv6, equal to a plan.
type kernel struct {
	resolver  netip.AddrPort
	tables    []*nft.Table // by IP version
	conntrack *netlink.Handle
	planner   *planner // nil if there should be no tables
	isCurrent bool     // the tables are as planned
}

func openKernel(resolver netip.AddrPort) (*kernel, error) {
	conntrack, err := netlink.NewHandle(unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, fmt.Errorf("open a conntrack socket: %w", err)
	}

	k := &kernel{resolver: resolver, conntrack: conntrack}
	for _, family := range families {
		t, err := nft.Open(family.Table, tableName)
		if err != nil {
			k.close()
			return nil, err
		}

		k.tables = append(k.tables, t)
	}

	return k, nil
}

func (k *kernel) close() {
	k.conntrack.Close()

	for _, t := range k.tables {
		t.Close()
	}
}

// Clean removes the access rules from the firewall of a machine that is no longer a node.
func Clean() error {
	return errors.Join(nft.Remove(nft.IPv4.Table, tableName), nft.Remove(nft.IPv6.Table, tableName))
}

// invalidate makes the next apply replace the tables.
func (k *kernel) invalidate() { k.isCurrent = false }

// apply programs the changes of the state.
func (k *kernel) apply(s *state) (err error) {
	switch {
	case !s.isActive():
		s.changed = map[source]bool{} // no planner takes these changes, and the next one starts from the whole state

		// A cluster without rules has no tables. Without a planner, a previous agent or a failed deletion may still
		// have left some.
		if k.planner != nil || !k.isCurrent {
			err = k.deleteTables()
		}
	case k.planner == nil || !k.isCurrent:
		// The contents of the tables are unknown after a start, an error, or a change by another program.
		err = k.replaceTables(s)
	default:
		err = k.updateTables(s)
	}

	k.isCurrent = err == nil

	return err
}

func (k *kernel) deleteTables() error {
	k.planner = nil

	// No table is planned now. If none exists either, the machine's firewall needs no transaction.
	isAsPlanned, err := k.tablesMatchPlan()
	if isAsPlanned || err != nil {
		return err
	}

	return errors.Join(k.tables[ipv4].Delete(), k.tables[ipv6].Delete())
}

func (k *kernel) replaceTables(s *state) (err error) {
	k.planner = newPlanner(s, k.resolver)
	for v := range versions {
		elements := selectElements(maps.Keys(k.planner.uses), v)
		err = errors.Join(err, k.tables[v].Replace(k.planner.shapes[v].declare, elements))
	}

	return err
}

func (k *kernel) updateTables(s *state) error {
	remove, add := k.planner.takeChanges()

	// This comes second, because only the changes show whether a new set is needed.
	if k.planner.needsNewTables() {
		return k.replaceTables(s)
	}

	for v := range versions {
		err := k.tables[v].Update(selectElements(slices.Values(remove), v), selectElements(slices.Values(add), v))
		if err != nil {
			return err
		}
	}

	return nil
}

// tablesMatchPlan reports whether both tables exist if there is a plan, and neither otherwise. It does not read them.
func (k *kernel) tablesMatchPlan() (bool, error) {
	for _, t := range k.tables {
		if exists, err := t.Exists(); err != nil || exists != (k.planner != nil) {
			return false, err
		}
	}

	return true, nil
}

// isIntact reports whether all rules and elements are as planned.
func (k *kernel) isIntact() (bool, error) {
	if k.planner == nil {
		return k.tablesMatchPlan()
	}

	for v := range versions {
		if ok, err := k.tables[v].IsIntact(selectElements(maps.Keys(k.planner.uses), v)); !ok {
			return false, err
		}
	}

	return true, nil
}

func (k *kernel) countRefused(d netpolicy.Direction) (n uint64, err error) {
	for v, t := range k.tables {
		// The IPv6 table has no counters while pods have no IPv6 addresses.
		if k.planner == nil || !k.planner.shapes[v].pods.IsValid() {
			continue
		}

		packets, err := t.CountPackets(qualify(d, chainDenied))
		if err != nil {
			return 0, err
		}

		n += packets
	}

	return n, nil
}

// deleteConnections removes the connections of a pod from the kernel's connection table. It may
// run at the same time as other methods.
func (k *kernel) deleteConnections(addresses []netip.Addr) error {
	for _, a := range addresses {
		// nftables numbers its IPv4 and IPv6 families like the address families of conntrack.
		family := netlink.InetFamily(families[versionOf(a)].Table)
		_, err := k.conntrack.ConntrackDeleteFilters(netlink.ConntrackTable, family, connectionsOf(a))
		// An interrupted listing means only that the table has changed meanwhile, which must not fail the removal.
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			return fmt.Errorf("remove the connections of %s: %w", a, err)
		}
	}

	return nil
}

// connectionsOf matches the connections that have the address at one end.
type connectionsOf netip.Addr

func (a connectionsOf) MatchConntrackFlow(f *netlink.ConntrackFlow) bool {
	ip := netip.Addr(a).AsSlice()

	// The source of the replies is the pod also if the client has connected to a service.
	return f.Forward.SrcIP.Equal(ip) || f.Reverse.SrcIP.Equal(ip)
}
