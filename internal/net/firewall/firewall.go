// Package firewall describes what the firewall of a machine must accept, and formats the commands for ufw and
// firewalld. clusterd install and the nodes thus give the same advice.
package firewall

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// Direction is the way of a packet through a machine.
type Direction string

// The directions.
const (
	Input   Direction = "input"
	Forward Direction = "forward"
	Output  Direction = "output"
)

// Opening describes packets that a firewall must accept. Zero fields match all packets.
type Opening struct {
	Direction Direction
	From, To  netip.Prefix
	Protocol  string
	Ports     []uint16 // of the destination; they need a protocol
}

// ListPodOpenings returns the openings for DNS and for the forwarded packets of pods. The first network is that of
// IPv4.
func ListPodOpenings(resolver netip.AddrPort, networks ...netip.Prefix) (openings []Opening) {
	for _, protocol := range []string{"tcp", "udp"} {
		openings = append(openings, Opening{
			Direction: Input,
			From:      networks[0],
			To:        netip.PrefixFrom(resolver.Addr(), resolver.Addr().BitLen()),
			Protocol:  protocol,
			Ports:     []uint16{resolver.Port()},
		})
	}

	for _, pods := range networks {
		openings = append(openings, Opening{Direction: Forward, From: pods}, Opening{Direction: Forward, To: pods})
	}

	return openings
}

// FormatUFW returns the commands that add openings to ufw.
func FormatUFW(openings []Opening) (commands []string) {
	verbs := map[Direction]string{Input: "allow", Forward: "route allow", Output: "allow out"}

	for _, o := range openings {
		command := "ufw " + verbs[o.Direction] + FormatNetwork(" from ", o.From)

		switch {
		case o.Protocol == "":
			command += FormatNetwork(" to ", o.To)
		case o.To.IsValid() || o.From.IsValid():
			command += cmp.Or(
				FormatNetwork(" to ", o.To),
				" to any",
			) + " port " + o.FormatPorts() + " proto " + o.Protocol
		default:
			command += " " + o.FormatPorts() + "/" + o.Protocol
		}

		commands = append(commands, command)
	}

	return commands
}

// FormatFirewalld puts the pods into the zone trusted, which covers all that they send. Packets from other zones
// to them need a policy. firewalld does not filter outgoing packets unless an operator has added a policy for that.
func FormatFirewalld(openings []Opening) []string {
	const (
		permanent = "firewall-cmd --permanent"
		policy    = permanent + " --policy=clusterd"
	)

	var commands []string
	var sources string

	for _, o := range openings {
		if o.Direction == Forward {
			sources += FormatNetwork(" --add-source=", o.From)
		}

		// An opening with a destination is for packets of pods, such as DNS, which the zone trusted covers.
		if o.Direction != Input || o.To.IsValid() {
			continue
		}

		command := permanent

		for _, port := range o.Ports {
			if o.From.IsValid() {
				command += fmt.Sprintf(" --add-rich-rule='rule family=ipv4 %s port port=%d protocol=%s accept'",
					FormatNetwork("source address=", o.From), port, o.Protocol)
			} else {
				command += fmt.Sprintf(" --add-port=%d/%s", port, o.Protocol)
			}
		}

		commands = append(commands, command)
	}

	if sources != "" {
		commands = append(commands,
			permanent+" --zone=trusted"+sources,
			permanent+" --new-policy=clusterd",
			policy+" --add-ingress-zone=ANY",
			policy+" --add-egress-zone=trusted",
			policy+" --set-target=ACCEPT")
	}

	return append(commands, "firewall-cmd --reload")
}

// FormatNetwork returns an option with a network as its value, or "" if the network is zero.
func FormatNetwork(option string, network netip.Prefix) string {
	switch {
	case !network.IsValid():
		return ""
	case network.IsSingleIP():
		return option + network.Addr().String()
	}

	return option + network.String()
}

// FormatPorts returns the ports, separated by commas.
func (o Opening) FormatPorts() string {
	var ports []string
	for _, port := range o.Ports {
		ports = append(ports, strconv.Itoa(int(port)))
	}

	return strings.Join(ports, ",")
}
