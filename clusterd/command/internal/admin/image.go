package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) newImageCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "image", Short: "List, load and remove container images on the nodes"}
	cmd.AddCommand(c.newImageListCommand(), c.newImageLoadCommand(), c.newImageRemoveCommand())

	return cmd
}

func (c commands) newImageListCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the images on the connected nodes",
		Args:  cobra.NoArgs,
		RunE:  c.RunWithClient(c.listImages),
	}
}

// shortDigestLength is the length of "sha256:" and 12 digits.
const shortDigestLength = 19

func (c commands) listImages(ctx context.Context, cl *client.Client, _ []string) error {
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

	table := output.Table{Header: []string{"REFERENCE", "DIGEST", "SIZE", "NODES"}}

	for _, image := range slices.SortedFunc(maps.Keys(nodesByImage), compareImages) {
		digest := image.Digest[:min(len(image.Digest), shortDigestLength)]
		size := fmt.Sprintf("%dMi", (image.Size+1<<20-1)>>20) // rounded up
		table.AddRow(image.Reference, digest, size, strings.Join(nodesByImage[image], ","))
	}

	return table.Print(output.EscapeControls(c.Out))
}

func compareImages(a, b api.NodeImage) int {
	return cmp.Or(strings.Compare(a.Reference, b.Reference), strings.Compare(a.Digest, b.Digest))
}

func (c commands) newImageLoadCommand() *cobra.Command {
	var isFromDocker bool

	cmd := &cobra.Command{
		Use:   "load <file>…",
		Short: "Load images from archives onto all connected nodes",
		Long: `Load images from archives onto all connected nodes, without a registry. An archive is
a tar file from docker save or podman save, or an OCI image layout. It may be compressed
with gzip.

With --from-docker, the arguments are names of images that the program docker has here.
Nodes do not see the images of Docker, even if they run their pods in its containerd.`,
		Example: `  clusterd image load web.tar
  clusterd image load --from-docker web:1.0`,
		Args: cobra.MinimumNArgs(1),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			load := c.loadFile
			if isFromDocker {
				load = c.loadFromDocker
			}

			for _, name := range args {
				if err := load(ctx, cl, name); err != nil {
					return fmt.Errorf("load %s: %w", name, err)
				}
			}

			return nil
		}),
	}
	cmd.Flags().
		BoolVar(&isFromDocker, "from-docker", false, "load images of the local Docker by name, instead of files")

	return cmd
}

// loadFromDocker loads an image of Docker. It is saved to a file first, so that a failure of docker does not
// look like a damaged upload.
func (c commands) loadFromDocker(ctx context.Context, cl *client.Client, image string) error {
	archive, err := os.CreateTemp("", "clusterd-image")
	if err != nil {
		return err
	}
	defer os.Remove(archive.Name())
	defer archive.Close()

	c.SetWaiting("docker save")
	err = saveDockerImage(ctx, image, archive)
	c.SetWaiting("")

	if err != nil {
		return err
	}

	return c.loadFile(ctx, cl, archive.Name())
}

// saveDockerImage writes an archive with the program docker, which knows the user's daemon and credentials.
func saveDockerImage(ctx context.Context, image string, archive io.Writer) error {
	var complaint strings.Builder

	docker := exec.CommandContext(ctx, "docker", "save", "--", addDefaultTag(image))
	docker.Stdout = archive
	docker.Stderr = &complaint

	err := docker.Run()
	if errors.Is(err, exec.ErrNotFound) {
		return errors.New("--from-docker needs the program docker in PATH: " +
			"install it, or load a file that docker save has written elsewhere")
	}

	if err != nil {
		return fmt.Errorf("docker save: %s", cmp.Or(strings.TrimSpace(complaint.String()), err.Error()))
	}

	return nil
}

// addDefaultTag completes a name without a tag or digest, for which docker save would write all tags.
func addDefaultTag(image string) string {
	if strings.Contains(path.Base(image), ":") {
		return image
	}

	return image + ":" + api.DefaultTag
}

func (c commands) loadFile(ctx context.Context, cl *client.Client, path string) error {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return errors.New("no such file: for an image of the local Docker, add --from-docker")
	}

	if err != nil {
		return err
	}

	defer f.Close()

	return c.changeImages(ctx, cl, client.Request{
		Method: http.MethodPost,
		Path:   "/v1/images",
		Stream: f,
		Header: http.Header{"Content-Type": {"application/x-tar"}},
	})
}

func (c commands) newImageRemoveCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "rm <image>…",
		Short:   "Remove images from all connected nodes, except where a pod uses them",
		Example: `  clusterd image rm nginx:1.0`,
		Args:    cobra.MinimumNArgs(1),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			for _, ref := range args {
				err := c.changeImages(ctx, cl, client.Request{
					Method: http.MethodDelete,
					Path:   "/v1/images",
					Query:  url.Values{"reference": {ref}},
				})
				if err != nil {
					return fmt.Errorf("remove %s: %w", ref, err)
				}
			}

			return nil
		}),
	}
}

// changeImages sends a request that loads or removes images on the nodes, and prints the progress
// that the server reports.
func (c commands) changeImages(ctx context.Context, cl *client.Client, request client.Request) error {
	resp, err := cl.Do(ctx, request)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	c.SetWaiting("the nodes to finish")
	defer c.SetWaiting("")

	decoder := json.NewDecoder(resp.Body)

	for {
		var line api.ImageProgress
		if err := decoder.Decode(&line); err != nil {
			return fmt.Errorf("connection lost before the server reported the result: %w", err)
		}

		switch {
		case line.Node == "" && line.Status == api.ImageFailed:
			return errors.New(line.Message)
		case line.Node == "" && line.Status == api.ImageDone:
			fmt.Fprintf(c.Out, "%s: %s\n", strings.Join(line.Images, ", "), line.Message)
			return nil
		case line.Node == "":
			fmt.Fprintf(c.Err, "%s %s: %s\n", line.Status, strings.Join(line.Images, ", "), line.Message)
		case line.Message != "":
			fmt.Fprintf(c.Err, "  %s: %s: %s\n", line.Node, line.Status, line.Message)
		default:
			fmt.Fprintf(c.Err, "  %s: %s\n", line.Node, line.Status)
		}
	}
}
