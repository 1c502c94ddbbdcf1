package inspect

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func (c commands) get() *cobra.Command {
	var q cli.Query
	var format string
	var allNamespaces, watch bool
	var labels []string
	cmd := &cobra.Command{
		Use:   "get <kind> [name]",
		Short: "List the objects of a kind, or show one of them",
		Long: `List the objects of a kind, or show one of them.

Kinds: ` + listKinds(),
		Example: `  clusterd get nodes
  clusterd get pods -o wide
  clusterd get app web -o json
  clusterd get pods --all-namespaces --watch`,
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: c.CompleteObjects(),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if q.Kind, q.Name, err = cli.ParseObject(args); err != nil {
				return err
			}

			if format != "table" && format != "wide" && format != "json" {
				return fmt.Errorf("--output must be table, wide or json, got %q", format)
			}

			if allNamespaces && q.Name != "" {
				return fmt.Errorf("--all-namespaces cannot show a single object: select the namespace of %q with -n",
					q.Name)
			}

			if q.Kind.Info().Scope == api.Namespaced && !allNamespaces {
				q.Namespace = c.Cluster.Namespace()
			}

			if len(labels) > 0 {
				q.Filter = url.Values{"label": labels}
			}

			cl, err := c.Cluster.NewClient()
			if err != nil {
				return err
			}
			defer cl.Close()

			if watch {
				return newWatcher(c.Env, cl, q, c.newChangePrinter(q, format)).run(cmd.Context())
			}

			objects, _, err := q.List(cmd.Context(), cl)
			if err != nil {
				return err
			}

			if format == "json" {
				return output.PrintJSON(c.Out, objects)
			}

			if len(objects) == 0 {
				fmt.Fprintf(c.Err, "No %s.\n", q)
				return nil
			}

			t, err := newTable(q, objects, format)
			if err != nil {
				return err
			}

			return t.Print(output.EscapeControls(c.Out))
		},
	}
	f := cmd.Flags()
	f.StringVarP(&format, "output", "o", "table", "output format: table, wide or json")
	f.BoolVarP(&allNamespaces, "all-namespaces", "A", false, "list the objects of all namespaces")
	f.StringSliceVarP(&labels, "label", "l", nil, "list only objects with this label, as key=value")
	f.BoolVarP(&watch, "watch", "w", false, "after the list, print each change")

	return cmd
}

// listKinds returns the names of all kinds, in lines of the help text.
func listKinds() string {
	var b strings.Builder
	column := len("Kinds: ")
	for i, k := range api.Kinds {
		name := k.Info().Plural
		if i > 0 {
			b.WriteString(",")

			column += len(", ") + len(name)
			if column > 80 {
				column = len("       ") + len(name)
				b.WriteString("\n      ")
			}

			b.WriteString(" ")
		} else {
			column += len(name)
		}

		b.WriteString(name)
	}

	return b.String()
}

func newTable(q cli.Query, objects []json.RawMessage, format string) (output.Table, error) {
	return output.NewObjectTable(q.Kind, objects, output.TableOptions{
		Wide:      format == "wide",
		Namespace: q.Kind.Info().Scope == api.Namespaced && q.Namespace == "",
	})
}
