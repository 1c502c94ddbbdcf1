//go:build linux

package command

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node"
	containerdd "github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/daemon"
)

// The commands in this file are hidden: nodeagent starts them as its own child processes.

func newAgentCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "agent",
		Short:  "Run the agent (started by nodeagent run, which writes the settings to standard input)",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE:   func(cmd *cobra.Command, _ []string) error { return runNode(cmd.Context(), os.Stdin) },
	}
}

// runNode runs the node whose configuration is in settings, as JSON.
func runNode(ctx context.Context, settings io.Reader) error {
	var cfg node.Config
	if err := json.NewDecoder(settings).Decode(&cfg); err != nil {
		return fmt.Errorf("read settings from standard input: %w; use nodeagent run, which starts the agent", err)
	}

	log, err := cfg.Log.New("agent", os.Stderr)
	if err != nil {
		return err
	}

	n, err := node.Open(cfg, log)
	if err != nil {
		return err
	}
	defer n.Close()

	return n.Run(ctx)
}

func newContainerdCommand() *cobra.Command {
	return &cobra.Command{
		Use:                "containerd",
		Short:              "Run the container runtime (started by nodeagent run)",
		Hidden:             true,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			// Not the command's context: containerd handles signals itself.
			return containerdd.Main(context.Background(), args)
		},
	}
}

// newEdgeCommand returns the command of the edge. Its argument is process.Settings as JSON.
func newEdgeCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "edge",
		Short:  "Run the proxy for routes (started by the agent)",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE:   func(_ *cobra.Command, args []string) error { return process.Main(args[0]) },
	}
}

func newWireGuardCommand() *cobra.Command {
	return &cobra.Command{
		Use:    wireguard.Command,
		Short:  "Encrypt the traffic between nodes (started by the agent if the kernel has no WireGuard)",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE:   func(cmd *cobra.Command, _ []string) error { return wireguard.Serve(cmd.Context()) },
	}
}
