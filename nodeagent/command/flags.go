//go:build linux

package command

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/settings"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/devices/cdifiles"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/supervisor"
)

const defaultRunDir = "/run/clusterd/agent"

// defaultLayersSize is the share of the disk for the writable layers of containers.
const defaultLayersSize = "10%"

// registerFlags adds the settings of a node to a command.
func registerFlags(cmd *cobra.Command, cfg *supervisor.Config) {
	f := cmd.Flags()
	f.StringVar(
		&cfg.Join.Server,
		"server",
		"",
		"host or host:port of a server, to join the cluster or to find it at new addresses; separate several with commas",
	)
	f.StringVar(&cfg.Join.Token, "token", "",
		"join token; prefer --token-file or CLUSTERD_JOIN_TOKEN, which process lists do not show")
	f.StringVar(&cfg.Join.TokenFile, "token-file", "", "file with the join token")
	f.StringVar(&cfg.Name, "name", "", "name of the node (default: the machine's host name)")
	f.StringVar(&cfg.NamePrefix, "name-prefix", "",
		"name the node with this prefix and a random suffix, unless --name is set; for a node pool, its name")
	f.StringVar(&cfg.Address, "address", "",
		"IPv4 address for connections from other nodes (default: the one used to reach the server)")
	f.StringVar(&cfg.PublicAddress, "public-address", "",
		"IPv4 address for servers and nodes that cannot reach --address; a 1:1 NAT may translate it")
	f.StringSliceVar(&cfg.RoutedNetworks, "routed-networks", nil,
		"networks outside the cluster that may connect to pods and virtual IPs through this node, "+
			"and use it as a router")
	f.BoolVar(&cfg.DockerRules, "docker-rules", true,
		"on a machine with Docker, add rules to the iptables chain FORWARD that accept packets from and to pods")
	f.StringToStringVar(&cfg.Join.Labels, "labels", nil,
		"labels that the node gets when it joins, such as zone=a,disk=ssd")
	f.StringVar(&cfg.DataDir, "data-dir", provision.NodeDataDir,
		"directory for data that survives a reboot: identity, images, volumes, checkpoints, logs")
	f.StringVar(&cfg.RunDir, "run-dir", defaultRunDir,
		"directory for data until the next reboot: sockets, namespaces, secrets")
	f.StringVar(&cfg.Cgroup, "cgroup", "", "parent cgroup of all pods (default: /clusterd/<name>)")
	f.StringVar(&cfg.Shim, "shim", "",
		"path of clusterd-shim, with clusterd-init, clusterd-keeper and clusterd-runc beside it "+
			"(default: in the directory of nodeagent)")
	f.StringVar((*string)(&cfg.Runtime.Kind), "runtime", string(choice.Builtin),
		"container runtime: builtin (the containerd in nodeagent), or the machine's containerd, docker or cri")
	f.StringVar(&cfg.Runtime.Address, "runtime-address", "",
		"socket of the machine's runtime; for docker, that of its containerd (default: found at the usual paths)")
	f.StringVar(&cfg.RegistriesDir, "registries-dir", registry.DefaultDir,
		"directory with mirrors, certificates and other settings for registries, in the format of containerd's certs.d")
	f.StringSliceVar(&cfg.CDIDirs, "cdi-dirs", cdifiles.DefaultDirs,
		"directories with the CDI files of GPUs and other devices that pods can request")
	f.StringVar(&cfg.AllocatableCPU, "allocatable-cpu", "100%",
		"CPU that pods may reserve: an amount such as 2 or 500m, or a percentage of the machine such as 33%")
	f.StringVar(&cfg.AllocatableMemory, "allocatable-memory", "90%",
		"memory that pods may reserve: an amount such as 2Gi, or a percentage of the machine such as 33%")
	f.StringVar(
		&cfg.WritableLayersSize,
		"writable-layers-size",
		defaultLayersSize,
		"space for the root file systems of all containers: an amount such as 20Gi, or a percentage of the disk",
	)
	f.IntVar(&cfg.GossipPort, "gossip-port", provision.NodeGossipPort, "UDP and TCP port for gossip")
	f.BoolVar(&cfg.LeaveOnExit, "leave", false,
		"leave the cluster when stopped, so that the node's pods are replaced immediately")

	cfg.Log.Register(f)

	// The flags can also be set in the HCL file and the environment, except --token, which is a secret.
	settings.Attach(cmd, "token")
}

// completeConfig sets the defaults that depend on the machine, and validates the settings.
func completeConfig(cfg *node.Config) error {
	if cfg.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return fmt.Errorf("--name is required: %w", err)
		}

		cfg.Name, _, _ = strings.Cut(strings.ToLower(host), ".")
	}

	if err := api.CheckName(cfg.Name); err != nil {
		return fmt.Errorf("--name: %w", err)
	}

	public, _ := netip.ParseAddr(cfg.PublicAddress)
	isReachable := public.Is4() && public.IsGlobalUnicast()

	if cfg.PublicAddress != "" && !isReachable {
		return fmt.Errorf("--public-address must be an IPv4 address at which other machines reach this one, got %q",
			cfg.PublicAddress)
	}

	if _, err := cfg.ParseRoutedNetworks(); err != nil {
		return err
	}

	cfg.Cgroup = cmp.Or(cfg.Cgroup, "/clusterd/"+cfg.Name)
	cfg.WritableLayersSize = cmp.Or(cfg.WritableLayersSize, defaultLayersSize)

	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the directory of nodeagent: %w", err)
	}

	cfg.Shim = cmp.Or(cfg.Shim, filepath.Join(filepath.Dir(exe), "clusterd-shim"))

	paths := map[string]*string{"--data-dir": &cfg.DataDir, "--run-dir": &cfg.RunDir, "--shim": &cfg.Shim}
	for flag, path := range paths {
		if *path, err = filepath.Abs(*path); err != nil {
			return fmt.Errorf("%s: %w", flag, err)
		}
	}

	if cfg.Runtime, err = choice.Parse(cmp.Or(cfg.Runtime.Kind, choice.Builtin), cfg.Runtime.Address); err != nil {
		return err
	}

	// Only the agent uses these values. With an invalid one, the supervisor would restart it forever. The results are
	// not needed, so 0 will do as the size of the disk.
	if _, err := cfg.ParseLayersSize(0); err != nil {
		return err
	}

	if _, err := agent.Machine(cfg.AllocatableCPU, cfg.AllocatableMemory); err != nil {
		return err
	}

	return nil
}
