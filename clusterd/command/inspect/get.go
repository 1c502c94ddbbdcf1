package inspect

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// getOptions are the flags of `clusterd get`.
type getOptions struct {
	labels        []string
	allNamespaces bool
	watch         bool
}

// allKinds is the argument of `clusterd get` that selects workloadKinds.
const allKinds = "all"

// workloadKinds are the kinds that a team works with in its namespace.
var workloadKinds = []api.AnyKind{
	api.Apps, api.Jobs, api.Pods, api.Services, api.Routes, api.Volumes, api.Configs, api.Secrets,
}

func (c commands) newGetCommand() *cobra.Command {
	return c.makeGetCommand(&cobra.Command{
		Use:   "get <kind> [name]",
		Short: "List the objects of a kind, or show one of them",
		Long: `List the objects of a kind, or show one of them. "get all" lists the apps, jobs, pods,
services, routes, volumes, configs and secrets.

STATE is healthy, progressing, waiting, paused, degraded, failing or deleting, as in
clusterd why. A rollout or a pause follows a failure, as in failing,progressing.
It is unknown if the servers have not answered.

Kinds: ` + listKinds(),
		Example: `  clusterd get nodes
  clusterd get all
  clusterd get pods -o wide
  clusterd get app web -o json
  clusterd get pods --all-namespaces --watch`,
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: c.CompleteObjects(),
	}, "")
}

// ListCommand returns the subcommand list for the command of a kind, such as `clusterd node`.
func ListCommand(env *cli.Env, kind api.Info) *cobra.Command {
	return commands{env}.makeGetCommand(&cobra.Command{
		Use:     "list",
		Short:   fmt.Sprintf("List the %s; the same as clusterd get %[1]s", kind.Plural),
		Example: "  clusterd " + strings.ToLower(kind.Name) + " list",
		Args:    cobra.NoArgs,
	}, kind.Plural)
}

// makeGetCommand gives cmd the flags and the action of `clusterd get`. Without arguments it lists defaultKind.
func (c commands) makeGetCommand(cmd *cobra.Command, defaultKind string) *cobra.Command {
	var opts getOptions

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			args = []string{defaultKind}
		}

		// Without a majority, the servers can still show their last known state, but it has no changes to watch.
		if !opts.watch {
			c.AllowStaleReads()
		}

		if slices.Equal(args, []string{allKinds}) {
			if opts.watch {
				return cli.Usagef("--watch needs a single kind, such as clusterd get apps")
			}

			return c.WithClient(func(cl *client.Client) error { return c.printWorkloadKinds(cmd.Context(), cl, opts) })
		}

		query, err := opts.newQuery(args, c.Cluster.Namespace())
		if err != nil {
			return err
		}

		return c.WithClient(func(cl *client.Client) error { return c.printObjects(cmd.Context(), cl, query, opts) })
	}

	f := cmd.Flags()
	f.BoolVarP(&opts.allNamespaces, "all-namespaces", "A", false, "list the objects of all namespaces")
	f.StringSliceVarP(&opts.labels, "label", "l", nil, "list only objects with this label, as key=value")
	f.BoolVarP(&opts.watch, "watch", "w", false, "after the list, print each change")

	return c.WithOutput(cmd, output.Wide)
}

// newQuery checks the arguments and flags, and returns what they select.
func (o getOptions) newQuery(args []string, namespace string) (cli.Query, error) {
	kind, name, err := cli.ParseObject(args)
	if err != nil {
		return cli.Query{}, err
	}

	if o.allNamespaces && name != "" {
		return cli.Query{}, cli.Usagef(
			"--all-namespaces cannot show a single object: select the namespace of %q with -n", name)
	}

	query := cli.Query{Kind: kind, Name: name}
	if kind.Info().Scope == api.Namespaced && !o.allNamespaces {
		query.Namespace = namespace
	}

	if len(o.labels) > 0 {
		query.Filter = url.Values{"label": o.labels}
	}

	return query, nil
}

