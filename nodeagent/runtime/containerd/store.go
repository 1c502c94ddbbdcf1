//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/images"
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
func (r *Runtime) ComputeSpec(ctx context.Context, c runtime.Container) (spec *specs.Spec, err error) {
	image, err := r.image(ctx, c.Image)
	if err != nil {
		return nil, err
	}

	ctx, err = r.withSharedLease(namespaces.WithNamespace(ctx, namespace))
	if err != nil {
		return nil, err
	}

	if err := r.removeSnapshot(ctx, c.ID); err != nil { // a crash may have interrupted an earlier call
		return nil, err
	}

	container := &containers.Container{ID: c.ID, Snapshotter: snapshotter}
	makeSnapshot := func() error { return client.WithNewSnapshot(c.ID, image)(ctx, r.client, container) }

	if err := retryUnpacked(ctx, image, makeSnapshot); err != nil {
		return nil, err
	}

	defer func() { err = errors.Join(err, r.removeSnapshot(context.WithoutCancel(ctx), c.ID)) }()

	spec, err = oci.GenerateSpec(ctx, r.client, container, r.withCheckedFiles(c, r.newSpec(c, image), checkNesting))
	if err != nil {
		return nil, explainSpecError(err, c)
	}

	return spec, nil
}

// checkNesting refuses a mount inside another one if root is forbidden. With a link in the outer mount, a second
// container could make the inner one replace the launcher. The launcher runs before the root file system is nosuid,
// and for ambient capabilities as root.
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
				Message: fmt.Sprintf("is inside the mount %q, which powers.root = false forbids with CRI", parent),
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

	manifest, err := images.Manifest(ctx, s.client.ContentStore(), image.Target(), image.Platform())
	if err == nil {
		files.DiffIDs, err = image.RootFS(ctx)
	}

	if err != nil {
		return nil, files, fmt.Errorf("image %s: %w", name, err)
	}

	isArtifact := func(blob ocispec.Descriptor) bool { return !images.IsLayerType(blob.MediaType) }

	return slices.DeleteFunc(manifest.Layers, isArtifact), files, nil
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
