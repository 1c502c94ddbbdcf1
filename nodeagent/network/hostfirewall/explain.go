//go:build linux

package hostfirewall

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/firewall"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
)

// The hooks on which firewalls filter.
const (
	input   nftables.ChainHook = unix.NF_INET_LOCAL_IN
	forward nftables.ChainHook = unix.NF_INET_FORWARD
	output  nftables.ChainHook = unix.NF_INET_LOCAL_OUT
)

// place is where packets meet a firewall.
type place struct {
	family nftables.TableFamily
	hook   nftables.ChainHook
}

var places = map[network.Traffic]place{
	network.TrafficDNS:           {nftables.TableFamilyIPv4, input},
	network.TrafficForwarded:     {nftables.TableFamilyIPv4, forward},
	network.TrafficForwardedIPv6: {nftables.TableFamilyIPv6, forward},
	network.TrafficToPods:        {nftables.TableFamilyIPv4, output},
}

// isFilteredBy reports whether a chain filters the packets of the place.
func (p place) isFilteredBy(c *nftables.Chain) bool {
	isOfFamily := c.Table.Family == p.family || c.Table.Family == nftables.TableFamilyINet
	return isOfFamily && c.Type == nftables.ChainTypeFilter && c.Hooknum != nil && *c.Hooknum == p.hook
}

// suspect is a firewall that may have stopped a probe.
type suspect struct {
	name         string
	commands     []string // let everything pass that the node needs there
	isPersistent bool     // the commands also change the saved configuration
}

// Exist reports whether the machine has any firewall besides that of the node. Chains that cannot be listed count as
// none: the answer only decides whether the node waits for its firewall check, which runs either way.
func (f *Firewalls) Exist() bool {
	chains, _ := listForeignChains(f.conn)
	return len(chains) > 0 || len(listLegacyFamilies(f.ns)) > 0
}

// Explain returns a message for people: which firewalls may block the traffic, and the commands that open them.
// It stays the same while the firewalls do.
func (f *Firewalls) Explain(blocked []network.Traffic) string {
	var kinds []string
	for _, traffic := range blocked {
		kinds = append(kinds, string(traffic))
	}

	what := strings.Join(kinds, " and ")

	suspects := f.findSuspects(blocked)
	if len(suspects) == 0 {
		return fmt.Sprintf("the machine drops %s, but no firewall was recognized: look for rules that match %s "+
			"with nft list ruleset and ip rule", what, f.cfg.Pods)
	}

	var names, commands []string

	advice := "Run as root on the node"

	for _, s := range suspects {
		names = appendNew(names, s.name)
		commands = appendNew(commands, s.commands...)

		if !s.isPersistent {
			advice = "Run as root on the node, and save the rules for the next boot"
		}
	}

	return fmt.Sprintf("a firewall (%s) blocks %s. %s: %s",
		strings.Join(names, " or "), what, advice, strings.Join(commands, "; "))
}

func appendNew(list []string, values ...string) []string {
	for _, value := range values {
		if !slices.Contains(list, value) {
			list = append(list, value)
		}
	}

	return list
}

func (f *Firewalls) findSuspects(blocked []network.Traffic) (suspects []suspect) {
	chains, _ := listForeignChains(f.conn) // without them, the advice is general
	legacy := listLegacyFamilies(f.ns)

	// One run of the commands must be enough for ufw and firewalld, so they get all openings. Most machines allow all
	// outgoing packets, so those openings are left out unless the traffic from the node to its pods is blocked.
	all := slices.DeleteFunc(f.listOpenings(), func(o firewall.Opening) bool {
		return o.Direction == firewall.Output && !slices.Contains(blocked, network.TrafficToPods)
	})

	for _, traffic := range blocked {
		at := places[traffic]
		here := slices.DeleteFunc(slices.Clone(all), func(o firewall.Opening) bool { return locate(o) != at })

		for _, chain := range chains {
			switch {
			case !at.isFilteredBy(chain):
			case chains.hasUFW(chain.Table):
				commands := firewall.FormatUFW(all)
				suspects = append(suspects, suspect{name: "ufw", commands: commands, isPersistent: true})
			case chains.hasFirewalld(chain.Table):
				commands := firewall.FormatFirewalld(all)
				suspects = append(suspects, suspect{name: "firewalld", commands: commands, isPersistent: true})
			case canStopPods(f.conn, chain, map[string]bool{}):
				suspects = append(suspects, describeChain(chain, chains.hasDocker(chain.Table), here))
			}
		}

		if slices.Contains(legacy, at.family) {
			commands := formatIptables("legacy", filterTable, here)
			suspects = append(suspects, suspect{name: "iptables-legacy", commands: commands})
		}
	}

	return suspects
}

// describeChain prefers iptables for its own chains, because older versions cannot list what nft adds.
func describeChain(chain *nftables.Chain, hasDocker bool, openings []firewall.Opening) suspect {
	s := suspect{name: "chain " + formatChain(chain), commands: formatNFT(chain, openings)}

	// Naming Docker is only a hint for the operator. Docker filters forwarded packets, so other hooks do not get it.
	if hasDocker && *chain.Hooknum == forward {
		s.name += " of Docker"
	}

	if _, err := exec.LookPath("iptables-nft"); err == nil && isOfIptables(chain) {
		s.commands = formatIptables("nft", chain.Table.Name, openings)
	}

	return s
}

// locate returns where the packets of an opening meet a firewall.
func locate(o firewall.Opening) place {
	hooks := map[firewall.Direction]nftables.ChainHook{
		firewall.Input:   input,
		firewall.Forward: forward,
		firewall.Output:  output,
	}

	if o.From.Addr().Is6() || o.To.Addr().Is6() {
		return place{nftables.TableFamilyIPv6, hooks[o.Direction]}
	}

	return place{nftables.TableFamilyIPv4, hooks[o.Direction]}
}

// listOpenings returns what the node needs. Its own tables still check the senders.
func (f *Firewalls) listOpenings() []firewall.Opening {
	openings := firewall.ListPodOpenings(f.cfg.Resolver, f.listPodNetworks()...)

	for _, ports := range []struct {
		protocol    string
		nodes, edge []uint16
	}{
		{"tcp", []uint16{f.cfg.GossipPort}, []uint16{80, 443}},
		{"udp", []uint16{f.cfg.GossipPort, api.WireGuardPort, api.VXLANPort}, []uint16{443}},
	} {
		incoming := ports.nodes
		if f.cfg.IsEdge() {
			incoming = slices.Concat(ports.edge, ports.nodes)
		}

		openings = append(openings,
			firewall.Opening{Direction: firewall.Input, Protocol: ports.protocol, Ports: incoming},
			firewall.Opening{Direction: firewall.Output, Protocol: ports.protocol, Ports: ports.nodes})
	}

	for _, pods := range f.listPodNetworks() {
		openings = append(openings, firewall.Opening{Direction: firewall.Output, To: pods})
	}

	return openings
}
