package install

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/firewall"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

// An opening describes packets that a firewall must accept. The members of the plan are the machines that this
// installation examines. The peers are all machines of the cluster afterwards, and begin with the members in their
// order.

// firewallKind is the active firewall of a machine. Empty: none, or one that only its node can examine.
type firewallKind string

const (
	ufw       firewallKind = "ufw"
	firewalld firewallKind = "firewalld"
)

// allowRule is a rule of a firewall that accepts packets. Protocol, ports and addresses may be "any".
type allowRule struct {
	direction firewall.Direction
	protocol  string
	ports     string // such as 80,7000:8000
	to, from  string // an address or a network
	isForLink bool   // it applies to one network interface
}

// parseAllowRule reads direction, protocol, ports, destination, source and interface, which may be empty.
func parseAllowRule(words []string) allowRule {
	return allowRule{
		direction: firewall.Direction(words[0]),
		protocol:  words[1],
		ports:     words[2],
		to:        words[3],
		from:      words[4],
		isForLink: words[5] != "",
	}
}

// mayAccept reports whether a rule may accept the packets of an opening for one of its ports. Rules that deny
// are not known here: probes find those.
func (r allowRule) mayAccept(o firewall.Opening, port uint16) bool {
	// A rule for the link of a VPN or a private network may admit other machines, but not pods or visitors.
	if r.isForLink && !o.From.IsSingleIP() {
		return false
	}

	// The network of an opening is zero if it is for all addresses. Overlaps is then always false, so a rule for
	// 0.0.0.0/0 needs its own check.
	overlaps := func(text string, network netip.Prefix) bool {
		allowed := parseNetwork(text)
		return text == "any" || allowed.Bits() == 0 || allowed.Overlaps(network)
	}

	hasPort := r.ports == "any" || slices.ContainsFunc(strings.Split(r.ports, ","), func(ports string) bool {
		first, last, _ := strings.Cut(ports, ":")
		return parsePort(first) <= port && port <= parsePort(cmp.Or(last, first))
	})
	hasProtocol := r.protocol == "any" || r.protocol == o.Protocol

	return r.direction == o.Direction && hasProtocol && hasPort && overlaps(r.from, o.From) && overlaps(r.to, o.To)
}

// parsePort returns 0 for anything but a port.
func parsePort(text string) uint16 {
	number, _ := strconv.ParseUint(text, 10, 16)
	return uint16(number)
}

// findClosed returns the openings that the firewall of a machine lacks.
func (m *machine) findClosed(openings []firewall.Opening) (closed []firewall.Opening) {
	for _, o := range openings {
		isClosed := func(port uint16) bool {
			return !slices.ContainsFunc(m.allowed, func(r allowRule) bool { return r.mayAccept(o, port) })
		}

		// An opening without ports is for all of them. Port 0 stands for that, and matches a rule for "any".
		if slices.ContainsFunc(o.Ports, isClosed) || (len(o.Ports) == 0 && isClosed(0)) {
			closed = append(closed, o)
		}
	}

	return closed
}

// peer is a machine of the cluster after the installation.
type peer struct {
	name    string
	address netip.Addr
	daemons []maintenance.Daemon
	isNew   bool // it gets a daemon
}

// listPeers returns the members, and the other machines of the cluster.
func (p *plan) listPeers() (peers []peer) {
	for _, m := range p.members {
		peers = append(peers, peer{m.name, m.address, slices.Clone(m.daemons), len(m.starts) > 0})
	}

	add := func(name string, address netip.Addr, daemon maintenance.Daemon) {
		if i := slices.IndexFunc(peers, func(known peer) bool { return known.address == address }); i >= 0 {
			peers[i].daemons = append(peers[i].daemons, daemon)
		} else {
			peers = append(peers, peer{name: name, address: address, daemons: []maintenance.Daemon{daemon}})
		}
	}

	for _, s := range p.cluster.servers {
		if address, err := netip.ParseAddrPort(s.Spec.Address); err == nil {
			add(s.Meta.Name, address.Addr(), maintenance.Server)
		}
	}

	for _, node := range p.cluster.nodes {
		if address, err := netip.ParseAddr(node.Status.Address); err == nil {
			add(node.Meta.Name, address, maintenance.Node)
		}
	}

	return peers
}

