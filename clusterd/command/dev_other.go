//go:build !linux

package command

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
)

// newDevCommand returns a command that explains why it does not work on this system.
func newDevCommand(*cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:                "dev",
		Short:              "Run a whole cluster on this machine (Linux only)",
		DisableFlagParsing: true,
		RunE: func(*cobra.Command, []string) error {
			return errors.New("a local cluster needs Linux network namespaces and containers: " +
				"run this on Linux, or in a Linux virtual machine")
		},
	}
}
