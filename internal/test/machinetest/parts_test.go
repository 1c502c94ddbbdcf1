//go:build linux

package machinetest

import (
	"slices"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

// machine returns the network of a machine, so that a test can change it.
func (c *cluster) machine(t testing.TB, member string) *networktest.Machine {
	t.Helper()
	return networktest.At(t, "/run/clusterd/dev/"+c.name+"/netns/"+member)
}

// findParts returns the processes of a node's agent or containerd.
func (c *cluster) findParts(t testing.TB, node, part string) (pids []int) {
	t.Helper()

	supervisors := c.supervisors(t, node)
	for _, pid := range processes(t, "nodeagent "+part) {
		if slices.Contains(supervisors, findParent(pid)) {
			pids = append(pids, pid)
		}
	}

	return pids
}

func (c *cluster) supervisors(t testing.TB, node string) []int {
	t.Helper()
	return processes(t, "nodeagent run ", "/"+c.name+"/"+node+" ")
}

// killAgent kills a node's agent with SIGKILL.
func (c *cluster) killAgent(t testing.TB, node string) {
	t.Helper()

	pids := c.findParts(t, node, "agent")
	if len(pids) != 1 {
		t.Fatalf("%s has the agents %v, want one", node, pids)
	}

	if err := syscall.Kill(pids[0], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
}