// listPeerOpenings returns the openings for the connections that the installation adds to a machine. They name their
// source, so that the ports stay closed to the internet.
func listPeerOpenings(to peer, peers []peer) (openings []firewall.Opening) {
	for _, from := range peers {
		isNewPair := to.isNew || from.isNew
		if from.address == to.address || !from.address.IsValid() || !isNewPair {
			continue
		}

		ports := map[string][]uint16{}

		for _, daemon := range roles["both"] { // server and node, each once: to.daemons may have duplicates
			for _, needed := range listPorts(daemon) {
				if slices.Contains(to.daemons, daemon) && needed.isUsedBy(from.daemons) {
					ports[needed.protocol] = append(ports[needed.protocol], parsePort(needed.number))
				}
			}
		}

		// An opening without ports would open all of them. Neither list is empty: all daemons gossip over both.
		for _, protocol := range []string{"tcp", "udp"} {
			openings = append(openings, firewall.Opening{
				Direction: firewall.Input,
				From:      netip.PrefixFrom(from.address, from.address.BitLen()),
				Protocol:  protocol,
				Ports:     ports[protocol],
			})
		}
	}

	return openings
}

// routeOpenings are for HTTP and HTTPS.
var routeOpenings = []firewall.Opening{{Direction: firewall.Input, Protocol: "tcp", Ports: []uint16{80, 443}}}

// checkFirewalls adds all commands that the firewalls need to the plan, so that one round of changes is enough.
// It has two sources: the rules that were read from each member, and p.blocked, the endpoints whose probes have failed.
// Blocked traffic of pods or peers is a problem. Closed ports of routes alone are only a note.
func (p *plan) checkFirewalls() {
	peers := p.listPeers()

	for i, m := range p.members {
		var pods, routes []firewall.Opening

		if m.mustStart(maintenance.Node) && p.knowsNetworks() {
			pods = firewall.ListPodOpenings(netip.AddrPortFrom(netpolicy.Gateway, 53), p.pods)
		}

		if m.mustStart(maintenance.Node) {
			routes = m.findClosed(routeOpenings)
		}

		closed := m.findClosed(slices.Concat(pods, listPeerOpenings(peers[i], peers)))
		all := slices.Concat(closed, routes)

		// Of firewalld's rules, only the source networks are read. They show whether pods are blocked, but not whether
		// a port is open for peers. So with firewalld, only a failed probe proves that peers are blocked.
		hasFailedProbe := slices.ContainsFunc(p.blocked, func(e endpoint) bool { return e.owner == m.name })
		isKnownToBlock := hasFailedProbe || len(m.findClosed(pods)) > 0

		switch {
		case m.firewall == ufw && len(closed) > 0:
			p.problems = append(p.problems, formatAdvice(m.target+": ufw blocks the cluster", firewall.FormatUFW(all)))
		case m.firewall == ufw && len(routes) > 0:
			p.notes = append(p.notes, formatAdvice(m.target+": ufw blocks routes", firewall.FormatUFW(all)))
		case m.firewall == firewalld && isKnownToBlock:
			commands := firewall.FormatFirewalld(all)
			p.problems = append(p.problems, formatAdvice(m.target+": firewalld blocks the cluster", commands))
		}
	}

	// The peers that are not members need advice only if the probe of a running server has failed. They may then block
	// the new machines, too.
	if !slices.ContainsFunc(p.blocked, func(e endpoint) bool { return !e.isNew }) {
		return
	}

	// The other machines were not examined, and their UDP ports cannot be probed. The advice assumes that they have the
	// same firewall as the first member.
	kind := ufw
	format := firewall.FormatUFW

	if p.members[0].firewall == firewalld {
		kind = firewalld
		format = firewall.FormatFirewalld
	}

	for _, other := range peers[len(p.members):] {
		commands := format(listPeerOpenings(other, peers))
		p.problems = append(p.problems, formatAdvice(other.name+": if it has "+string(kind)+", add rules", commands))
	}
}

func formatAdvice(problem string, commands []string) string {
	return fmt.Sprintf("%s. Run there as root:\n    %s", problem, strings.Join(commands, "\n    "))
}
