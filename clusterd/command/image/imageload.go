package image

import (
	"archive/tar"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path"
	"strings"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/scratch"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

func (c commands) newImageLoadCommand() *cobra.Command {
	var isFromDocker, isForAll bool

	cmd := &cobra.Command{
		Use:   "load <file>…",
		Short: "Load images into a namespace, without a registry",
		Long: `Load images into a namespace, without a registry. Only the layers that the namespace
lacks are sent. The command prints the name and digest of each image, and nothing else, to
standard output.

With --from-docker, the arguments are names of images that the program docker has here.
Otherwise they are tar files from docker save or podman save, which may be compressed with
gzip, or OCI image layouts, as directories or tar files.

Only the namespace can use the images. With --all-namespaces, every namespace can run them,
and so read their files.`,
		Example: `  clusterd image load --from-docker web
  clusterd set image app/web "$(clusterd image load --from-docker web)"
  clusterd image load nginx.tar --all-namespaces`,
		Args: cobra.MinimumNArgs(1),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			scope, err := c.readScope(isForAll)
			if err != nil {
				return err
			}

			open := openArchive
			if isFromDocker {
				open = c.saveDockerImage
			}

			for _, name := range args {
				if err := c.loadArchive(ctx, cl, scope, name, open); err != nil {
					return fmt.Errorf("load %s: %w", name, err)
				}
			}

			return nil
		}),
	}

	f := cmd.Flags()
	f.BoolVar(&isFromDocker, "from-docker", false, "load images of the local Docker by name, instead of files")
	f.BoolVarP(&isForAll, "all-namespaces", "A", false, "load the images for all namespaces; only for admins")

	return cmd
}

// archiveFile is an uncompressed archive.
type archiveFile struct {
	*os.File
	isTemporary bool
}

// Close closes the file, and removes a temporary one.
func (f archiveFile) Close() error {
	err := f.File.Close()
	if f.isTemporary {
		err = errors.Join(err, os.Remove(f.Name()))
	}

	return err
}

// createArchive returns a temporary file with the output of write.
func createArchive(write func(io.Writer) error) (archiveFile, error) {
	f, err := scratch.Create(os.CreateTemp, "clusterd-image")
	if err != nil {
		return archiveFile{}, err
	}

	archive := archiveFile{File: f, isTemporary: true}

	if err := write(f); err != nil {
		archive.Close()
		return archiveFile{}, err
	}

	return archive, nil
}

// openArchive opens a file. It makes a copy of one that is compressed, a pipe or a directory.
// Reading the images needs random access.
func openArchive(_ context.Context, name string) (archiveFile, error) {
	if info, err := os.Stat(name); err == nil && info.IsDir() {
		return archiveLayout(os.DirFS(name))
	}

	f, err := os.Open(name)
	if errors.Is(err, os.ErrNotExist) {
		return archiveFile{}, errors.New("no such file: for an image of the local Docker, add --from-docker")
	}

	if err != nil {
		return archiveFile{}, err
	}

	info, statErr := f.Stat()
	content, isCompressed, readErr := imagearchive.Decompress(f)

	err = cmp.Or(statErr, readErr)
	if err == nil && info.Mode().IsRegular() && !isCompressed {
		return archiveFile{File: f}, nil
	}

	defer f.Close()

	if err != nil {
		return archiveFile{}, err
	}

	return createArchive(func(w io.Writer) error {
		_, err := io.Copy(w, content)
		return err
	})
}

// archiveLayout returns the directory of an OCI image layout as an archive.
func archiveLayout(dir fs.FS) (archiveFile, error) {
	// Any other directory, such as that of the Dockerfile, would be copied whole before it is refused.
	if _, err := fs.Stat(dir, "oci-layout"); errors.Is(err, fs.ErrNotExist) {
		return archiveFile{}, errors.New("the directory is no OCI image layout, because it has no file oci-layout: " +
			"for an image of the local Docker, add --from-docker")
	}

	return createArchive(func(w io.Writer) error {
		archive := tar.NewWriter(w)
		if err := archive.AddFS(dir); err != nil {
			return err
		}

		return archive.Close()
	})
}

// saveDockerImage writes an archive with the program docker, which knows the user's daemon and credentials.
func (c commands) saveDockerImage(ctx context.Context, image string) (archiveFile, error) {
	c.SetWaiting("docker save")
	defer c.SetWaiting("")

	return createArchive(func(archive io.Writer) error {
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
	})
}

// addDefaultTag completes a name without a tag or digest, for which docker save would write all tags.
func addDefaultTag(image string) string {
	if strings.Contains(path.Base(image), ":") {
		return image
	}

	return image + ":" + api.DefaultTag
}

