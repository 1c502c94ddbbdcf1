//go:build linux

package announce

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/google/nftables"
	"github.com/hashicorp/go-hclog"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// machine configures the addresses and the firewall of the node. Only findConflicts may run at
// the same time as other methods.
type machine struct {
	netlink    *netlink.Handle
	table      *nft.Table
	neighbours *neighbours
	path       string // file in which held is saved for the next agent
	held       owners // addresses that we have added, or are about to add
}

func openMachine(runDir string, log hclog.Logger) (*machine, error) {
	m := &machine{path: filepath.Join(runDir, "external-addresses.json")}

	var err error
	if m.netlink, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}

	if m.table, err = nft.Open(nftables.TableFamilyINet, tableName); err != nil {
		m.netlink.Close()
		return nil, err
	}

	m.neighbours = openNeighbours()
	if m.held, _, err = statefile.Read[owners](m.path); err != nil {
		resetErr := m.reset()
		log.Warn("saved external addresses not read; taking them again", "error", errors.Join(err, resetErr))
	}

	return m, nil
}

// reset removes the addresses of the previous agent when its file cannot be read. It finds them in the firewall table.
// If they stayed, they would count as addresses of the machine itself, never be removed, and lose their firewall.
func (m *machine) reset() (err error) {
	if m.held, err = listProtected(m.table); err != nil {
		return err
	}

	if _, err := m.hold(nil); err != nil {
		return err
	}

	return statefile.Remove(m.path)
}

func (m *machine) close() {
	m.neighbours.close()
	m.table.Close()
	m.netlink.Close()
}

// Clean removes all external addresses and their firewall table. It is for a machine that is no
// longer a node.
func Clean(runDir string) error {
	m, err := openMachine(runDir, hclog.Default())
	if err != nil {
		return err
	}
	defer m.close()

	_, err = m.hold(nil)

	return err
}

// link is an Ethernet link in one of its networks.
type link struct {
	*netlink.LinkAttrs
	address netip.Prefix // of the node, with the length of the network
}

// observed is the state of the node's links.
type observed struct {
	addresses map[netip.Addr]netlink.Addr
	links     []link
}

// observe reads the addresses and links of the node from the kernel.
func (m *machine) observe() (observed, error) {
	state := observed{addresses: map[netip.Addr]netlink.Addr{}}

	// The kernel interrupts the listing when addresses change, as when pods start or stop.
	all, err := m.netlink.AddrList(nil, netlink.FAMILY_ALL)
	for attempt := 0; errors.Is(err, netlink.ErrDumpInterrupted) && attempt < 10; attempt++ {
		all, err = m.netlink.AddrList(nil, netlink.FAMILY_ALL)
	}

	if err != nil {
		return state, fmt.Errorf("list addresses: %w", err)
	}

	for _, a := range all {
		ip, _ := netip.AddrFromSlice(a.IP)
		bits, _ := a.Mask.Size()
		p := netip.PrefixFrom(ip.Unmap(), bits)
		state.addresses[p.Addr()] = a

		// Only networks in which an external address could lie are of interest. A temporary IPv6 address repeats the
		// network of a stable one, and a single IP, such as an external address itself, has no network.
		isTemporary := p.Addr().Is6() && a.Flags&unix.IFA_F_TEMPORARY != 0
		if isTemporary || p.IsSingleIP() || !ip.IsGlobalUnicast() {
			continue
		}

		l, err := m.netlink.LinkByIndex(a.LinkIndex)
		if err != nil {
			return state, fmt.Errorf("link of %s: %w", p, err)
		}

		if hasNeighbours(l.Attrs()) {
			state.links = append(state.links, link{LinkAttrs: l.Attrs(), address: p})
		}
	}

	return state, nil
}

func (o observed) hasAddress(address netip.Addr) bool {
	_, exists := o.addresses[address]
	return exists
}

// hasNeighbours reports whether a link is a working Ethernet link with ARP.
func hasNeighbours(attrs *netlink.LinkAttrs) bool {
	const usable = unix.IFF_UP | unix.IFF_LOWER_UP | unix.IFF_BROADCAST

	return attrs.RawFlags&(usable|unix.IFF_NOARP) == usable && len(attrs.HardwareAddr) == macSize
}

