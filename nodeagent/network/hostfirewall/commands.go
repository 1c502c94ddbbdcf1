//go:build linux

package hostfirewall

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/google/nftables"
)

// The functions of this file return shell commands that add openings to one kind of firewall.

func formatUFW(openings []opening) (commands []string) {
	verbs := map[nftables.ChainHook]string{input: "allow", forward: "route allow", output: "allow out"}

	for _, o := range openings {
		command := "ufw " + verbs[o.hook] + formatNetwork(" from ", o.from)

		switch {
		case o.protocol == "":
			command += formatNetwork(" to ", o.to)
		case o.to.IsValid():
			command += formatNetwork(" to ", o.to) + " port " + o.formatPorts() + " proto " + o.protocol
		default:
			command += " " + o.formatPorts() + "/" + o.protocol
		}

		commands = append(commands, command)
	}

	return commands
}

// formatFirewalld puts the pods into the zone trusted, which covers all that they send. Packets from other zones
// to them need a policy. firewalld does not filter outgoing packets unless an operator has added a policy for that.
func formatFirewalld(openings []opening) []string {
	const (
		permanent = "firewall-cmd --permanent"
		policy    = permanent + " --policy=clusterd"
	)

	var ports, sources strings.Builder
	for _, o := range openings {
		switch {
		case o.hook == forward:
			sources.WriteString(formatNetwork(" --add-source=", o.from))
		case o.hook == input && !o.from.IsValid():
			for _, port := range o.ports {
				fmt.Fprintf(&ports, " --add-port=%d/%s", port, o.protocol)
			}
		}
	}

	return []string{
		permanent + ports.String(),
		permanent + " --zone=trusted" + sources.String(),
		permanent + " --new-policy=clusterd",
		policy + " --add-ingress-zone=ANY",
		policy + " --add-egress-zone=trusted",
		policy + " --set-target=ACCEPT",
		"firewall-cmd --reload",
	}
}

// formatIptables names the backend, "nft" or "legacy", because the program iptables may be either.
func formatIptables(backend, table string, openings []opening) (commands []string) {
	programs := map[nftables.TableFamily]string{
		nftables.TableFamilyIPv4: "iptables-",
		nftables.TableFamilyIPv6: "ip6tables-",
	}

	for _, o := range openings {
		command := programs[o.family] + backend
		if table != filterTable {
			command += " -t " + table
		}

		command += " -I " + iptablesChains[o.hook] + formatNetwork(" -s ", o.from) + formatNetwork(" -d ", o.to)
		if o.protocol != "" {
			command += " -p " + o.protocol + " -m multiport --dports " + o.formatPorts()
		}

		commands = append(commands, command+" -j ACCEPT")
	}

	return commands
}

var familyNames = map[nftables.TableFamily]string{
	nftables.TableFamilyIPv4: "ip",
	nftables.TableFamilyIPv6: "ip6",
	nftables.TableFamilyINet: "inet",
}

func formatNFT(chain *nftables.Chain, openings []opening) (commands []string) {
	for _, o := range openings {
		header := " " + familyNames[o.family]

		command := "nft insert rule " + formatChain(chain) +
			formatNetwork(header+" saddr ", o.from) + formatNetwork(header+" daddr ", o.to)
		if o.protocol != "" {
			command += " " + o.protocol + " dport '{ " + o.formatPorts() + " }'"
		}

		commands = append(commands, command+" accept")
	}

	return commands
}

// formatChain returns the name of a chain as nft expects it, such as "inet filter forward".
func formatChain(c *nftables.Chain) string {
	return familyNames[c.Table.Family] + " " + c.Table.Name + " " + c.Name
}

// formatNetwork returns an option with a network as its value, or "" if the network is zero.
func formatNetwork(option string, network netip.Prefix) string {
	switch {
	case !network.IsValid():
		return ""
	case network.IsSingleIP():
		return option + network.Addr().String()
	}

	return option + network.String()
}

func (o opening) formatPorts() string {
	var ports []string
	for _, port := range o.ports {
		ports = append(ports, strconv.Itoa(int(port)))
	}

	return strings.Join(ports, ",")
}