// loadArchive loads each image of an archive.
func (c commands) loadArchive(
	ctx context.Context, cl *client.Client, scope, name string,
	open func(context.Context, string) (archiveFile, error),
) error {
	archive, err := open(ctx, name)
	if err != nil {
		return err
	}
	defer archive.Close()

	info, err := archive.Stat()
	if err != nil {
		return err
	}

	// The nil means that no layer is present elsewhere, so the archive must have all of them.
	images, err := imagearchive.Read(archive, info.Size(), nil)
	if err != nil {
		return fmt.Errorf("the archive is not usable: %w", err)
	}

	for _, image := range images {
		if err := c.loadImage(ctx, cl, scope, image); err != nil {
			return err
		}
	}

	return nil
}

// loadImage uploads the layers of an image that a namespace lacks. "" stands for the images that all namespaces share.
func (c commands) loadImage(ctx context.Context, cl *client.Client, namespace string, image *imagearchive.Image) error {
	var answer api.ImageOfferAnswer

	offer := api.ImageOffer{Architectures: image.Spec.Architectures, Layers: image.Spec.Layers}
	if err := cl.Call(ctx, http.MethodPost, imagesPath(namespace)+"/offer", nil, offer, &answer); err != nil {
		return err
	}

	stderr := output.EscapeControls(c.Err)
	fmt.Fprintf(stderr, "loading %s (%s) for %s: %d of %d layers are there already\n", image.Spec.Name(),
		human.SizeUp(image.Spec.Size), describeScope(namespace), len(answer.Present), len(image.Spec.Layers))

	result, err := c.uploadImage(ctx, cl, namespace, image, answer.Present)

	// Since the answer, the layers may have been removed, or their nodes may have failed.
	mayLackLayers := api.Is(err, api.Precondition) || result.Status == api.ImageFailed
	if mayLackLayers && len(answer.Present) > 0 {
		fmt.Fprintln(stderr, "trying again with all layers")

		result, err = c.uploadImage(ctx, cl, namespace, image, nil)
	}

	if err != nil {
		return err
	}

	if len(result.Removed) > 0 {
		fmt.Fprintf(stderr, "Removed these older images to stay within quota.storage: %s\n",
			strings.Join(result.Removed, ", "))
	}

	if len(result.Outdated) > 0 {
		fmt.Fprintf(stderr, "These keep an older digest of the tag: %s\n"+
			"To deploy the new one, run terraform apply, or: clusterd restart <app> --pull\n",
			strings.Join(result.Outdated, ", "))
	}

	fmt.Fprintln(output.EscapeControls(c.Out), result.Image)

	return nil
}

// uploadImage sends an image, prints the progress of the nodes, and returns the last line of the response.
func (c commands) uploadImage(
	ctx context.Context, cl *client.Client, namespace string, image *imagearchive.Image, omit []string,
) (result api.ImageProgress, err error) {
	body, w := io.Pipe()
	sent := &uploadMeter{to: w, report: c.SetWaiting}
	written := make(chan struct{})

	go func() {
		defer close(written)

		compressed, _ := gzip.NewWriterLevel(sent, gzip.BestSpeed) // the level is valid
		w.CloseWithError(errors.Join(image.Write(compressed, omit), compressed.Close()))
	}()

	defer c.SetWaiting("")

	resp, err := cl.Do(ctx, client.Request{
		Method: http.MethodPost,
		Path:   imagesPath(namespace),
		Stream: body,
		Header: http.Header{"Content-Type": {"application/x-tar"}},
	})

	// A server that refuses the upload does not read all of it, and the writer would block.
	body.Close()
	<-written

	if err != nil {
		return result, err
	}

	defer resp.Body.Close()

	stderr := output.EscapeControls(c.Err)
	fmt.Fprintf(stderr, "  sent %s\n", human.SizeUp(sent.bytes))
	c.SetWaiting("the nodes to unpack the image")

	for decoder := json.NewDecoder(resp.Body); ; {
		var line api.ImageProgress
		if err := decoder.Decode(&line); err != nil {
			return result, fmt.Errorf("connection lost before the server reported the result: load it again: %w", err)
		}

		switch {
		// The line without a node is the last one, and has the overall result.
		case line.Node == "" && line.Status == api.ImageDone:
			return line, nil
		case line.Node == "":
			return line, errors.New(line.Message)
		case line.Status == api.ImageFailed:
			fmt.Fprintf(stderr, "  %s: failed: %s\n", line.Node, line.Message)
		case line.Status == api.ImageDone:
			fmt.Fprintf(stderr, "  %s: done\n", line.Node)
		}
	}
}

// uploadMeter counts the bytes of an upload, and reports them as what the command waits for.
type uploadMeter struct {
	to         io.Writer
	report     func(reason string)
	bytes      int64
	reportedAt time.Time
}

func (m *uploadMeter) Write(b []byte) (int, error) {
	const reportInterval = 5 * time.Second

	if time.Since(m.reportedAt) >= reportInterval {
		m.reportedAt = time.Now()
		m.report("the upload, which has sent " + human.SizeUp(m.bytes))
	}

	n, err := m.to.Write(b)
	m.bytes += int64(n)

	return n, err
}
