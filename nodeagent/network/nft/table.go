//go:build linux

// Package nft programs an nftables table that has fixed rules and changing sets.
//
// Invariants:
//   - Every packet meets the rules before a change, or those after it.
//   - Everything happens in the network namespace of the thread that called Open.
package nft

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Elements has elements by the name of their set.
type Elements map[string][]nftables.SetElement

// Put adds an element for a set.
func (e Elements) Put(set string, el nftables.SetElement) { e[set] = append(e[set], el) }

// Table is one table in the kernel. Only Watch may run at the same time as other methods.
type Table struct {
	ns      netns.NsHandle
	conn    *nftables.Conn
	port    atomic.Uint32 // netlink port of conn, which identifies our own transactions
	table   *nftables.Table
	layout  *Layout             // of the last Replace
	handles map[string][]uint64 // of the layout's rules, by chain
}

// Open connects to the kernel. It does not create the table.
func Open(family nftables.TableFamily, name string) (*Table, error) {
	ns, err := netns.Get()
	if err != nil {
		return nil, fmt.Errorf("open the network namespace: %w", err)
	}

	t := &Table{ns: ns, table: &nftables.Table{Family: family, Name: name}}
	if err := t.dial(); err != nil {
		ns.Close()
		return nil, err
	}

	return t, nil
}

// dial opens a new socket. After an error, the old one may have unread answers.
func (t *Table) dial() error {
	// siblings lists the sockets of this process, whose transactions Watch ignores. Remove the old socket, because
	// another program may get its port next.
	siblings.Delete(t.senderAt(t.port.Load()))

	conn, err := nftables.New(
		nftables.AsLasting(),
		nftables.WithNetNSFd(int(t.ns)),
		nftables.WithSockOptions(t.configureSocket),
	)
	if err != nil {
		return fmt.Errorf("connect to nftables: %w", err)
	}

	if t.conn != nil {
		_ = t.conn.CloseLasting()
	}

	t.conn = conn

	return nil
}

// configureSocket enlarges the buffers of a new socket, and records its port.
func (t *Table) configureSocket(socket *netlink.Conn) error {
	// A transaction is one message, but the kernel answers each part of it. The default
	// buffers overflow at about 200 parts.
	if err := socket.SetReadBuffer(16 << 20); err != nil {
		return err
	}

	if err := socket.SetWriteBuffer(64 << 20); err != nil {
		return err
	}

	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}

	return raw.Control(func(fd uintptr) {
		if address, err := unix.Getsockname(int(fd)); err == nil {
			t.port.Store(address.(*unix.SockaddrNetlink).Pid)
		}
	})
}

// Close releases the handles to the kernel. The table keeps working.
func (t *Table) Close() {
	siblings.Delete(t.senderAt(t.port.Load()))
	_ = t.conn.CloseLasting()
	t.ns.Close()
}

// commit sends the transaction.
func (t *Table) commit() error {
	if err := t.conn.Flush(); err != nil {
		return t.abort(err)
	}

	return nil
}

// abort discards the transaction after it has failed with err.
func (t *Table) abort(err error) error {
	dialErr := t.dial()
	return fmt.Errorf("nftables table %s: %w", t.table.Name, errors.Join(err, dialErr))
}

// Exists reports whether the table exists. It is cheap.
func (t *Table) Exists() (bool, error) {
	tables, err := t.conn.ListTablesOfFamily(t.table.Family)
	if err != nil {
		return false, fmt.Errorf("list tables: %w", err)
	}

	return slices.ContainsFunc(tables, func(o *nftables.Table) bool { return o.Name == t.table.Name }), nil
}

// Read returns the elements of the wanted sets. The table must exist.
func (t *Table) Read(isWanted func(set string) bool) (Elements, error) {
	sets, err := t.conn.GetSets(t.table)
	if err != nil {
		return nil, fmt.Errorf("list sets: %w", err)
	}

	all := Elements{}
	for _, s := range sets {
		if !isWanted(s.Name) {
			continue
		}

		if all[s.Name], err = t.conn.GetSetElements(s); err != nil {
			return nil, fmt.Errorf("read set %s: %w", s.Name, err)
		}
	}

	return all, nil
}

// Rules returns the rules of a chain.
func (t *Table) Rules(chain string) ([]*nftables.Rule, error) {
	rules, err := t.conn.GetRules(t.table, &nftables.Chain{Name: chain, Table: t.table})
	if err != nil {
		return nil, fmt.Errorf("read chain %s: %w", chain, err)
	}

	return rules, nil
}

// CountPackets returns the sum of the counters in a chain.
func (t *Table) CountPackets(chain string) (n uint64, err error) {
	rules, err := t.Rules(chain)
	for _, r := range rules {
		for _, e := range r.Exprs {
			if counter, ok := e.(*expr.Counter); ok {
				n += counter.Packets
			}
		}
	}

	return n, err
}

