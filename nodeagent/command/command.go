//go:build linux

// Package command has the commands and flags of nodeagent. They fill the configurations of the
// packages supervisor and node, which do the work.
package command

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/helper"
)

// Main runs the command line of the process and returns its exit code.
func Main() int {
	// Threads that enter a pod's namespaces are discarded afterwards. That is not
	// possible with the first thread, so this goroutine keeps it in the node's own
	// namespaces.
	runtime.LockOSThread()

	// The users of pods must pass through the directories that the node and its child processes create.
	syscall.Umask(0o022)

	ctx, stop := daemon.WithSignals(context.Background())
	defer stop()

	if err := newRootCommand().ExecuteContext(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "Error: "+err.Error())
		return 1
	}

	return 0
}

// Tree returns all commands, to list them.
func Tree() *cobra.Command { return newRootCommand() }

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
		newRunCommand(),
		newLeaveCommand(),
		newStopPodsCommand(),
		newStartPodsCommand(),
		newCleanCommand(),
		newRuntimeCommand(),
		newAgentCommand(),
		newEdgeCommand(),
		newContainerdCommand(),
		newWireGuardCommand(),
		newHollowCommand(),
		helper.NewCommand(maintenance.Node, defaultRunDir),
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
