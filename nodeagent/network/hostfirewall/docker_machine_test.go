//go:build linux && !short

package hostfirewall

import (
	"fmt"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

// runIptables runs a script that finds the programs of iptables.
func (n *node) runIptables(t *testing.T, script string) string {
	t.Helper()

	return installed.Run(t, namespaceOf(n.Machine), "sh", "-ec", "export XTABLES_LOCKFILE=/run/clusterd/lock; "+script)
}

// awaitRules waits until a program lists a number of the node's rules.
func (n *node) awaitRules(t *testing.T, program string, want int) {
	t.Helper()

	testkit.EventuallyNoError(t, "the rules are up to date", func() error {
		rules := n.runIptables(t, program+" -S")
		if got := strings.Count(rules, commentPrefix); got != want {
			return fmt.Errorf("got %d rules of the node, want %d:\n%s", got, want, rules)
		}

		return nil
	})
}

func TestPodsWorkBesideDocker(t *testing.T) {
	t.Parallel()

	machines := networktest.New(t, 2)
	for _, m := range machines {
		m.Shell(t, "echo 0 >/proc/sys/net/ipv4/ip_forward")
	}

	docker := installed.StartDocker(t, installed.DockerConfig{Network: namespaceOf(machines[0])})
	nodes := startNodes(t, machines...)
	dockerFirst := nodes[0]
	nodeFirst := nodes[1]

	nodeFirst.open(t, true)
	installed.StartDocker(t, installed.DockerConfig{Network: namespaceOf(nodeFirst.Machine)})
	nodeFirst.awaitRules(t, "iptables", 3)

	stop := dockerFirst.open(t, false)
	dockerFirst.awaitCure(t, "chain ip filter FORWARD of Docker", network.TrafficForwarded)
	stop()

	before := dockerFirst.runIptables(t, "iptables -S")
	stop = dockerFirst.open(t, true)
	dockerFirst.requireTraffic(t, nodeFirst)
	nodeFirst.requireTraffic(t, dockerFirst)

	docker.Stop(syscall.SIGTERM)
	docker.Start(t)
	dockerFirst.awaitRules(t, "iptables", 3)
	dockerFirst.requireTraffic(t, nodeFirst)

	stop()

	var err error

	dockerFirst.Do(func() { err = Clean() })
	must(t, err)

	if after := dockerFirst.runIptables(t, "iptables -S"); after != before {
		t.Errorf("got after Clean:\n%s\nwant Docker's own rules:\n%s", after, before)
	}

	nodeFirst.requireOnlyPublishedPorts(t)
}

// requireOnlyPublishedPorts adds a container to the bridge of Docker, and lets a pod connect to it.
func (n *node) requireOnlyPublishedPorts(t *testing.T) {
	t.Helper()

	container := networktest.New(t, 1)[0]
	container.Serve(t, "published", 80)
	container.Serve(t, "unpublished", 81)

	n.Shell(t, "ip link add c0 up master docker0 type veth peer name c1 netns %s", namespaceOf(container))
	container.Shell(t, "ip address add 172.17.0.2/16 dev c1; ip link set c1 up; ip route add default via 172.17.0.1")
	n.runIptables(t, "iptables -A DOCKER -d 172.17.0.2 -p tcp --dport 80 -j ACCEPT")

	testkit.EventuallyNoError(t, "a pod reaches the published port", func() error {
		_, _, err := n.pods[0].Ask("tcp", "172.17.0.2:80", time.Second)
		return err
	})

	if name, _, err := n.pods[0].Ask("tcp", "172.17.0.2:81", 200*time.Millisecond); err == nil {
		t.Errorf("a pod got the answer %q, want none", name)
	}
}

func TestDockerRulesFollowChanges(t *testing.T) {
	t.Parallel()
	testkit.Require(t, installed.Programs)

	n := startNodes(t, networktest.New(t, 1)...)[0]
	stop := n.open(t, true)

	// Like Docker 27 and later.
	n.runIptables(t, "for x in iptables ip6tables; do $x -P FORWARD DROP; $x -N DOCKER-USER; done")
	n.awaitRules(t, "ip6tables", 2)
	n.awaitBlocked(t)

	for _, change := range []string{
		"iptables -D FORWARD 1",
		"iptables -F; iptables -X",
		"iptables-save -t filter | iptables-restore",
		"iptables-save -t filter | iptables-restore --noflush",
		"iptables -A FORWARD -s 10.9.0.0/16 -m comment --comment 'clusterd: from pods 10.9.0.0/16' -j ACCEPT",
	} {
		n.runIptables(t, change)
		n.awaitRules(t, "iptables", 2)
		n.awaitBlocked(t)
	}

	n.SetIPv6(netip.Prefix{})
	n.awaitRules(t, "ip6tables", 0)

	stop()
	n.open(t, false)
	n.awaitRules(t, "iptables", 0)
}
