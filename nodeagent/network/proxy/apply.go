//go:build linux

package proxy

import (
	"context"
	"errors"
	"iter"
	"maps"
	"net/netip"

	"github.com/google/nftables"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// A frontend is an address and port of a service to which clients connect. Each new connection picks one of the
// frontend's slots, and each slot names a pod. The kernel has the slots in nftables maps (slot maps), with one table
// for each IP family.

// kernel programs the rules. netfilter is the real implementation.
type kernel interface {
	// read returns the existing rules, and whether the table exists.
	read() (Ruleset, bool, error)
	// replace replaces each table in one transaction.
	replace(Ruleset, settings) error
	// update applies changes to each table in one transaction.
	update(delta) error
	// exists reports whether the table exists. It is cheap.
	exists() (bool, error)
	// intact reports whether the table has exactly the given rules.
	intact(Ruleset) (bool, error)
	// sweep deletes the connections to frontends that no longer fit their rules, and returns their number.
	sweep(frontends frontendSet, readRules func() Ruleset) (int, error)
}

// table is the table of one family.
type table struct {
	*nft.Table
	ranges
}

// netfilter programs the tables in the network namespace of the thread that opened it.
type netfilter struct {
	*connections
	ipv4, ipv6 table
	active     []table // of the last replace; without ipv6 if pods have no IPv6 addresses
}

func openNetfilter(r ranges) (*netfilter, error) {
	ct, err := openConnections()
	if err != nil {
		return nil, err
	}

	k := &netfilter{connections: ct, ipv4: table{ranges: r}}
	if k.ipv4.Table, err = nft.Open(nft.IPv4.Table, tableName); err == nil {
		k.ipv6.Table, err = nft.Open(nft.IPv6.Table, tableName)
	}

	if err != nil {
		k.close()
		return nil, err
	}

	return k, nil
}

func (k *netfilter) close() {
	k.connections.close()

	for _, t := range []table{k.ipv4, k.ipv6} {
		if t.Table != nil {
			t.Close()
		}
	}
}

// watch calls changed after nftables transactions of others, until ctx ends. One watch reports those of all tables.
func (k *netfilter) watch(ctx context.Context, changed func()) error {
	return k.ipv4.Watch(ctx, changed)
}

// exists checks only the IPv4 table, because the one for IPv6 is optional.
func (k *netfilter) exists() (bool, error) { return k.ipv4.Exists() }

func (k *netfilter) read() (Ruleset, bool, error) {
	if ok, err := k.exists(); !ok {
		return nil, false, err
	}

	rules := Ruleset{}
	hasIPv6, err := k.ipv6.Exists()
	if hasIPv6 {
		err = k.ipv6.readSlots(rules)
	}

	ipv4Err := k.ipv4.readSlots(rules)

	return rules, true, errors.Join(err, ipv4Err)
}

// readSlots adds the frontends of the table that have pods to rules.
func (t table) readSlots(rules Ruleset) error {
	all, err := t.Read(func(set string) bool {
		_, ok := findSlotMap(set)
		return ok
	})

	for name, elements := range all {
		m, _ := findSlotMap(name)
		for _, e := range elements {
			f, slot, pod, ok := parseSlotElement(m, e)
			if !ok {
				continue
			}

			if len(rules[f].Slots) == 0 {
				rules[f] = Balance{Sticky: m.isSticky, Slots: make([]netip.AddrPort, m.slots)}
			}

			// The elements are from the kernel, where another program may have changed them.
			if slot < len(rules[f].Slots) {
				rules[f].Slots[slot] = pod
			}
		}
	}

	return err
}

func (k *netfilter) replace(rules Ruleset, s settings) error {
	k.active = []table{k.ipv4}
	hadIPv6, err := k.ipv6.Exists()
	if s.ipv6.IsValid() {
		k.active = append(k.active, table{Table: k.ipv6.Table, ranges: k.ipv4.embedIn(s.ipv6)})
	} else if hadIPv6 {
		err = k.ipv6.Delete()
	}

	for _, t := range k.active {
		declare := func(l *nft.Layout) {
			layout{Layout: l, Family: t.family(), ranges: t.ranges, settings: s}.declare()
		}
		err = errors.Join(err, t.Replace(declare, contents(rules, t.ranges).add))
	}

	return err
}

func (k *netfilter) update(d delta) (err error) {
	for _, t := range k.active {
		c := d.changesIn(t.ranges)
		err = errors.Join(err, t.Update(c.remove, c.add))
	}

	return err
}

func (k *netfilter) intact(rules Ruleset) (bool, error) {
	// This agent has programmed nothing yet.
	if k.active == nil {
		return k.isAsInherited(rules)
	}

	for _, t := range k.active {
		if ok, err := t.IsIntact(contents(rules, t.ranges).add); !ok {
			return false, err
		}
	}

	return true, nil
}

// isAsInherited reports whether the tables of the previous agent still have their pods and were not
// flushed. Their layout is unknown, because that agent may have had another version.
func (k *netfilter) isAsInherited(rules Ruleset) (bool, error) {
	have, exists, err := k.read()
	if err != nil || !exists {
		return false, err
	}

	// A flush empties the chains but leaves the maps, so the slots alone would not show it.
	entry, err := k.ipv4.Rules("prerouting")

	return len(entry) > 0 && maps.EqualFunc(have, rules, Balance.equal), err
}

// findSlotMap returns the slot map with a name.
func findSlotMap(name string) (_ slotMap, ok bool) {
	for _, m := range listSlotMaps() {
		if m.name() == name {
			return m, true
		}
	}

	return slotMap{}, false
}

// contents returns the elements of a table with the given rules.
func contents(rules Ruleset, r ranges) *changes {
	all := newChanges()
	for f, b := range rules {
		if r.isOfFamily(f.IP) {
			all.change(f, nil, &b)
		}
	}

	// A pod that reaches itself through a service must be masqueraded. nftables cannot compare source and destination,
	// so a set has each address paired with itself.
	for ip := range addressesOf(r.subnet) {
		all.add.Put(setHairpin, nftables.SetElement{Key: append(ip.AsSlice(), ip.AsSlice()...)})
	}

	return all
}

// addressesOf yields the addresses of a subnet, at most the first 8192. The limit only keeps an unexpectedly large
// subnet from filling the set: that of a node has 256 addresses.
func addressesOf(subnet netip.Prefix) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		ip := subnet.Masked().Addr()
		for range min(1<<(subnet.Addr().BitLen()-subnet.Bits()), 1<<13) {
			if !yield(ip) {
				return
			}

			ip = ip.Next()
		}
	}
}
