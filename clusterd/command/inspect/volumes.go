package inspect

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// printOrphanedVolumes adds to a list of volumes the data that belongs to none. It prints nothing for a user who
// may not read nodes.
func (c commands) printOrphanedVolumes(ctx context.Context, cl *client.Client, query cli.Query) {
	if query.Kind.Info().Name != api.Volumes.Name || query.Name != "" {
		return
	}

	nodes, _, err := client.Of(cl, api.Nodes).List(ctx, "", nil)
	if err != nil {
		return
	}

	// Replaced data belongs to its volume, whose column shows it.
	for _, n := range nodes {
		stored := &n.Status.Volumes.Orphaned
		*stored = slices.DeleteFunc(*stored, func(s api.StoredVolume) bool { return s.Replaced })
	}

	if lines := formatOrphanedVolumes(nodes, query.Namespace); len(lines) > 0 {
		fmt.Fprintf(output.EscapeControls(c.Err), "\nOrphaned volumes:\n%s\n", strings.Join(lines, "\n"))
	}
}

// formatOrphanedVolumes returns a table of the data on nodes that belongs to no volume, or nil. If namespace
// is not empty, it leaves out the data of others.
func formatOrphanedVolumes(nodes []*api.Node, namespace string) []string {
	t := output.Table{Header: []string{"NODE", "ID", "CREATED FOR", "SIZE", "STATE"}}

	for _, n := range nodes {
		for _, stored := range n.Status.Volumes.Orphaned {
			// Data whose namespace is unknown is listed for every namespace.
			if namespace != "" && cmp.Or(stored.Namespace, namespace) != namespace {
				continue
			}

			state := "kept"

			switch {
			case stored.Deleting:
				state = "deleting"
			case stored.Replaced:
				state = "replaced"
			}

			volume := cmp.Or(strings.Trim(stored.Namespace+"/"+stored.Name, "/"), "-")
			t.AddRow(n.Meta.Name, stored.ID, volume, cmp.Or(string(stored.Size), "-"), state)
		}

		if more := n.Status.Volumes.More; more > 0 {
			t.AddRow(n.Meta.Name, fmt.Sprintf("and %d more", more), "-", "-", "kept")
		}
	}

	if len(t.Rows) == 0 {
		return nil
	}

	return append(
		t.Lines(),
		"To use one: clusterd volume adopt <volume>. To delete one: clusterd volume delete-orphan <node> <id>",
	)
}
