//go:build linux

package node

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/proxy"
)

const bootIDFile = "boot-id" // in the run directory

// openStatus reads what the machine has, and finds out whether it was rebooted.
func (n *Node) openStatus() (err error) {
	n.status, err = agent.Machine(n.cfg.AllocatableCPU, n.cfg.AllocatableMemory)
	if err != nil {
		return err
	}

	n.status.Address = n.cfg.Address
	n.status.PublicAddress = n.cfg.PublicAddress
	n.status.Gossip = n.cfg.Gossip

	if err := removeRulesOfEarlierBoot(n.cfg.RunDir); err != nil {
		return fmt.Errorf("remove the service rules of an earlier boot: %w", err)
	}

	n.status.BootID, err = ensureBootID(n.cfg.runPath(bootIDFile), n.status.BootID)

	return err
}

// fillStatus sets the parts of the node's status that change while it runs.
func (n *Node) fillStatus(status *api.NodeStatus) {
	n.announcer.FillStatus(status)
	n.edge.FillStatus(status)
}

// ensureBootID returns an ID of the node's current boot. The kernel's boot ID is not enough,
// because several nodes may run on one machine and reboot separately. They then lose
// their run directory, so the ID has a random part that is stored there, at path.
func ensureBootID(path, kernelID string) (string, error) {
	saved, err := os.ReadFile(path)
	if id := strings.TrimSpace(string(saved)); err == nil && strings.HasPrefix(id, kernelID+".") {
		return id, nil
	}

	id := kernelID + "." + strings.ToLower(rand.Text()[:8])

	return id, atomicfile.WriteVolatile(path, []byte(id+"\n"))
}

// removeRulesOfEarlierBoot removes the rules of services if no agent has run since the boot. They
// come from a saved firewall then, and the proxy would prefer them to the newer services on disk.
func removeRulesOfEarlierBoot(runDir string) error {
	if _, err := os.Stat(filepath.Join(runDir, bootIDFile)); !errors.Is(err, os.ErrNotExist) {
		return err
	}

	return proxy.Clean()
}

// maxOtherAddresses keeps the status of a node small, because all nodes watch it.
const maxOtherAddresses = 16

// selectOtherAddresses returns the addresses of the machine besides its main one. It leaves out
// external addresses, which would still count as this node after it has released them.
func selectOtherAddresses(all []net.Addr, status api.NodeStatus) (others []string) {
	known := append([]string{status.Address}, status.ExternalAddresses...)
	for _, a := range all {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() && !slices.Contains(known, n.IP.String()) {
			others = append(others, n.IP.String())
		}
	}

	return others[:min(len(others), maxOtherAddresses)]
}