// findLinks returns the link of each address that is in a network of the node.
func (o observed) findLinks(addresses owners) map[netip.Addr]link {
	found := map[netip.Addr]link{}
	for address := range addresses {
		if i := slices.IndexFunc(o.links, func(l link) bool { return l.address.Contains(address) }); i >= 0 {
			found[address] = o.links[i]
		}
	}

	return found
}

// readStatus returns the networks of the node and its external addresses, both sorted.
func (m *machine) readStatus() (networks, held []string, err error) {
	state, err := m.observe()
	for _, l := range state.links {
		networks = append(networks, l.address.String())
	}

	for address := range m.held {
		if state.hasAddress(address) {
			held = append(held, address.String())
		}
	}

	slices.Sort(networks)
	slices.Sort(held)

	return networks, held, err
}

// hold replaces the external addresses of the node. It returns the links of those that are in a network of the node. An
// address is added to its link after the state file and the firewall have it, and is removed from the link first. So it
// is never unprotected, or unknown to the next agent.
func (m *machine) hold(want owners) (map[netip.Addr]link, error) {
	state, err := m.observe()
	if err != nil {
		return nil, err
	}

	var errs []error // of single addresses
	links := state.findLinks(want)
	next := owners{}

	for address := range links {
		_, isOurs := m.held[address]
		if state.hasAddress(address) && !isOurs {
			const advice = "remove it from the machine or from the pool"
			errs = append(errs, fmt.Errorf("%s is an address of the machine itself: %s", address, advice))
			delete(links, address)

			continue
		}

		next[address] = want[address]
	}

	for address := range m.held {
		if _, isWanted := want[address]; isWanted {
			next[address] = want[address] // even while its link is down
		} else if err := m.removeAddress(state, address); err != nil {
			return nil, err
		}
	}

	// The firewall is also repaired while the file cannot be written.
	saveErr := m.save(next)
	protectErr := protect(m.table, next)

	if err := errors.Join(saveErr, protectErr); err != nil {
		return nil, err
	}

	for address, l := range links {
		if state.hasAddress(address) {
			continue
		}

		if err := m.netlink.AddrAdd(nil, newAddress(address, l.Index)); err != nil {
			errs = append(errs, fmt.Errorf("add address %s to %s: %w", address, l.Name, err))
			delete(links, address)
		}
	}

	return links, errors.Join(errs...)
}

// removeAddress removes an address from its link, if it exists.
func (m *machine) removeAddress(state observed, address netip.Addr) error {
	existing, ok := state.addresses[address]
	if !ok {
		return nil
	}

	if err := m.netlink.AddrDel(nil, newAddress(address, existing.LinkIndex)); err != nil {
		return fmt.Errorf("remove address %s: %w", address, err)
	}

	return nil
}

// newAddress returns an address that the node does not choose for its own connections: it has
// no network, and in IPv6 it is deprecated. It skips duplicate address detection, which would take a
// second, and would fail if the previous holder still answers.
func newAddress(ip netip.Addr, linkIndex int) *netlink.Addr {
	a := &netlink.Addr{IPNet: netlink.NewIPNet(net.IP(ip.AsSlice())), LinkIndex: linkIndex}
	if ip.Is6() {
		a.Flags = unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE
		a.PreferedLft = 0
		a.ValidLft = math.MaxInt32
	}

	return a
}

// save writes the state file, and sets m.held only if that succeeds.
func (m *machine) save(held owners) error {
	if maps.Equal(held, m.held) {
		return nil
	}

	err := statefile.Write(m.path, held)
	if err == nil {
		m.held = held
	}

	return err
}

// findConflicts asks the neighbours for the addresses.
func (m *machine) findConflicts(addresses owners) (conflicts, error) {
	if len(addresses) == 0 {
		return nil, nil
	}

	state, err := m.observe()
	if err != nil {
		return nil, err
	}

	return m.neighbours.probe(state.findLinks(addresses), m.hasMAC)
}

// hasMAC reports whether a link of the node has the MAC address. A node with two links to one
// switch answers its own probes.
func (m *machine) hasMAC(mac net.HardwareAddr) bool {
	// After an error, the node may take its own answer for a conflict. That is safe, because resolveConflicts then asks
	// a server whether the node may hold the address.
	all, _ := m.netlink.LinkList()
	return slices.ContainsFunc(all, func(l netlink.Link) bool { return slices.Equal(l.Attrs().HardwareAddr, mac) })
}
