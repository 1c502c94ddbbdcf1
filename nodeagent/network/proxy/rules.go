//go:build linux

package proxy

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/cloudmetadata"
)

// Protocol is an IP protocol number.
type Protocol uint8

// Protocols of a frontend.
const (
	// Any is that of a virtual IP with all_ports. Its frontend and its pods have the port 0.
	Any Protocol = 0
	TCP Protocol = 6
	UDP Protocol = 17
)

func (p Protocol) String() string {
	if p == UDP {
		return "udp"
	}

	return "tcp"
}

// Frontend is an address that clients connect to: a port of a virtual IP or an external
// address, or a port of the node if the IP is unspecified. With the protocol Any, it is all ports
// of a virtual IP that have no frontend of their own.
type Frontend struct {
	IP       netip.Addr
	Protocol Protocol
	Port     uint16
}

func (f Frontend) String() string {
	if f.Protocol == Any {
		return fmt.Sprintf("%s/all", f.IP)
	}

	if f.IP == netip.IPv4Unspecified() {
		return fmt.Sprintf("node:%d/%s", f.Port, f.Protocol)
	}

	return fmt.Sprintf("%s/%s", netip.AddrPortFrom(f.IP, f.Port), f.Protocol)
}

func (f Frontend) compare(g Frontend) int {
	return cmp.Or(f.IP.Compare(g.IP), cmp.Compare(f.Port, g.Port), cmp.Compare(f.Protocol, g.Protocol))
}

// Balance distributes the connections of a frontend over pods. Each connection uses one
// slot, chosen at random or, if Sticky, by the hash of the client's address.
type Balance struct {
	Sticky   bool
	Slots    []netip.AddrPort // empty: connections are refused
	Draining []netip.AddrPort // pods that keep their connections but get no new ones
}

// IsClosed reports whether connections are refused.
func (b Balance) IsClosed() bool { return len(b.Slots) == 0 }

func (b Balance) equal(o Balance) bool {
	return b.Sticky == o.Sticky && slices.Equal(b.Slots, o.Slots) && slices.Equal(b.Draining, o.Draining)
}

// hasPod reports whether the pod may keep its connections.
func (b Balance) hasPod(pod netip.AddrPort) bool {
	return slices.Contains(b.Slots, pod) || slices.Contains(b.Draining, pod)
}

// Ruleset has the balance of each frontend.
type Ruleset map[Frontend]Balance

// String lists the frontends with the shares of their pods, sorted.
func (r Ruleset) String() string {
	var out strings.Builder
	for _, f := range slices.SortedFunc(maps.Keys(r), Frontend.compare) {
		fmt.Fprintf(&out, "%s %s\n", f, r[f])
	}

	return out.String()
}

func (b Balance) String() string {
	if b.IsClosed() {
		return "rejected"
	}

	var out strings.Builder
	if b.Sticky {
		out.WriteString("by client ")
	}

	shares := b.shares()
	for i, pod := range slices.SortedFunc(maps.Keys(shares), netip.AddrPort.Compare) {
		if i > 0 {
			out.WriteString(", ")
		}

		fmt.Fprintf(&out, "%s %d/%d", pod, shares[pod], len(b.Slots))
	}

	for _, pod := range b.Draining {
		fmt.Fprintf(&out, ", %s draining", pod)
	}

	return out.String()
}

func (b Balance) shares() map[netip.AddrPort]int {
	shares := map[netip.AddrPort]int{}
	for _, pod := range b.Slots {
		shares[pod]++
	}

	return shares
}

// unspecifiedOf returns the address of node ports in the family of a.
func unspecifiedOf(a netip.Addr) netip.Addr {
	if a.Is6() {
		return netip.IPv6Unspecified()
	}

	return netip.IPv4Unspecified()
}

// planner computes the frontends of one node.
type planner struct {
	node string
	pods netip.Prefix // IPv4 range of all pods of the cluster
	ipv6 netip.Prefix // an IPv6 address is this prefix followed by the IPv4 address; not valid without IPv6
}

// otherPorts stands for the name of a port, and selects those that a service with all_ports does not list.
const otherPorts = ""

