//go:build linux

package supervisor

import (
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
)

func newEdgeCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "edge",
		Short:  "Run the proxy for routes (started by the agent)",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE:   func(_ *cobra.Command, args []string) error { return process.Main(args[0]) },
	}
}

// edgeDirs returns the directories of the edge.
func edgeDirs(s *settings) process.Config {
	return process.Config{DataDir: filepath.Join(s.DataDir, "edge"), RunDir: filepath.Join(s.RunDir, "edge")}
}

// newEdge returns the manager of the edge on a machine with that much memory. The edge may use a quarter of it.
func newEdge(s *settings, c *client.Client, memory api.Memory, log hclog.Logger) *process.Manager {
	cfg := edgeDirs(s)
	cfg.Node = s.Name
	cfg.Client = c
	cfg.Command = []string{"nodeagent", "edge"}
	cfg.Log = log.Named("edge")
	cfg.Process = process.Settings{Cgroup: filepath.Join(s.Cgroup, "edge"), Memory: memory.Bytes() / 4, Log: s.Log}
	cfg.LogDir = filepath.Join(s.DataDir, "logs")

	return process.New(cfg)
}