// describeEmpty says that a query has found nothing.
func describeEmpty(query cli.Query) string {
	labels := strings.Join(query.Filter["label"], ",")
	if labels == "" {
		return fmt.Sprintf("No %s.", query)
	}

	text := fmt.Sprintf("No %s have the labels %s.", query, labels)

	// Users of Kubernetes find the pods of a deployment by this label.
	if app, ok := strings.CutPrefix(labels, "app="); ok && query.Namespace != "" && !strings.Contains(app, ",") {
		text += fmt.Sprintf("\nTo see that app with its pods: clusterd describe app/%s -n %s", app, query.Namespace)
	}

	return text
}

func (c commands) printObjects(ctx context.Context, cl *client.Client, query cli.Query, opts getOptions) error {
	if opts.watch {
		states := c.newStateReader(cl)
		w := newWatcher(c.Env, cl, query, c.newChangePrinter(ctx, states, query))
		w.states = states

		return w.run(ctx)
	}

	objects, _, err := query.List(ctx, cl)
	if err != nil {
		return err
	}

	if c.IsJSON() && query.Name != "" {
		return c.PrintJSON(objects[0]) // List fails if the object is missing
	}

	if c.IsJSON() {
		return c.PrintJSON(output.NewList(objects))
	}

	// A list of volumes, even an empty one, is followed by the data on nodes that belongs to no volume.
	defer c.printOrphanedVolumes(ctx, cl, query)

	if len(objects) == 0 {
		fmt.Fprintln(c.Err, describeEmpty(query))
		return nil
	}

	table, err := newTable(query, objects, c.Format)
	if err != nil {
		return err
	}

	c.newStateReader(cl).addColumn(ctx, &table, query)

	return table.Print(output.EscapeControls(c.Out))
}

// printWorkloadKinds prints a table for each of workloadKinds that has objects. It names the kinds that the user
// may not read, and fails if those are all.
func (c commands) printWorkloadKinds(ctx context.Context, cl *client.Client, opts getOptions) error {
	var (
		titles, denied []string
		tables         []output.Table
		all            []json.RawMessage
	)

	states := c.newStateReader(cl)

	for _, kind := range workloadKinds {
		plural := kind.Info().Plural

		query, err := opts.newQuery([]string{plural}, c.Cluster.Namespace())
		if err != nil {
			return err
		}

		objects, _, err := query.List(ctx, cl)

		switch {
		// If all kinds are denied, the last one becomes the error.
		case api.Is(err, api.Denied) && len(denied) < len(workloadKinds)-1:
			denied = append(denied, plural)
			continue
		case err != nil:
			return err
		case len(objects) == 0:
			continue
		}

		all = append(all, objects...)

		table, err := newTable(query, objects, c.Format)
		if err != nil {
			return err
		}

		if !c.IsJSON() {
			states.addColumn(ctx, &table, query)
		}

		titles = append(titles, plural)
		tables = append(tables, table)
	}

	if len(denied) > 0 {
		fmt.Fprintf(c.Err, "Left out, because your token may not read them: %s.\n", strings.Join(denied, ", "))
	}

	if c.IsJSON() {
		return c.PrintJSON(output.NewList(all))
	}

	if len(tables) == 0 {
		fmt.Fprintln(c.Err, "No objects.")
	}

	for i, table := range tables {
		if i > 0 {
			fmt.Fprintln(c.Out)
		}

		fmt.Fprintln(c.Out, titles[i]+":")

		if err := table.Print(output.EscapeControls(c.Out)); err != nil {
			return err
		}
	}

	return nil
}

// listKinds returns the names of all kinds, in lines of the help text.
func listKinds() string {
	const indent = "       " // as wide as "Kinds: "

	lines := []string{api.Kinds[0].Info().Plural}
	for _, k := range api.Kinds[1:] {
		name := k.Info().Plural
		if longer := lines[len(lines)-1] + ", " + name; len(indent+longer) <= 80 {
			lines[len(lines)-1] = longer
		} else {
			lines = append(lines, name)
		}
	}

	return strings.Join(lines, ",\n"+indent)
}

func newTable(q cli.Query, objects []json.RawMessage, format string) (output.Table, error) {
	return output.NewObjectTable(q.Kind, objects, output.TableOptions{
		Wide:      format == output.Wide,
		Namespace: q.Kind.Info().Scope == api.Namespaced && q.Namespace == "",
	})
}
