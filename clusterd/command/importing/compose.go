package importing

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer/compose"
)

type composeOptions struct {
	envFile  string
	profiles []string
	jobs     []string
	routes   []string

	createsNamespace bool
}

func newComposeCommand(env *cli.Env) *cobra.Command {
	var opts composeOptions

	cmd := &cobra.Command{
		Use:   "compose <file>…",
		Short: "Translate Docker Compose files into Terraform configuration",
		Long: `Print the Terraform configuration for a Compose project. Later files override earlier
ones. Save it beside the first file, because it reads mounted files from there.

Each key without a counterpart is reported on standard error, with its line and what to
do. Those with DATA come first. Secrets become variables, and their values are not
printed. The command needs no cluster, and ignores the variables of your shell.`,
		Example: `  clusterd import compose compose.yaml > main.tf
  clusterd import compose compose.yaml compose.prod.yaml --route web=shop.example.com > main.tf`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, files []string) error {
			namespace := env.Cluster.NamespaceFlag()

			return runImport(cmd.Context(), env, func() (*importer.Result, error) {
				return opts.translate(files, namespace)
			})
		},
	}

	f := cmd.Flags()
	f.StringVar(&opts.envFile, "env-file", "", "file with the defaults of variables (default: .env of the project)")
	f.StringSliceVar(&opts.profiles, "profile", nil, "also import the services of this profile, or * for all")
	f.StringSliceVar(&opts.jobs, "job", nil, "import this service as a job, because it is meant to end")
	f.StringArrayVar(&opts.routes, "route", nil, "publish a service with HTTPS, as <service>[:<port>]=<host>")
	addNamespaceFlag(env, cmd, &opts.createsNamespace)

	return cmd
}

func (o composeOptions) translate(files []string, namespace string) (*importer.Result, error) {
	project, err := o.readProject(files)
	if err != nil {
		return nil, err
	}

	// A link in somebody else's project must not make the import read files outside of it.
	dir, err := os.OpenRoot(project.DirName)
	if err != nil {
		return nil, err
	}
	defer dir.Close()

	project.Dir = dir.FS()
	project.Namespace = namespace
	project.CreatesNamespace = o.createsNamespace

	return compose.Import(project)
}

var routeFlag = regexp.MustCompile(`^([^:=]+)(?::(\d{1,5}))?=(.+)$`)

// readProject returns the project with its files, but without its directory.
func (o composeOptions) readProject(files []string) (compose.Project, error) {
	project := compose.Project{DirName: filepath.Dir(files[0]), Profiles: o.profiles, Jobs: o.jobs}

	for _, text := range o.routes {
		match := routeFlag.FindStringSubmatch(text)
		if match == nil {
			return project, cli.Usagef(
				"--route must be <service>[:<port>]=<host>, such as web=example.com, got %q",
				text,
			)
		}

		port, _ := strconv.Atoi(match[2]) // 0 if it is not set
		project.Routes = append(project.Routes, compose.Route{Service: match[1], Port: port, Host: match[3]})
	}

	for _, name := range files {
		data, err := importer.ReadFile(name)
		if err != nil {
			return project, err
		}

		project.Files = append(project.Files, compose.File{Name: filepath.Clean(name), Data: data})
	}

	if o.envFile != "" {
		data, err := importer.ReadFile(o.envFile)
		if err != nil {
			return project, err
		}

		project.EnvFile = &compose.File{Name: filepath.Clean(o.envFile), Data: data}
	}

	return project, nil
}
