// Package importing has the commands that translate other formats into Terraform configuration.
package importing

import (
	"bytes"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
)

// Command returns the command import.
func Command(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "import",
		Short: "Translate files of other tools into Terraform configuration",
	}

	cmd.AddCommand(newComposeCommand(env), newKubernetesCommand(env))

	return cmd
}

// addNamespaceFlag adds --create-namespace to a command.
func addNamespaceFlag(env *cli.Env, cmd *cobra.Command, creates *bool) {
	cmd.Flags().BoolVar(creates, "create-namespace", false, "also print the namespace that --namespace names")

	cmd.PreRunE = func(*cobra.Command, []string) error {
		if name := env.Cluster.NamespaceFlag(); *creates && (name == "" || name == "default") {
			return cli.Usagef("--create-namespace needs the name of a new namespace: add --namespace NAME")
		}

		return nil
	}
}

// runImport prints the configuration of an import to the output, and its findings to the errors.
//
// The parsers and a read of standard input take no context. So a signal abandons the import, which has no effects.
func runImport(ctx context.Context, env *cli.Env, translate func() (*importer.Result, error)) error {
	var (
		result *importer.Result
		config bytes.Buffer
	)

	done := make(chan error, 1)

	go func() {
		var err error

		result, err = translate()
		if err == nil {
			err = result.Print(&config)
		}

		done <- err
	}()

	select {
	case <-ctx.Done():
		return ctx.Err()
	case err := <-done:
		if err != nil {
			return err
		}
	}

	if _, err := config.WriteTo(env.Out); err != nil {
		return err
	}

	for _, finding := range result.Findings() {
		fmt.Fprintln(output.EscapeControls(env.Err), finding)
	}

	return nil
}
