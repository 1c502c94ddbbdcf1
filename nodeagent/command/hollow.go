//go:build linux

package command

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/settings"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/gossip"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/supervisor"
)

func newHollowCommand() *cobra.Command {
	var (
		group     hollow.Group
		join      supervisor.JoinConfig
		logConfig daemon.LogConfig
	)

	cmd := &cobra.Command{
		Use:   "hollow",
		Short: "Simulate many nodes, for scale tests and to try out a cluster",
		Long: `Simulate many nodes in one process. Each runs the real agent with its own certificate,
connections and pods, but its containers are simulated. They run forever, except for
images with special names, such as exit-1-after-5s. One gossip member represents all
nodes. They are called <name>-1, <name>-2, … and end with the process. Do not join
them to a cluster with real workloads, whose pods and loaded images they would take.`,
		Example: `  nodeagent hollow --nodes 1000 --server 10.0.0.1:7443 --token-file join-token`,
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runHollow(cmd.Context(), group, join, logConfig) },
	}

	f := cmd.Flags()
	f.IntVar(&group.Nodes, "nodes", 10, "number of nodes")
	f.StringVar(&group.Name, "name", "hollow", "prefix of the nodes' names")
	f.StringVar(&join.Server, "server", "", "host:port of a server, to join its cluster")
	f.StringVar(&join.Token, "token", "",
		"join token; better in a file or in CLUSTERD_JOIN_TOKEN, where no process list shows it")
	f.StringVar(&join.TokenFile, "token-file", "", "file with the join token, whose --uses must cover all nodes")
	f.StringVar(&group.Address, "address", "127.0.0.1", "address of this process, for gossip")
	f.IntVar(&group.GossipPort, "gossip-port", 0, "UDP and TCP port for gossip; 0 selects a free one")
	f.IntVar(&group.Zones, "zones", 3, "number of zones: the nodes get the labels zone=z0, zone=z1, …")
	f.StringVar(&group.CPU, "allocatable-cpu", "8", "CPU that pods may reserve on each node")
	f.StringVar(&group.Memory, "allocatable-memory", "16Gi", "memory that pods may reserve on each node")
	f.IntVar(&group.Pods, "allocatable-pods", 250, "maximum number of pods on each node")
	f.BoolVar(&group.Idle, "idle", false, "do not run the pods of the nodes, to measure the control plane alone")

	logConfig.Register(f)
	settings.Attach(cmd, "token")

	return cmd
}

func runHollow(ctx context.Context, group hollow.Group, join supervisor.JoinConfig, logConfig daemon.LogConfig) error {
	log, err := logConfig.New("hollow", os.Stderr)
	if err != nil {
		return err
	}

	if logConfig.Level == "info" { // too much output for many nodes
		logConfig.Level = "warn"
	}

	nodeLog, err := logConfig.New("hollow", os.Stderr)
	if err != nil {
		return err
	}

	if join.Server == "" {
		return errors.New("--server is required: the address (host:port) of a server of the cluster")
	}

	if group.Nodes < 1 || group.Nodes > gossip.MaxGroupNodes {
		return fmt.Errorf("--nodes must be between 1 and %d, got %d", gossip.MaxGroupNodes, group.Nodes)
	}

	return supervisor.RunHollow(ctx, group, join, log, nodeLog)
}
