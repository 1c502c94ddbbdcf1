//go:build linux

// Package connections ends TCP connections whose peer is gone. A machine without power sends no reset, so a program
// that waits for its answer would wait for hours. Table is the mechanism. Reaper applies it to dead nodes, and
// RoleEnforcer to pods that are no longer the primary or a standby.
//
// Deleting a conntrack entry wakes no such program, so the sockets themselves are aborted. Reaper probes the node
// first, because one that only the servers have lost keeps its connections.
package connections

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"

	"github.com/ti-mo/conntrack"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Namespaces runs functions in the network namespaces of a node.
type Namespaces interface {
	// RunInNode calls f in the node's own namespace, which the edge and pods with host_network use.
	RunInNode(f func() error) error
	// RunInPods calls f in the namespace of each other pod, one at a time, also after an error.
	RunInPods(f func() error) error
}

// Selector selects connections by their peer. The peer of a connection to a service is the pod behind it.
type Selector func(peer netip.AddrPort) bool

// ServiceSelector selects connections through services by the address that the client has used, and by their pod.
type ServiceSelector func(frontend, pod netip.AddrPort) bool

func (s Selector) ofServices() ServiceSelector {
	return func(_, pod netip.AddrPort) bool { return s(pod) }
}

// Table has the TCP connections of a node and its pods. Use NewTable.
type Table struct {
	namespaces Namespaces
	destroy    func(socket) error
}

// NewTable returns the connections in the namespaces.
func NewTable(namespaces Namespaces) *Table {
	return &Table{namespaces: namespaces, destroy: destroySocket}
}

// End aborts the selected connections in both directions, and returns the number of their sockets. Programs that
// wait on one get an error. Clients outside the node get a reset when they next send.
func (t *Table) End(isSelected Selector) (ended int, err error) {
	flows, err := t.listTranslated(isSelected.ofServices())
	if err != nil {
		return 0, err
	}

	return t.end(isSelected, flows)
}

// EndThroughServices is End for connections through services. Direct ones to the same pods stay, such as those of
// replication.
func (t *Table) EndThroughServices(isSelected ServiceSelector) (ended int, err error) {
	flows, err := t.listTranslated(isSelected)
	if err != nil || len(flows) == 0 {
		return 0, err
	}

	return t.end(func(netip.AddrPort) bool { return false }, flows)
}

// end aborts the sockets of the flows, and those whose peer is selected.
func (t *Table) end(isSelected Selector, flows map[addresses]conntrack.Flow) (ended int, err error) {
	remaining := map[uint64]bool{} // by inode

	abortSockets := func() error {
		sockets, err := selectSockets(isSelected, flows)
		ended += len(sockets)

		for _, s := range sockets {
			// A kernel without CONFIG_INET_DIAG_DESTROY refuses this. disconnectSockets then aborts the socket in
			// another way, and reports its own errors.
			if err := t.destroy(s); err != nil {
				remaining[uint64(s.INode)] = true
			}
		}

		return err
	}

	podsErr := t.namespaces.RunInPods(abortSockets)
	nodeErr := t.namespaces.RunInNode(abortSockets)

	if err := errors.Join(podsErr, nodeErr, disconnectSockets(remaining)); err != nil {
		return ended, err // the next attempt needs the flows
	}

	return ended, t.deleteFlows(flows)
}

// Verify makes the selected connections of pods send a packet. A peer that no longer has the connection answers
// with a reset, which ends it. Intact connections are not affected.
func (t *Table) Verify(isSelected Selector) error {
	flows, err := t.listTranslated(isSelected.ofServices())
	if err != nil {
		return err
	}

	return t.namespaces.RunInPods(func() error {
		sockets, err := selectSockets(isSelected, flows)

		for _, s := range sockets {
			// A socket that is still connecting already sends packets, because it repeats its SYN.
			if s.State != netlink.TCP_SYN_SENT {
				err = cmp.Or(err, injectKeepalive(s.addresses))
			}
		}

		return err
	})
}

// addresses identify a connection as its socket sees it.
type addresses struct{ local, remote netip.AddrPort }

// listTranslated returns the connections through services to the selected peers. It leaves out unanswered ones,
// which the service proxy sends to another pod.
func (t *Table) listTranslated(isSelected ServiceSelector) (map[addresses]conntrack.Flow, error) {
	var all []conntrack.Flow

	err := t.withConntrack(func(c *conntrack.Conn) (err error) {
		all, err = c.DumpFilter(conntrack.NewFilter().Status(conntrack.StatusDstNAT|conntrack.StatusSeenReply), nil)
		return err
	})

	flows := map[addresses]conntrack.Flow{}

	for _, flow := range all {
		request := flow.TupleOrig
		peer := netip.AddrPortFrom(flow.TupleReply.IP.SourceAddress, flow.TupleReply.Proto.SourcePort)
		isCandidate := flow.Status.DstNAT() && flow.Status.SeenReply() // Linux before 5.15 ignores the filter

		client := addresses{
			local:  netip.AddrPortFrom(request.IP.SourceAddress, request.Proto.SourcePort),
			remote: netip.AddrPortFrom(request.IP.DestinationAddress, request.Proto.DestinationPort),
		}

		if isCandidate && request.Proto.Protocol == unix.IPPROTO_TCP && isSelected(client.remote, peer) {
			flows[client] = conntrack.Flow{Zone: flow.Zone, TupleOrig: request, TupleReply: flow.TupleReply}
		}
	}

	return flows, err
}

func (t *Table) deleteFlows(flows map[addresses]conntrack.Flow) error {
	return t.withConntrack(func(c *conntrack.Conn) error {
		for _, flow := range flows {
			if err := c.Delete(flow); err != nil && !errors.Is(err, unix.ENOENT) {
				return err
			}
		}

		return nil
	})
}

func (t *Table) withConntrack(use func(*conntrack.Conn) error) error {
	err := t.namespaces.RunInNode(func() error {
		c, err := conntrack.Dial(nil)
		if err != nil {
			return err
		}
		defer c.Close()

		return use(c)
	})
	if err != nil {
		return fmt.Errorf("access the conntrack table: %w", err)
	}

	return nil
}
