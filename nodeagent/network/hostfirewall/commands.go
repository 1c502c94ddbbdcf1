//go:build linux

package hostfirewall

import (
	"github.com/google/nftables"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/firewall"
)

// The functions of this file return shell commands that add openings to one kind of firewall.

// formatIptables names the backend, "nft" or "legacy", because the program iptables may be either.
func formatIptables(backend, table string, openings []firewall.Opening) (commands []string) {
	programs := map[nftables.TableFamily]string{
		nftables.TableFamilyIPv4: "iptables-",
		nftables.TableFamilyIPv6: "ip6tables-",
	}

	for _, o := range openings {
		command := programs[locate(o).family] + backend
		if table != filterTable {
			command += " -t " + table
		}

		command += " -I " + iptablesChains[locate(o).hook] +
			firewall.FormatNetwork(" -s ", o.From) + firewall.FormatNetwork(" -d ", o.To)
		if o.Protocol != "" {
			command += " -p " + o.Protocol + " -m multiport --dports " + o.FormatPorts()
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

func formatNFT(chain *nftables.Chain, openings []firewall.Opening) (commands []string) {
	for _, o := range openings {
		header := " " + familyNames[locate(o).family]

		command := "nft insert rule " + formatChain(chain) +
			firewall.FormatNetwork(header+" saddr ", o.From) + firewall.FormatNetwork(header+" daddr ", o.To)
		if o.Protocol != "" {
			command += " " + o.Protocol + " dport '{ " + o.FormatPorts() + " }'"
		}

		commands = append(commands, command+" accept")
	}

	return commands
}

// formatChain returns the name of a chain as nft expects it, such as "inet filter forward".
func formatChain(c *nftables.Chain) string {
	return familyNames[c.Table.Family] + " " + c.Table.Name + " " + c.Name
}
