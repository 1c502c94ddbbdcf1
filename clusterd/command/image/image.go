// Package image has the commands that load, list and remove images without a registry.
package image

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// commands creates the commands of this package, which share the environment.
type commands struct{ *cli.Env }

// Commands returns the commands of this package.
func Commands(env *cli.Env) []*cobra.Command {
	return cli.InGroup(cli.GroupChange, commands{env}.newImageCommand())
}

func (c commands) newImageCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "image", Short: "List, load and remove container images"}
	cmd.AddCommand(c.newImageListCommand(), c.newImageLoadCommand(), c.newImageRemoveCommand())

	return cmd
}

func (c commands) newImageListCommand() *cobra.Command {
	var allNamespaces, onNodes bool

	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the loaded images that a namespace can use",
		Long: `List the loaded images of a namespace, and those for all namespaces, whose NAMESPACE is *.
An image in the state lost is in use and on no live node: load it again.`,
		Example: `  clusterd image list
  clusterd image list --nodes`,
		Args: cobra.NoArgs,
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, _ []string) error {
			if onNodes {
				return c.listNodeImages(ctx, cl)
			}

			return c.listLoadedImages(ctx, cl, allNamespaces)
		}),
	}

	f := cmd.Flags()
	f.BoolVarP(&allNamespaces, "all-namespaces", "A", false, "list the loaded images of all namespaces")
	f.BoolVar(&onNodes, "nodes", false, "list what the connected nodes have instead, with the images of registries")

	return c.WithOutput(cmd)
}

func (c commands) listLoadedImages(ctx context.Context, cl *client.Client, allNamespaces bool) (err error) {
	var images []*api.Image

	if allNamespaces {
		images, _, err = client.Of(cl, api.Images).List(ctx, "", nil)
	} else {
		images, err = cl.ListUsableImages(ctx, c.Cluster.Namespace())
	}

	if err != nil {
		return err
	}

	if c.IsJSON() {
		return c.PrintJSON(output.NewList(images))
	}

	if len(images) == 0 {
		fmt.Fprintln(c.Err, "No images are loaded. To see those that nodes have pulled, add --nodes.")
		return nil
	}

	slices.SortFunc(images, func(a, b *api.Image) int {
		return cmp.Or(strings.Compare(a.Spec.Name(), b.Spec.Name()), b.Spec.LoadedAt.Compare(a.Spec.LoadedAt))
	})

	table := output.Table{Header: slices.Concat([]string{"NAMESPACE"}, api.Images.Header(false), []string{"USED BY"})}

	for _, image := range images {
		namespace := image.Meta.Namespace
		if image.Spec.Shared {
			namespace = api.Every
		}

		usedBy := cmp.Or(strings.Join(image.Status.UsedBy, ","), "-")
		table.AddRow(slices.Concat([]string{namespace}, api.Images.Row(image, false), []string{usedBy})...)
	}

	if slices.ContainsFunc(images, func(i *api.Image) bool { return i.Status.IsLost() }) {
		fmt.Fprintln(c.Err, "Warning: lost images are in use and on no live node. Load them again: clusterd image load")
	}

	return table.Print(output.EscapeControls(c.Out))
}

// imageOnNodes is an item of image list --nodes.
type imageOnNodes struct {
	api.NodeImage
	Nodes []string `json:"nodes"`
}

func (c commands) listNodeImages(ctx context.Context, cl *client.Client) error {
	nodes, _, err := client.Of(cl, api.Nodes).List(ctx, "", nil)
	if err != nil {
		return err
	}

	nodesByImage := map[api.NodeImage][]string{}

	for _, node := range nodes {
		var images api.NodeImages

		path := client.Path(api.Nodes.Info(), "", node.Meta.Name) + "/images"
		if err := cl.Call(ctx, http.MethodGet, path, nil, nil, &images); err != nil {
			fmt.Fprintln(output.EscapeControls(c.Err), "Error:", cli.Message(err))
			continue
		}

		for _, image := range images.Items {
			nodesByImage[image] = append(nodesByImage[image], node.Meta.Name)
		}
	}

	var found []imageOnNodes
	for _, image := range slices.SortedFunc(maps.Keys(nodesByImage), compareImages) {
		found = append(found, imageOnNodes{image, nodesByImage[image]})
	}

	if c.IsJSON() {
		return c.PrintJSON(output.NewList(found))
	}

	table := output.Table{Header: []string{"REFERENCE", "DIGEST", "SIZE", "NODES"}}
	for _, image := range found {
		nodes := strings.Join(image.Nodes, ",")
		table.AddRow(api.ShortImage(image.Reference), api.ShortDigest(image.Digest), human.SizeUp(image.Size), nodes)
	}

	return table.Print(output.EscapeControls(c.Out))
}

func compareImages(a, b api.NodeImage) int {
	return cmp.Or(strings.Compare(a.Reference, b.Reference), strings.Compare(a.Digest, b.Digest))
}

func (c commands) newImageRemoveCommand() *cobra.Command {
	var isForAll bool

	cmd := &cobra.Command{
		Use:   "rm <image>…",
		Short: "Remove loaded images that nothing uses",
		Long: `Remove a tag of a loaded image, and with its last tag the image. An image that an app or
job needs, also for a rollback, is not removed. Nodes delete their copies within minutes.`,
		Example: `  clusterd image rm web:1.0
  clusterd image rm nginx:1.27 --all-namespaces`,
		Args: cobra.MinimumNArgs(1),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			scope, err := c.readScope(isForAll)
			if err != nil {
				return err
			}

			for _, ref := range args {
				query := url.Values{"reference": {ref}}
				if err := cl.Call(ctx, http.MethodDelete, imagesPath(scope), query, nil, nil); err != nil {
					return fmt.Errorf("remove %s: %w", ref, err)
				}

				fmt.Fprintf(c.Out, "%s: removed\n", ref)
			}

			return nil
		}),
	}
	cmd.Flags().BoolVarP(&isForAll, "all-namespaces", "A", false, "remove images that were loaded for all namespaces")

	return cmd
}

// readScope returns the namespace whose images a command changes. "" stands for the images of all namespaces.
func (c commands) readScope(isForAll bool) (string, error) {
	switch {
	case isForAll && c.Cluster.NamespaceFlag() != "":
		return "", cli.Usagef("--all-namespaces and --namespace exclude each other: leave out one")
	case isForAll:
		return "", nil
	}

	return c.Cluster.Namespace(), nil
}

func imagesPath(scope string) string { return client.Path(api.Images.Info(), scope, "") }

func describeScope(scope string) string {
	if scope == "" {
		return "all namespaces"
	}

	return "namespace " + scope
}
