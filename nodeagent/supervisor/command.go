//go:build linux

// Package supervisor has the commands of nodeagent. "nodeagent run" joins the
// cluster, takes part in gossip, and keeps two child processes running: containerd,
// and the agent with its pods, service proxy and DNS resolver.
//
// Invariants:
//   - A child that exits is restarted. Children die with the supervisor, but
//     containers and the edge keep running without any of them.
//   - Only the supervisor gossips, so other nodes can distinguish a crashed agent
//     from a dead machine.
//   - The supervisor holds the resolver's sockets, so DNS queries of pods are queued
//     and not lost while the agent restarts.
package supervisor

import (
	"context"
	"fmt"
	"os"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
)

// Main runs the command line of the process and returns its exit code.
func Main() int {
	// Threads that enter a pod's namespaces are discarded afterwards. That is not
	// possible with the first thread, so this goroutine keeps it in the node's own
	// namespaces.
	runtime.LockOSThread()
	ctx, stop := daemon.WithSignals(context.Background())
	defer stop()

	if err := newRootCommand().ExecuteContext(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "Error: "+err.Error())
		return 1
	}

	return 0
}

func newRootCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:           "nodeagent",
		Short:         "Make this machine a node of a clusterd cluster",
		Version:       daemon.Version(),
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	cmd.SetVersionTemplate("{{.Version}}\n")
	cmd.AddCommand(
		newRunCommand(), newLeaveCommand(), newStopPodsCommand(), newStartPodsCommand(), newCleanCommand(),
		newAgentCommand(), newEdgeCommand(), newContainerdCommand(), newWireGuardCommand(), newHollowCommand(),
		newVersionCommand(),
	)

	return cmd
}

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Args:  cobra.NoArgs,
		Run:   func(cmd *cobra.Command, _ []string) { fmt.Fprintln(cmd.OutOrStdout(), "nodeagent "+daemon.Version()) },
	}
}
