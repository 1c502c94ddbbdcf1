// Package importing has the commands that translate other formats into Terraform configuration.
package importing

import (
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

// printResult prints the configuration to the output, and the findings to the errors.
func printResult(env *cli.Env, result *importer.Result) error {
	if err := result.Print(env.Out); err != nil {
		return err
	}

	for _, finding := range result.Findings() {
		fmt.Fprintln(output.EscapeControls(env.Err), finding)
	}

	return nil
}
