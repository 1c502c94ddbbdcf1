//go:build linux

package node

import (
	"fmt"
	"net/netip"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
	containerdd "github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/daemon"
)

// Config has the settings of a node. The supervisor passes it to the agent's process as JSON.
type Config struct {
	Name string `json:"name"`
	// Address is the IPv4 address for connections from other nodes.
	Address string `json:"address"`
	// PublicAddress is the IPv4 address for machines that cannot reach Address. It may be empty.
	PublicAddress string `json:"public_address,omitempty"`
	// RoutedNetworks have the machines outside the cluster that may use the node as their router.
	RoutedNetworks []string `json:"routed_networks,omitempty"`
	// DockerRules makes the node add rules for its pods to Docker's firewall.
	DockerRules bool `json:"docker_rules,omitempty"`
	// Gossip is the address (host:port) at which the supervisor gossips.
	Gossip string `json:"gossip"`

	// DataDir has what survives a reboot.
	DataDir string `json:"data_dir"`
	// RunDir has what lasts until the next reboot.
	RunDir string `json:"run_dir"`
	// RegistriesDir has the settings for registries. See registry.DefaultDir.
	RegistriesDir string `json:"registries_dir"`
	// CDIDirs have the files that describe GPUs and other devices.
	CDIDirs []string `json:"cdi_dirs,omitempty"`

	// Cgroup is the parent of the cgroups of pods, shims and the edge.
	Cgroup string `json:"cgroup"`
	// Shim is the path of the program clusterd-shim.
	Shim string `json:"shim"`
	// Runtime runs the containers.
	Runtime choice.Runtime `json:"runtime"`

	// AllocatableCPU is what pods may reserve, such as "2" or "50%".
	AllocatableCPU string `json:"allocatable_cpu"`
	// AllocatableMemory is what pods may reserve, such as "4Gi" or "90%".
	AllocatableMemory string `json:"allocatable_memory"`
	// WritableLayersSize is the most that all containers may write to their root file systems, such as "20Gi" or "25%".
	WritableLayersSize string `json:"writable_layers_size"`

	Log daemon.LogConfig `json:"log"`
}

// ResolverAddress is the address of the DNS resolver for pods.
var ResolverAddress = netip.AddrPortFrom(network.DefaultGateway, 53)

// ContainerdDirs returns the directories of the containerd that nodeagent runs.
func (c *Config) ContainerdDirs() containerdd.Config {
	return containerdd.Config{DataDir: c.dataPath("containerd"), RunDir: c.runPath("containerd")}
}

// CRIRunDir returns the directory that the agent shares with a CRI runtime.
func (c *Config) CRIRunDir() string { return c.runPath("cri") }

// NetworkDir returns the directory with the durable state of the pod network.
func (c *Config) NetworkDir() string { return c.dataPath("network") }

// EdgeDirs returns the directories of the edge.
func (c *Config) EdgeDirs() process.Config {
	return process.Config{DataDir: c.dataPath("edge"), RunDir: c.runPath("edge")}
}

// ParseRoutedNetworks returns RoutedNetworks.
func (c *Config) ParseRoutedNetworks() (networks []netip.Prefix, err error) {
	for _, text := range c.RoutedNetworks {
		routed, err := api.ParseAddressOrNetwork(text)
		if err != nil {
			return nil, fmt.Errorf("--routed-networks %w", err)
		}

		networks = append(networks, routed)
	}

	return networks, nil
}

// LayersImage returns the file that contains the file system for writable layers.
func (c *Config) LayersImage() string { return c.dataPath("layers.img") }

func (c *Config) layersDir() string { return c.runPath("layers") }

func (c *Config) dataPath(name string) string { return filepath.Join(c.DataDir, name) }
func (c *Config) runPath(name string) string  { return filepath.Join(c.RunDir, name) }