// planService returns the frontends of one service. have has the current ones: a slot
// only moves if its pod is gone or has too many slots.
func (p planner) planService(service *api.Service, endpoints []*api.Endpoints, have Ruleset) Ruleset {
	want := Ruleset{}
	spec := service.Effective
	isSticky := spec.Affinity == api.AffinityClientIP

	names := slices.Sorted(maps.Keys(spec.Ports))
	if api.Deref(spec.AllPorts) {
		names = append(names, otherPorts)
	}

	for _, name := range names {
		port := spec.Ports[name]
		protocol := TCP

		switch {
		case name == otherPorts:
			protocol = Any
		case port.Protocol == "udp":
			protocol = UDP
		}

		add := func(ip netip.Addr, number int, to targets) {
			if ip.Is6() {
				if !p.ipv6.IsValid() {
					return
				}

				to = targets{ready: p.toIPv6(to.ready), draining: p.toIPv6(to.draining)}
			}

			f := Frontend{IP: ip, Protocol: protocol, Port: uint16(number)}
			slots := assignSlots(have[f].Slots, to.ready, slotCountOf(len(to.ready), isSticky), f)
			want[f] = Balance{Sticky: isSticky, Slots: slots, Draining: to.draining}
		}

		inside, outside := p.selectTargets(spec, endpoints, name)

		// A service without a virtual IP fails to parse here, and gets no such frontend.
		if vip, _ := netip.ParseAddr(spec.IP); vip.Is4() {
			add(vip, port.Port, inside)
			add(api.EmbedIPv4(p.ipv6, vip), port.Port, inside)
		}

		if name == otherPorts {
			continue // only listed ports are published outside the cluster
		}

		for _, external := range spec.ExternalAddresses() {
			add(external, port.Port, outside)
		}

		if port.NodePort != nil {
			add(netip.IPv4Unspecified(), *port.NodePort, outside)
			add(netip.IPv6Unspecified(), *port.NodePort, outside)
		}
	}

	return want
}

// targets are the pods that get new connections, and those that only keep theirs.
type targets struct{ ready, draining []netip.AddrPort }

// selectTargets returns the targets of a port: inside for the virtual IP, and outside for node
// ports and external addresses.
func (p planner) selectTargets(
	spec api.ServiceSpec, endpoints []*api.Endpoints, port string,
) (inside, outside targets) {
	inside.ready, inside.draining = listBackends(endpoints, port, "")
	if len(inside.ready) == 0 {
		inside = targets{ready: inside.draining} // a draining pod is better than none
	}

	// Only a pod on this node sees the address of an outside client. Without one, a masqueraded connection is better
	// than none.
	if api.Deref(spec.KeepClientAddress) {
		if local, _ := listBackends(endpoints, port, p.node); len(local) > 0 {
			// The pods on other nodes count as draining, so that their connections survive when a local pod becomes
			// ready.
			isLocal := func(pod netip.AddrPort) bool { return slices.Contains(local, pod) }
			others := slices.DeleteFunc(slices.Concat(inside.ready, inside.draining), isLocal)

			return inside, targets{ready: local, draining: others}
		}
	}

	return inside, inside
}

// toIPv6 returns the IPv6 addresses of pods. Pods with host_network have none.
func (p planner) toIPv6(pods []netip.AddrPort) (out []netip.AddrPort) {
	for _, pod := range pods {
		if p.pods.Contains(pod.Addr()) {
			out = append(out, netip.AddrPortFrom(api.EmbedIPv4(p.ipv6, pod.Addr()), pod.Port()))
		}
	}

	return out
}

// listBackends returns the addresses behind a service port, sorted. A pod that is in two endpoint slices, because it
// moves from one to the other, is draining only if both say so. Fallback pods, which run but are not ready, count as
// ready: a service with all_ports uses them while no pod is ready. If node is not empty, only its pods count.
func listBackends(all []*api.Endpoints, port, node string) (ready, draining []netip.AddrPort) {
	isDraining := map[netip.AddrPort]bool{}
	for _, s := range all {
		for _, e := range s.Spec.Addresses {
			if node != "" && e.Node != node {
				continue
			}

			ip, err := netip.ParseAddr(e.IP)
			number := e.Ports[port]

			// Nodes report these addresses. A forged one must not lead clients to loopback or a metadata service.
			canBePod := ip.Is4() && ip.IsGlobalUnicast() && !cloudmetadata.Contains(ip) // the servers check that too
			hasPort := port == otherPorts || (1 <= number && number <= 65535)

			if err != nil || !canBePod || !hasPort {
				continue
			}

			pod := netip.AddrPortFrom(ip, uint16(number))
			wasDraining, isSeen := isDraining[pod]
			isReadyElsewhere := isSeen && !wasDraining
			// A fallback endpoint always has Draining set too, but must get new connections here.
			isDraining[pod] = e.Draining && !e.Fallback && !isReadyElsewhere
		}
	}

	for pod, d := range isDraining {
		if d {
			draining = append(draining, pod)
		} else {
			ready = append(ready, pod)
		}
	}

	slices.SortFunc(ready, netip.AddrPort.Compare)
	slices.SortFunc(draining, netip.AddrPort.Compare)

	return ready, draining
}
