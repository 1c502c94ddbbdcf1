//go:build linux

package machinetest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

// TestNetworks runs nodes in three networks. w1 and w4 share the first one.
func TestNetworks(t *testing.T) {
	t.Parallel()

	c := startClusterWith(t, "networks", 4, 1, "--networks", "3")
	c.loadImages(t, "nginx-1.0")
	hcl := formatWebApp("nginx:1.0", 4, "")
	m := c.terraform(t, hcl)
	m.apply(t)

	check := func(name, pathsOfW1, pathsOfW4 string) {
		t.Run(name, func(t *testing.T) {
			for node, paths := range map[string]string{"w1": pathsOfW1, "w4": pathsOfW4} {
				testkit.Eventually(t, node+" has the paths "+paths, func() bool {
					words := strings.Fields(c.must(t, "describe", "node", node))
					return strings.Contains(strings.Join(words, " "), paths)
				})
			}

			checkAllPaths(t, c)
		})
	}
	check("direct on one link", "direct w4", "direct w1")
	check("encrypted across the router", "wireguard w2, w3", "wireguard w2, w3")

	c.machine(t, "hub").DropForeign(t, "10.89.0.0/16")
	check("switch drops foreign addresses", "wireguard w2, w3, w4", "wireguard w1, w2, w3")

	l := startLoad(c.nodeURLs(t, webPort)...)
	endProcesses(t, syscall.SIGKILL, c.supervisors(t, "w1")...)
	c.must(t, "dev", "node", "start", "1", "--name", c.name)
	testkit.Eventually(t, "the new agent answers", func() bool {
		return !slices.ContainsFunc(c.pods(t, "web"), func(p *api.Pod) bool {
			return p.Spec.Node == "w1" && c.try("exec", "pod/"+p.Meta.Name, "--", "true") != ""
		})
	})
	l.mustBeClean(t, "restart of nodeagent with encryption")

	m.write(t, hcl+`resource "clusterd_network" "cluster" { encrypt = false }`)
	m.apply(t)
	check("encryption off", "vxlan w2, w3, w4", "vxlan w1, w2, w3")

	m.write(t, hcl)
	m.apply(t)
	check("network destroyed", "wireguard w2, w3, w4", "wireguard w1, w2, w3")
}

// checkAllPaths requests every pod and the service from every pod and node. It then sends 60
// requests to the node port of each node.
func checkAllPaths(t *testing.T, c *cluster) {
	urls := []string{"http://" + get(t, c, api.Services)[0].Effective.IP}
	clients := map[string]*networktest.Machine{}
	pods := c.pods(t, "web")
	for _, p := range pods {
		urls = append(urls, "http://"+p.Status.IP)
		clients[p.Spec.Node] = c.machine(t, p.Spec.Node)
		clients[p.Meta.Name] = networktest.At(t,
			fmt.Sprintf("/proc/%d/ns/net", p.Status.Containers[api.MainContainer].PID))
	}

	if len(clients) != 8 {
		t.Fatalf("want one pod on each of the 4 nodes, got %v", slices.Sorted(maps.Keys(clients)))
	}

	for _, client := range clients {
		client.Shell(t, "curl -sSf --fail-early --noproxy '*' --max-time 40 %s", strings.Join(urls, " "))
	}

	for _, url := range c.nodeURLs(t, webPort) {
		waitForPages(t, url, len(pods))
	}
}