// Replace replaces the whole table. declare adds its sets, chains and rules, and may be called twice.
//
// One transaction is not enough. A packet can pass the new chain of a hook just before the commit, and the old one
// just after it, and meet no rule at all. So a stand-in with the new rules exists while the table is replaced.
func (t *Table) Replace(declare func(*Layout), elements Elements) (err error) {
	exists, err := t.Exists()
	if err != nil {
		return t.abort(err)
	}

	if exists {
		if _, err := t.create(t.standIn(), declare, elements); err != nil {
			return err
		}
	}

	layout, err := t.create(t.table, declare, elements)

	t.queueDelete(t.standIn()) // also one that a killed agent has left

	if err := errors.Join(err, t.commit()); err != nil {
		return err
	}

	t.layout = layout
	t.handles = map[string][]uint64{}

	for chain := range layout.rules {
		if t.handles[chain], err = t.readHandles(chain); err != nil {
			return err
		}
	}

	return nil
}

func (t *Table) standIn() *nftables.Table {
	return &nftables.Table{Family: t.table.Family, Name: t.table.Name + "_next"}
}

// create creates or replaces a table in one transaction.
func (t *Table) create(table *nftables.Table, declare func(*Layout), elements Elements) (*Layout, error) {
	t.queueDelete(table)
	t.conn.AddTable(table)

	layout := &Layout{conn: t.conn, table: table, sets: map[string]*nftables.Set{}, rules: map[string]int{}}
	declare(layout)

	if layout.err != nil {
		return nil, t.abort(layout.err)
	}

	if err := layout.queue(t.conn.SetAddElements, elements); err != nil {
		return nil, t.abort(err)
	}

	// Make Watch ignore this socket now, because it may get the event before commit returns.
	siblings.Store(t.senderAt(t.port.Load()), nil)

	return layout, t.commit()
}

// Update removes elements, and then adds elements.
func (t *Table) Update(remove, add Elements) error {
	if t.layout == nil {
		return errors.New("the table was not created yet")
	}

	if err := t.layout.queue(t.conn.SetDeleteElements, remove); err != nil {
		return t.abort(err)
	}

	if err := t.layout.queue(t.conn.SetAddElements, add); err != nil {
		return t.abort(err)
	}

	return t.commit()
}

// Delete removes the table if it exists.
func (t *Table) Delete() error {
	t.layout = nil
	t.queueDelete(t.table)
	t.queueDelete(t.standIn())

	return t.commit()
}

// queueDelete adds the removal of a table to the transaction.
func (t *Table) queueDelete(table *nftables.Table) {
	t.conn.AddTable(table) // the table must exist to be deleted
	t.conn.DelTable(table)
}

// Remove removes a table from the machine's firewall if it exists.
func Remove(family nftables.TableFamily, name string) error {
	t, err := Open(family, name)
	if err != nil {
		return err
	}
	defer t.Close()

	return t.Delete()
}

// readHandles returns the handles of a chain's rules. A rule that was deleted and added
// again has another handle.
func (t *Table) readHandles(chain string) (handles []uint64, err error) {
	rules, err := t.Rules(chain)
	for _, r := range rules {
		handles = append(handles, r.Handle)
	}

	return handles, err
}

// IsIntact reports whether the table has the rules of the last Replace, and exactly the
// given elements.
func (t *Table) IsIntact(want Elements) (bool, error) {
	exists, err := t.Exists()
	if err != nil || !exists || t.layout == nil {
		return false, err
	}

	for chain, count := range t.layout.rules {
		have, err := t.readHandles(chain)
		// Replace reads t.handles after its commit. Only the count reveals a rule that was added or deleted in between.
		if err != nil || len(have) != count || !slices.Equal(have, t.handles[chain]) {
			return false, err
		}
	}

	for name, s := range t.layout.sets {
		if s.Dynamic { // packets add its elements
			continue
		}

		have, err := t.conn.GetSetElements(s)
		if err != nil {
			return false, fmt.Errorf("read set %s: %w", name, err)
		}

		if !areSameElements(have, want[name]) {
			return false, nil
		}
	}

	return true, nil
}

// areSameElements reports whether two lists have the same keys, and the same values where want has one.
// Elements of verdict maps are declared with VerdictData and without Val, so only their keys are compared.
func areSameElements(have, want []nftables.SetElement) bool {
	if len(have) != len(want) {
		return false
	}

	values := make(map[string][]byte, len(want))
	for _, e := range want {
		values[string(e.Key)] = e.Val
	}

	return !slices.ContainsFunc(have, func(e nftables.SetElement) bool {
		value, ok := values[string(e.Key)]
		hasOtherValue := value != nil && !bytes.Equal(e.Val, value)

		return !ok || hasOtherValue
	})
}
