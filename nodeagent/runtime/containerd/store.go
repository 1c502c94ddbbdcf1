//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"io"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/mount"
	"github.com/containerd/containerd/v2/core/snapshots"
	"github.com/containerd/containerd/v2/pkg/namespaces"
	"github.com/containerd/containerd/v2/pkg/oci"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/rootfs"
)

// These methods make a Runtime the store of images for another runtime. See cri.Store.

// ComputeSpec returns the OCI spec with which Create would store a container, or its error. Like Create, it sets
// the owners of the mounts.
func (r *Runtime) ComputeSpec(ctx context.Context, c runtime.Container) (*specs.Spec, error) {
	ctx = namespaces.WithNamespace(ctx, namespace)

	image, err := r.image(ctx, c.Image)
	if err != nil {
		return nil, err
	}

	files, err := r.findFiles(ctx, c.ID, image)
	if err != nil {
		return nil, err
	}

	container := &containers.Container{ID: c.ID, Snapshotter: snapshotter, SnapshotKey: c.ID}
	options := r.withCheckedFiles(c, r.newSpec(c, image), checkNesting)
	spec, specErr := oci.GenerateSpec(ctx, fixedSnapshot{mounts: files.mounts}, container, options)

	if err := r.checkUnchanged(ctx, files); err != nil { // otherwise the checks may have missed files
		return nil, fmt.Errorf("image %s: %w", c.Image, err)
	}

	if specErr != nil {
		return nil, explainSpecError(specErr, c)
	}

	return spec, nil
}

// CopyFiles copies a directory of an image from its layers.
func (r *Runtime) CopyFiles(ctx context.Context, order runtime.FileCopy) error {
	ctx = namespaces.WithNamespace(ctx, namespace)

	image, err := r.image(ctx, order.Image)
	if err != nil {
		return err
	}

	files, err := r.findFiles(ctx, order.ID, image)
	if err != nil {
		return err
	}

	view, copyErr := rootfs.Open(listLayers(files.mounts))
	if copyErr == nil {
		copyErr = view.CopyDir(ctx, order)
	}

	if err := r.checkUnchanged(ctx, files); err != nil { // otherwise the copy may have missed files
		return fmt.Errorf("image %s: %w", order.Image, err)
	}

	return copyErr
}

// imageFiles is where an image is unpacked.
type imageFiles struct {
	mounts []mount.Mount  // of a removed snapshot; only the layers below it still exist
	top    snapshots.Info // the top layer; zero for an image without layers
}

// findFiles returns the files of an image. containerd shows them only for a snapshot, which takes many writes to
// the disk, so the result is cached. id is a name for that snapshot.
func (r *Runtime) findFiles(ctx context.Context, id string, image client.Image) (files imageFiles, err error) {
	digest := image.Target().Digest.String()
	if cached, ok := r.unpacked.Load(digest); ok && r.checkUnchanged(ctx, cached.(imageFiles)) == nil {
		return cached.(imageFiles), nil
	}

	if ctx, err = r.withSharedLease(ctx); err != nil {
		return files, err
	}

	if err := r.removeSnapshot(ctx, id); err != nil { // a crash may have interrupted an earlier call
		return files, err
	}

	makeSnapshot := func() error {
		return client.WithNewSnapshot(id, image)(ctx, r.client, &containers.Container{Snapshotter: snapshotter})
	}
	if err := r.retryUnpacked(ctx, image, makeSnapshot); err != nil {
		return files, err
	}

	files, err = r.readFiles(ctx, id)
	if err == nil {
		r.unpacked.Store(digest, files)
	}

	return files, errors.Join(err, r.removeSnapshot(context.WithoutCancel(ctx), id))
}

func (r *Runtime) readFiles(ctx context.Context, id string) (files imageFiles, err error) {
	service := r.client.SnapshotService(snapshotter)

	snapshot, err := service.Stat(ctx, id)
	if err != nil || snapshot.Parent == "" {
		return files, err
	}

	if files.top, err = service.Stat(ctx, snapshot.Parent); err != nil {
		return files, err
	}

	files.mounts, err = service.Mounts(ctx, id)

	return files, err
}

// checkUnchanged returns an error if the layers of an image have been removed, or unpacked again in another place.
func (r *Runtime) checkUnchanged(ctx context.Context, files imageFiles) error {
	if files.top.Name == "" {
		return nil
	}

	top, err := r.client.SnapshotService(snapshotter).Stat(ctx, files.top.Name)
	if err == nil && !top.Created.Equal(files.top.Created) {
		return errors.New("its layers have been replaced")
	}

	return err
}

// checkNesting refuses a mount inside another one if root is forbidden. With a symbolic link in the outer mount, a
// second container could redirect the inner mount over the launcher, our program that starts a container with CRI. Its
// replacement could gain root: the launcher runs before the root file system is nosuid, and runs as root if the
// container has ambient capabilities.
func checkNesting(view *rootfs.View, c runtime.Container) error {
	if !c.Security.ForbidsRoot {
		return nil
	}

	for _, m := range c.Mounts {
		parent, err := view.FindSharedParent(m.Target)
		if err != nil {
			return err
		}

		if parent != "" {
			return &runtime.SettingError{
				Field:   m.Target,
				Message: fmt.Sprintf("is inside the mount %q, which allow.root = false forbids with CRI", parent),
				Advice:  "choose a path outside of other mounts, or a node with another runtime",
			}
		}
	}

	return nil
}

// ListLayers returns the layers of an image for the platform of this node, and the digests of their content.
func (s *imageStore) ListLayers(ctx context.Context, name string) ([]ocispec.Descriptor, ocispec.RootFS, error) {
	files := ocispec.RootFS{Type: "layers"}

	image, err := s.image(ctx, name)
	if err != nil {
		return nil, files, err
	}

	layers, err := listLayerBlobs(ctx, image)
	if err == nil {
		files.DiffIDs, err = image.RootFS(ctx)
	}

	if err != nil {
		return nil, files, fmt.Errorf("image %s: %w", name, err)
	}

	return layers, files, nil
}

// OpenLayer returns the content of a layer as it is stored.
func (s *imageStore) OpenLayer(ctx context.Context, layer ocispec.Descriptor) (io.ReadCloser, error) {
	blob, err := s.client.ContentStore().ReaderAt(ctx, layer)
	if err != nil {
		return nil, fmt.Errorf("open layer %s: %w", layer.Digest, err)
	}

	return struct {
		io.Reader
		io.Closer
	}{content.NewReader(blob), blob}, nil
}
