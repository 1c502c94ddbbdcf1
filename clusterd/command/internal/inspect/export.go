package inspect

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/hclprint"
)

// exporter prints objects as configuration.
type exporter struct{ *cli.Env }

func newExportCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "export", Short: "Print objects as Terraform configuration"}
	cmd.AddCommand(exporter{env}.newHCLCommand())

	return cmd
}

func (e exporter) newHCLCommand() *cobra.Command {
	var opts hclprint.Options
	declared := slices.DeleteFunc(slices.Clone(api.Kinds), func(k api.AnyKind) bool { return k.Info().Derived })
	complete := e.CompleteObjects(declared...)
	cmd := &cobra.Command{
		Use:   "hcl [<kind>/<name> | <kind>]…",
		Short: "Print objects as Terraform configuration",
		Long: `Print objects as the Terraform configuration that declares them. Without arguments, this
is the namespace with everything in it.

Objects that the cluster creates itself, such as pods, are left out. So are the values
of secrets: the configuration has variables for them, which are optional.`,
		Example: `  clusterd export hcl app/web service/web
  clusterd export hcl -n shop --import > shop.tf
  clusterd export hcl network nodes roles --import > cluster.tf`,
		ValidArgsFunction: func(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
			return complete(cmd, nil, prefix)
		},
		RunE: e.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			queries, err := e.parseExport(args, declared)
			if err != nil {
				return err
			}

			objects, err := e.listExported(ctx, cl, queries, len(args) == 0)
			if err != nil {
				return err
			}

			if len(objects) == 0 {
				fmt.Fprintln(e.Err, "No objects to export.")
				return nil
			}

			if opts.Imports {
				e.warnAboutManaged(objects)
			}

			return hclprint.Print(e.Out, objects, opts)
		}),
	}
	cmd.Flags().BoolVar(&opts.Imports, "import", false,
		"add import blocks, with which terraform apply takes over the existing objects")

	return cmd
}

// parseExport returns what the arguments select: the namespace and all objects in it if there
// are none.
func (e exporter) parseExport(args []string, declared []api.AnyKind) (queries []cli.Query, err error) {
	for _, arg := range args {
		kind, name, err := cli.ParseObject([]string{arg})
		if err != nil {
			return nil, err
		}

		queries = append(queries, cli.Query{Kind: kind, Name: name})
	}

	if len(args) == 0 {
		queries = append(queries, cli.Query{Kind: api.Namespaces, Name: e.Cluster.Namespace()})
		for _, k := range declared {
			if k.Info().Scope == api.Namespaced {
				queries = append(queries, cli.Query{Kind: k})
			}
		}
	}

	for i := range queries {
		if queries[i].Kind.Info().Scope == api.Namespaced {
			queries[i].Namespace = e.Cluster.Namespace()
		}
	}

	return queries, nil
}

// listExported returns the selected objects. It leaves out what has no configuration, unless the
// user has named it. With skipDenied, it also leaves out kinds that the user may not read.
func (e exporter) listExported(
	ctx context.Context, cl *client.Client, queries []cli.Query, skipDenied bool,
) (objects []api.Any, err error) {
	seen := map[api.Ref]bool{}
	for _, q := range queries {
		items, _, err := q.List(ctx, cl)
		isUnknownKind := q.Name == "" && api.Is(err, api.NotFound) // to a server of the previous version
		if skipDenied && (api.Is(err, api.Denied) || isUnknownKind) {
			fmt.Fprintf(output.EscapeControls(e.Err), "Left out %s: %s\n", q.Kind.Info().Plural, cli.Message(err))
			continue
		}

		if err != nil {
			return nil, err
		}

		for _, item := range items {
			o := q.Kind.New()
			if err := json.Unmarshal(item, o); err != nil {
				return nil, fmt.Errorf("decode %s: %w", q, err)
			}

			err := hclprint.CheckDeclarable(o)
			if err != nil && q.Name != "" {
				return nil, err
			}

			if err == nil && !seen[o.Ref()] && !o.GetMeta().IsDeleting() && !isUndeclaredDefault(o) {
				seen[o.Ref()] = true
				objects = append(objects, o)
			}
		}
	}

	return objects, nil
}

// isUndeclaredDefault reports whether o is the namespace that every cluster has, as the cluster
// created it.
func isUndeclaredDefault(o api.Any) bool {
	m := o.GetMeta()

	return o.Ref() == api.Namespaces.Ref("", api.DefaultNamespace) && m.Generation == 1 && m.Claim == "" &&
		len(m.Labels) == 0
}

// warnAboutManaged warns about objects that Terraform has written: two configurations would
// overwrite each other.
func (e exporter) warnAboutManaged(objects []api.Any) {
	managed := slices.DeleteFunc(slices.Clone(objects), func(o api.Any) bool { return o.GetMeta().Claim == "" })
	if len(managed) > 0 {
		fmt.Fprintf(e.Err,
			"Terraform created %d of these %d objects, such as %s. Import them only if no other configuration manages them.\n",
			len(managed), len(objects), managed[0].Ref())
	}
}
