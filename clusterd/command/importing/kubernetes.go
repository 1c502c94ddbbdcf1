package importing

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer/kubernetes"
)

func newKubernetesCommand(env *cli.Env) *cobra.Command {
	var options kubernetes.Options

	cmd := &cobra.Command{
		Use:     "kubernetes <file|directory|->…",
		Aliases: []string{"k8s"},
		Short:   "Translate Kubernetes manifests into Terraform configuration",
		Long: `Print the Terraform configuration for manifests in YAML or JSON. A directory is read with
all below it, and - is standard input. --namespace applies to objects that name none.

Each key without a counterpart is reported on standard error, with its line and what to
do. Those with DATA and SECURITY come first. Secrets become variables, and their values
are not printed. The command needs no cluster.`,
		Example: `  clusterd import kubernetes manifests/ > main.tf
  helm template shop ./chart | clusterd import kubernetes - > main.tf`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, paths []string) error {
			options.Namespace = env.Cluster.NamespaceFlag()

			return runImport(cmd.Context(), env, func() (*importer.Result, error) {
				var files []kubernetes.File

				for _, path := range paths {
					found, err := readManifests(env, path)
					if err != nil {
						return nil, err
					}

					files = append(files, found...)
				}

				return kubernetes.Import(files, options)
			})
		},
	}

	addNamespaceFlag(env, cmd, &options.CreatesNamespace)

	return cmd
}

func readManifests(env *cli.Env, path string) ([]kubernetes.File, error) {
	if path != "-" {
		return kubernetes.ReadPath(path)
	}

	data, err := importer.ReadAll(env.In)
	if err != nil {
		return nil, fmt.Errorf("standard input: %w", err)
	}

	return []kubernetes.File{{Name: "stdin", Data: data}}, nil
}
