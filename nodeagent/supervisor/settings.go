//go:build linux

package supervisor

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/registry"
	from "github.com/clusterd/terraform-provider-clusterd/internal/settings"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	containerd "github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/daemon"
)

// settings are the settings of a node. The supervisor passes them to the agent as JSON.
type settings struct {
	Name    string           `json:"name"`
	Address string           `json:"address"`
	DataDir string           `json:"data_dir"`
	RunDir  string           `json:"run_dir"`
	Cgroup  string           `json:"cgroup"`
	Shim    string           `json:"shim"`
	Socket  string           `json:"socket,omitempty"` // of an existing containerd; empty: nodeagent runs its own
	CPU     string           `json:"cpu"`              // allocatable
	Memory  string           `json:"memory"`
	Gossip  string           `json:"gossip"` // host:port for the gossip of other members
	Log     daemon.LogConfig `json:"log"`

	PublicAddress string `json:"public_address,omitempty"`
	RegistriesDir string `json:"registries_dir"` // settings for registries, see registry.DefaultDir

	server, token, tokenFile string
	labels                   map[string]string
	gossipPort               int
	leave                    bool
}

// Default directories.
const (
	defaultData = "/var/lib/clusterd/agent"
	defaultRun  = "/run/clusterd/agent"
)

// defaultGossipPort differs from the servers' port 7946, so that one machine can be a
// server and a node.
const defaultGossipPort = 7947

func (s *settings) register(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&s.server, "server", "", "address (host:port) of a server of the cluster to join")
	f.StringVar(&s.token, "token", "",
		"join token; prefer --token-file or CLUSTERD_JOIN_TOKEN, which process lists do not show")
	f.StringVar(&s.tokenFile, "token-file", "", "file with the join token")
	f.StringVar(&s.Name, "name", "", "name of the node (default: the machine's host name)")
	f.StringVar(&s.Address, "address", "",
		"IPv4 address for connections from other nodes (default: the one used to reach the server)")
	f.StringVar(&s.PublicAddress, "public-address", "",
		"IPv4 address for servers and nodes that cannot reach --address; a 1:1 NAT may translate it")
	f.StringToStringVar(&s.labels, "labels", nil, "labels that the node gets when it joins, such as zone=a,disk=ssd")
	f.StringVar(&s.DataDir, "data-dir", defaultData,
		"directory for data that survives a reboot: identity, images, volumes, checkpoints, logs")
	f.StringVar(&s.RunDir, "run-dir", defaultRun,
		"directory for data until the next reboot: sockets, namespaces, secrets")
	f.StringVar(&s.Cgroup, "cgroup", "", "parent cgroup of all pods (default: /clusterd/<name>)")
	f.StringVar(&s.Shim, "shim", "", "path of the clusterd-shim program (default: in the directory of nodeagent)")
	f.StringVar(&s.Socket, "containerd-address", "",
		"socket of an existing containerd to use; by default, nodeagent runs its own")
	f.StringVar(&s.RegistriesDir, "registries-dir", registry.DefaultDir,
		"directory with mirrors, certificates and other settings for registries, in the format of containerd's certs.d")
	f.StringVar(&s.CPU, "allocatable-cpu", "100%",
		"CPU that pods may reserve: an amount such as 2 or 500m, or a percentage of the machine such as 33%")
	f.StringVar(&s.Memory, "allocatable-memory", "90%",
		"memory that pods may reserve: an amount such as 2Gi, or a percentage of the machine such as 33%")
	f.IntVar(&s.gossipPort, "gossip-port", defaultGossipPort, "UDP and TCP port for gossip")
	f.BoolVar(&s.leave, "leave", false,
		"leave the cluster when stopped, so that the node's pods are replaced immediately")
	s.Log.Register(f)
	from.Attach(cmd, "token")
}

// complete sets the defaults that depend on the machine and validates the settings.
func (s *settings) complete() error {
	if os.Geteuid() != 0 {
		return errors.New(
			"nodeagent must run as root, because it starts containers and configures the network: use sudo",
		)
	}

	if s.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return fmt.Errorf("--name is required: %w", err)
		}

		s.Name, _, _ = strings.Cut(strings.ToLower(host), ".")
	}

	if err := api.CheckName(s.Name); err != nil {
		return fmt.Errorf("--name: %w", err)
	}

	public, _ := netip.ParseAddr(s.PublicAddress)
	if s.PublicAddress != "" && (!public.Is4() || !public.IsGlobalUnicast()) {
		return fmt.Errorf("--public-address must be an IPv4 address at which other machines reach this one, got %q",
			s.PublicAddress)
	}

	s.Cgroup = cmp.Or(s.Cgroup, "/clusterd/"+s.Name)

	exe, err := os.Executable()
	if err != nil {
		return err
	}

	s.Shim = cmp.Or(s.Shim, filepath.Join(filepath.Dir(exe), "clusterd-shim"))
	for flag, path := range map[string]*string{"--data-dir": &s.DataDir, "--run-dir": &s.RunDir, "--shim": &s.Shim} {
		if *path, err = filepath.Abs(*path); err != nil {
			return fmt.Errorf("%s: %w", flag, err)
		}
	}

	if _, err := agent.Machine(s.CPU, s.Memory); err != nil {
		return err
	}

	return nil
}

// checkPrograms returns an error if a program that the node needs is missing.
func (s *settings) checkPrograms() error {
	for _, program := range []string{s.Shim, filepath.Join(filepath.Dir(s.Shim), "clusterd-init")} {
		if _, err := os.Stat(program); err != nil {
			return fmt.Errorf(
				"%w: install clusterd-shim and clusterd-init in the directory of nodeagent, or set --shim",
				err,
			)
		}
	}

	if _, err := exec.LookPath("runc"); err != nil {
		return fmt.Errorf("%w: install it, for example with apt-get install runc", err)
	}

	return nil
}

// detectAddress sets the address that other nodes use for this one, unless --address is
// set.
func (s *settings) detectAddress(server string) error {
	if s.Address != "" {
		if ip := net.ParseIP(s.Address); ip == nil || ip.To4() == nil {
			return fmt.Errorf("--address must be an IPv4 address of this machine, got %q", s.Address)
		}

		return nil
	}

	conn, err := net.Dial("udp4", server) // sends nothing: the kernel only picks a route
	if err != nil {
		return fmt.Errorf("--address is required, because there is no route to %s: %w", server, err)
	}
	defer conn.Close()
	s.Address, _, err = net.SplitHostPort(conn.LocalAddr().String())

	return err
}

func (s *settings) identityDir() string { return filepath.Join(s.DataDir, "identity") }

// containerd returns the directories of the containerd that nodeagent runs.
func (s *settings) containerd() containerd.Config {
	return containerd.Config{
		DataDir: filepath.Join(s.DataDir, "containerd"),
		RunDir:  filepath.Join(s.RunDir, "containerd"),
	}
}
