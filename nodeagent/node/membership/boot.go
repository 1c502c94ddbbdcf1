package membership

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// EnsureBootID returns an ID of the node's current boot. The kernel's boot ID is not enough,
// because several nodes may run on one machine and reboot separately. They then lose
// their run directory, so the ID has a random part that is stored there.
func EnsureBootID(runDir string) (string, error) {
	path := filepath.Join(runDir, "boot-id")
	prefix := lease.BootID() + "."

	saved, err := os.ReadFile(path)
	if id := strings.TrimSpace(string(saved)); err == nil && strings.HasPrefix(id, prefix) {
		return id, nil
	}

	id := prefix + strings.ToLower(rand.Text()[:8])

	return id, atomicfile.WriteVolatile(path, []byte(id+"\n"))
}

// EnsureName returns the name of a node with a random suffix, which it saves at the first call. Host names do not
// identify a machine, because clouds reuse them while its node still exists.
func EnsureName(dataDir, prefix string) (string, error) {
	path := filepath.Join(dataDir, "name")

	saved, err := os.ReadFile(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return strings.TrimSpace(string(saved)), err
	}

	name := prefix + "-" + strings.ToLower(rand.Text()[:api.PoolSuffixLength])
	if err := api.CheckName(name); err != nil {
		return "", err
	}

	// Containers in user namespaces must be able to traverse the directory.
	if err := os.MkdirAll(dataDir, 0o711); err != nil {
		return "", err
	}

	return name, atomicfile.Write(path, []byte(name+"\n"))
}

// IdentifyMachine returns the current boot of the machine that has the address.
func IdentifyMachine(runDir, address string) (pki.Machine, error) {
	boot, err := EnsureBootID(runDir)

	return pki.Machine{Boot: boot, Address: address, MAC: findMAC(address)}, err
}

// findMAC returns the MAC address of the link that has an IP address, or "".
func findMAC(address string) string {
	ip := net.ParseIP(address)
	isWanted := func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(ip)
	}

	links, _ := net.Interfaces() // after an error the MAC address is unknown, which servers accept
	for _, link := range links {
		addresses, _ := link.Addrs()
		if slices.ContainsFunc(addresses, isWanted) {
			return link.HardwareAddr.String()
		}
	}

	return ""
}
