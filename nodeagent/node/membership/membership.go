// Package membership has what makes a machine a member of its cluster: the data and the identity
// that it received when it joined, and its connections to the servers, which keep both current.
//
// The supervisor writes them when it joins. Afterwards the agent updates them, and the
// supervisor reads them.
package membership

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
)

// Membership is what a node knows about its cluster.
type Membership struct {
	Name     string       `json:"name"`
	Address  string       `json:"address"`
	Subnet   netip.Prefix `json:"subnet"`
	Pods     netip.Prefix `json:"pods"`
	Services netip.Prefix `json:"services"`
	Servers  []string     `json:"servers"` // host:port
	// Configured has the servers (host:port) of the node's settings. It finds Servers there if these have moved.
	Configured []string `json:"configured,omitempty"`
	GossipKeys [][]byte `json:"gossip_keys"`
	Token      string   `json:"token,omitempty"` // ID of the join token
	// Refusal is why the cluster has refused this machine as the node. Only a new join ends that.
	Refusal string `json:"refusal,omitempty"`
	// Pool is the node pool that the machine has joined, if any.
	Pool string `json:"pool,omitempty"`
	// IsRemoved is true if the refusal means that the pool has removed the node. The machine then joins again.
	IsRemoved bool `json:"is_removed,omitempty"`
}

// AllServers returns all addresses (host:port) at which the node looks for a server.
func (m Membership) AllServers() []string {
	all := slices.Clone(m.Servers)
	for _, address := range m.Configured {
		if !slices.Contains(all, address) {
			all = append(all, address)
		}
	}

	return all
}

// Path returns the file with the membership of the node that has this data directory.
func Path(dataDir string) string { return filepath.Join(dataDir, "cluster.json") }

// IdentityDir returns the directory with the key and the certificates of the node.
func IdentityDir(dataDir string) string { return filepath.Join(dataDir, provision.NodeIdentityDir) }

// LoadIdentityFor returns the node's identity, preferably with a certificate for a machine. If the disk was
// full when the machine was admitted, only the run directory has that one.
func LoadIdentityFor(machine pki.Machine, dataDir, runDir string) (*pki.Identity, error) {
	identity, err := pki.LoadIdentity(IdentityDir(dataDir))
	if err != nil || identity.IsFor(machine) {
		return identity, err
	}

	if copied, err := pki.LoadIdentity(IdentityDir(runDir)); err == nil && copied.IsFor(machine) {
		return copied, nil
	}

	return identity, nil
}

// Load reads the membership. The error is fs.ErrNotExist if the node has not joined.
func Load(dataDir string) (m Membership, err error) {
	encoded, err := os.ReadFile(Path(dataDir))
	if err != nil {
		return m, fmt.Errorf("read the node's membership: %w", err)
	}

	if err := json.Unmarshal(encoded, &m); err != nil {
		return m, fmt.Errorf("decode %s: %w", Path(dataDir), err)
	}

	return m, nil
}

// Save replaces the membership atomically and durably.
func Save(dataDir string, m Membership) error {
	encoded, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the node's membership: %w", err)
	}

	return atomicfile.Write(Path(dataDir), encoded)
}

// NewClient returns a client with the node's current servers and identity, and its membership.
// Callers must close the client.
func NewClient(dataDir string) (*client.Client, Membership, error) {
	identity, err := pki.LoadIdentity(IdentityDir(dataDir))
	if err != nil {
		return nil, Membership{}, fmt.Errorf("load the node's identity: %w", err)
	}

	return NewClientWith(dataDir, identity)
}

// NewClientWith is NewClient with another identity than the one in dataDir.
func NewClientWith(dataDir string, identity *pki.Identity) (*client.Client, Membership, error) {
	m, err := Load(dataDir)
	if err != nil {
		return nil, m, err
	}

	c, err := newClient(m, identity)

	return c, m, err
}

func newClient(m Membership, identity *pki.Identity) (*client.Client, error) {
	return client.New(client.Config{
		Addresses: agent.URLs(m.AllServers()),
		TLS:       identity.ClientTLS(),
		UserAgent: daemon.UserAgent("nodeagent"),
	})
}
