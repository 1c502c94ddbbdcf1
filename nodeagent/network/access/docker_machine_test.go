//go:build linux

package access

import (
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/hostfirewall"
)

// The rules that let pods pass Docker's firewall open nothing that access rules or the node close.
func TestRulesApplyBesideDocker(t *testing.T) {
	c := newCluster(t)

	for _, n := range c.nodes {
		n.Shell(t, `nft 'table ip filter { chain DOCKER-USER { }
			chain FORWARD { type filter hook forward priority 0; policy drop; }; }'`)

		var (
			firewalls *hostfirewall.Firewalls
			err       error
		)

		cfg := hostfirewall.Config{Pods: podNetwork, DockerRules: true, Log: hclog.NewNullLogger()}
		n.Do(func() { firewalls, err = hostfirewall.Open(cfg) })
		must(t, err)
		firewalls.Close()
	}

	server := c.startPod(0, db)
	c.publish()
	c.expose(server) // checks the node port on both nodes

	friend := c.startPod(1, web)
	others := []*host{c.startPod(0, report), c.startPod(1, report)}
	c.rules[db] = &api.Access{From: []string{"web"}}
	c.publish()

	c.expect(allowed, friend, server.ip, 80)
	c.expect(allowed, friend, virtualIP, 8000)
	c.expect(allowed, friend, c.outside.ip, 80)

	for _, other := range others {
		c.expect(refused, other, server.ip, 80)
	}

	c.outside.Shell(t, "ip route add %s via %s", friend.ip, c.nodes[1].ip)
	c.expect(dropped, c.outside, friend.ip, 80)
}
