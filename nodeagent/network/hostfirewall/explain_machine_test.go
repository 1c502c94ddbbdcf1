//go:build linux && !short

package hostfirewall

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

const (
	dnsQueries    = network.TrafficDNS
	forwarded     = network.TrafficForwarded
	forwardedIPv6 = network.TrafficForwardedIPv6
	toPods        = network.TrafficToPods
)

func startPair(t *testing.T) (n, other *node) {
	nodes := startNodes(t, networktest.New(t, 2)...)
	nodes[0].open(t, true)

	return nodes[0], nodes[1]
}

func TestCommandsCureUFW(t *testing.T) {
	t.Parallel()

	n, other := startPair(t)
	ufw := installed.EnableUFW(t, namespaceOf(n.Machine))

	ufw.Run(t, n.awaitCure(t, "ufw", dnsQueries, forwarded, forwardedIPv6))
	n.requireTraffic(t, other)

	ufw.Run(t, "ufw default deny outgoing")
	ufw.Run(t, n.awaitCure(t, "ufw", toPods))
	n.requireTraffic(t, other)
}

func TestCommandsCureFirewalld(t *testing.T) {
	t.Parallel()

	n, other := startPair(t)
	firewalld := installed.StartFirewalld(t, namespaceOf(n.Machine))

	firewalld.Run(t, n.awaitCure(t, "firewalld", dnsQueries, forwarded, forwardedIPv6))
	n.requireTraffic(t, other)
}

func TestCommandsCurePlainRules(t *testing.T) {
	t.Parallel()
	testkit.Require(t, installed.Programs)

	for name, test := range map[string]struct {
		rules    string
		firewall string
		blocked  []network.Traffic
	}{
		"a policy for forwarding": {
			rules:    `nft 'table inet host { chain transit { type filter hook forward priority 7; policy drop; }; }'`,
			firewall: "chain inet host transit",
			blocked:  []network.Traffic{forwarded, forwardedIPv6},
		},
		"a reject behind a jump, beside a harmless chain": {
			rules: `nft 'table ip host { chain deny { reject; }
				chain count { type filter hook forward priority -5; counter; }
				chain transit { type filter hook forward priority 0; jump deny; }; }'`,
			firewall: "chain ip host transit",
			blocked:  []network.Traffic{forwarded},
		},
		"only IPv6": {
			rules:    "ip6tables -A FORWARD -j REJECT",
			firewall: "chain ip6 filter FORWARD",
			blocked:  []network.Traffic{forwardedIPv6},
		},
		"only DNS by UDP": {
			rules:    "iptables -A INPUT -i pod+ -p udp --dport 53 -j REJECT",
			firewall: "chain ip filter INPUT",
			blocked:  []network.Traffic{dnsQueries},
		},
		"only DNS by TCP": {
			rules:    "iptables -t mangle -A INPUT -i pod+ -p tcp --dport 53 -j DROP",
			firewall: "chain ip mangle INPUT",
			blocked:  []network.Traffic{dnsQueries},
		},
		"new connections of the node": {
			rules:    "iptables -A OUTPUT -o pod+ -m conntrack --ctstate NEW -j DROP",
			firewall: "chain ip filter OUTPUT",
			blocked:  []network.Traffic{toPods},
		},
		"a rule of the operator beside Docker": {
			rules:    "iptables -N DOCKER-USER; iptables -A DOCKER-USER -j REJECT; iptables -I FORWARD -j DOCKER-USER",
			firewall: "chain ip filter FORWARD of Docker",
			blocked:  []network.Traffic{forwarded},
		},
		"the legacy backend": {
			rules:    "iptables-legacy -A FORWARD -j REJECT",
			firewall: "iptables-legacy",
			blocked:  []network.Traffic{forwarded},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			n, other := startPair(t)
			n.runIptables(t, test.rules)
			n.runIptables(t, n.awaitCure(t, test.firewall, test.blocked...))
			n.requireTraffic(t, other)
		})
	}
}

func TestCommandsUseIptablesWhereItIsInstalled(t *testing.T) {
	testkit.Require(t, installed.Programs)

	n, other := startPair(t)
	n.runIptables(t, "iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -p udp --dport 53 -j REJECT")
	t.Setenv("PATH", strings.TrimSpace(n.runIptables(t, "echo $PATH")))

	script := n.awaitCure(t, "chain ip filter INPUT", dnsQueries)
	if !strings.HasPrefix(script, "iptables-nft ") {
		t.Errorf("got %q, want commands of iptables", script)
	}

	n.runIptables(t, script+"; iptables -S")
	n.requireTraffic(t, other)
}

func TestLossWithoutFirewallIsExplained(t *testing.T) {
	t.Parallel()

	n := startNodes(t, networktest.New(t, 1)...)[0]
	n.open(t, true)
	n.awaitBlocked(t)

	n.Shell(t, "ip rule add from %s to %[1]s prohibit", pods)
	n.awaitBlocked(t, forwarded)

	if got := n.Explain([]network.Traffic{forwarded}); !strings.Contains(got, "ip rule") || n.Exist() {
		t.Errorf("got %q and a firewall: %t, want advice about ip rule and no firewall", got, n.Exist())
	}
}
