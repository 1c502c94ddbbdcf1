//go:build linux && long

package machinetest

import (
	"fmt"
	"testing"
)

// startPoweredCluster starts a cluster in which each node and each server has its own disk.
func startPoweredCluster(t testing.TB, name string, nodes, servers int) poweredCluster {
	c := poweredCluster{
		cluster:     startClusterWith(t, name, nodes, servers),
		disks:       map[string]string{},
		serverDisks: map[string]string{},
	}

	for i := range servers {
		server := fmt.Sprint("s", i+1)
		c.serverDisks[server] = c.ownDisk(t, server, 2000)
		c.waitForServers(t, servers)
	}

	for _, n := range c.nodes(t) {
		c.disks[n.Meta.Name] = c.addDisk(t, n.Meta.Name)
	}

	return c
}

// cycleAllPower cuts the power of all machines, and starts them again. The disks fail together, so that no
// member has time to save what another one loses.
func (c poweredCluster) cycleAllPower(t testing.TB) {
	for server, image := range c.serverDisks {
		cutPower(t, image, c.disk(server))
	}

	for node, image := range c.disks {
		cutPower(t, image, c.mountPoint(node))
	}

	for server, image := range c.serverDisks {
		c.must(t, "dev", "server", "stop", server, "--name", c.name)
		remountDisk(t, image, c.disk(server))
	}

	for node := range c.disks {
		c.must(t, "dev", "node", "stop", node, "--name", c.name)
	}

	for node, image := range c.disks {
		remountDisk(t, image, c.mountPoint(node))
	}

	c.must(t, "dev", "up", "--name", c.name,
		"--nodes", fmt.Sprint(len(c.disks)), "--servers", fmt.Sprint(len(c.serverDisks)))
}
