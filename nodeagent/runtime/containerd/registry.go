//go:build linux

package containerd

import (
	"context"
	"fmt"
	"slices"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/core/remotes/docker"
	"github.com/containerd/containerd/v2/pkg/labels"
	"github.com/containerd/containerd/v2/pkg/rootfs"
	"github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	"github.com/distribution/reference"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// pulledLabel marks the images that came from a registry.
const pulledLabel = "clusterd.io/pulled"

// Pull pulls an image from its registry and unpacks it. An unreachable registry is an error
// after a few seconds, and a stalled one after a minute. ctx must have a lease.
func (s *imageStore) Pull(ctx context.Context, f runtime.Fetch) (runtime.Image, error) {
	ref, err := registry.Normalize(f.Reference)
	if err != nil {
		return runtime.Image{}, fmt.Errorf("%w: %w", runtime.ErrUnavailable, err)
	}

	resolver := s.registries.NewResolver(registry.Credentials(f.Credentials))

	image, err := s.pull(ctx, resolver, ref, f)
	if ctx.Err() != nil {
		return runtime.Image{}, fmt.Errorf("pull %s: %w", ref, ctx.Err())
	}

	if err != nil {
		return runtime.Image{}, fmt.Errorf("pull %s: %w", ref, registryError(resolver.Explain(err)))
	}

	return image, nil
}

// pull downloads and unpacks an image. It gets its name last, so no container can use one that fails a check.
func (s *imageStore) pull(
	ctx context.Context, resolver *registry.Resolver, ref reference.Named, f runtime.Fetch,
) (runtime.Image, error) {
	name, root, err := resolver.Resolve(ctx, ref.String())
	if err != nil {
		return runtime.Image{}, err
	}

	fetcher, err := resolver.Fetcher(ctx, name)
	if err != nil {
		return runtime.Image{}, err
	}

	d := &download{
		store:       s.client.ContentStore(),
		leases:      s.client.LeasesService(),
		fetcher:     fetcher,
		sourceLabel: newSourceLabel(reference.Domain(ref), f.Credentials),
		blobs:       map[string]ocispec.Descriptor{},
	}
	if f.Progress != nil {
		stopReports := d.report(ctx, f.Progress)
		defer stopReports()
	}

	layers, err := d.run(ctx, root)
	if err != nil {
		return runtime.Image{}, err
	}

	// Old versions of Docker pushed configs as application/octet-stream, from which no container can be created.
	root, err = docker.ConvertManifest(ctx, d.store, root)
	if err != nil {
		return runtime.Image{}, err
	}

	record := images.Image{Name: name, Target: root, Labels: map[string]string{pulledLabel: "true"}}
	image := client.NewImageWithPlatform(s.client, record, platforms.Default())

	if err := checkSettingsSize(ctx, image); err != nil {
		return runtime.Image{}, err
	}

	if err := s.unpackVerified(ctx, image, layers); err != nil {
		return runtime.Image{}, err
	}

	described, err := s.describe(ctx, image)
	if err != nil {
		return runtime.Image{}, err
	}

	_, err = s.client.ImageService().Create(ctx, record)
	if errdefs.IsAlreadyExists(err) {
		_, err = s.client.ImageService().Update(ctx, record)
	}

	return described, err
}

// checkSettingsSize limits the settings of an image that describe keeps in memory.
func checkSettingsSize(ctx context.Context, image client.Image) error {
	const overhead = 16 // of a string

	spec, err := image.Spec(ctx)
	if err != nil {
		return err
	}

	size := len(spec.Config.StopSignal)
	for _, variable := range spec.Config.Env {
		size += overhead + len(variable)
	}

	if size > maxSettingsSize {
		return fmt.Errorf("ENV and STOPSIGNAL of the image take %d bytes, and at most %d are allowed",
			size, maxSettingsSize)
	}

	return nil
}

// unpackVerified unpacks an image. containerd finds unpacked layers by the diff IDs in the config, which
// could be those of a private image. So a layer that is unpacked already must match its diff ID, too.
func (s *imageStore) unpackVerified(ctx context.Context, image client.Image, layers []ocispec.Descriptor) error {
	diffIDs, err := image.RootFS(ctx)
	if err != nil {
		return err
	}

	if len(diffIDs) != len(layers) {
		return fmt.Errorf("the image has %d layers, but %d diff IDs", len(layers), len(diffIDs))
	}

	snapshots := s.client.SnapshotService(snapshotter)

	for i, diffID := range diffIDs {
		// Annotations are left out, because some of them are instructions for containerd.
		blob := ocispec.Descriptor{MediaType: layers[i].MediaType, Digest: layers[i].Digest, Size: layers[i].Size}
		layer := rootfs.Layer{Blob: blob, Diff: ocispec.Descriptor{Digest: diffID}}

		isApplied, err := rootfs.ApplyLayer(ctx, layer, slices.Clone(diffIDs[:i]), snapshots, s.client.DiffService())
		if err != nil {
			return err
		}

		if err := s.verifyDiffID(ctx, layer, isApplied); err != nil {
			return err
		}

		if i == 0 {
			if err := s.verifyBottomLayer(ctx, layer); err != nil {
				return err
			}
		}
	}

	return image.Unpack(ctx, snapshotter) // ties the snapshots to the image
}

// verifyDiffID checks that a layer has its diff ID. Applying it has checked that, so it is only recorded then.
func (s *imageStore) verifyDiffID(ctx context.Context, layer rootfs.Layer, isApplied bool) error {
	store := s.client.ContentStore()
	if isApplied {
		uncompressed := map[string]string{labels.LabelUncompressed: layer.Diff.Digest.String()}
		return addLabels(ctx, store, layer.Blob, uncompressed)
	}

	layer.Blob.MediaType = "" // the content shows the compression

	diffID, err := images.GetDiffID(ctx, store, layer.Blob)
	if err == nil && diffID != layer.Diff.Digest {
		err = fmt.Errorf("layer %s does not have the diff ID that the image's config claims", layer.Blob.Digest)
	}

	return err
}

// verifyBottomLayer checks that the snapshot of an image's first layer is a single layer. Its name is the diff ID.
// That of a stack of layers is the digest of a short text, which a registry can send as a layer.
func (s *imageStore) verifyBottomLayer(ctx context.Context, layer rootfs.Layer) error {
	snapshot, err := s.client.SnapshotService(snapshotter).Stat(ctx, layer.Diff.Digest.String())
	if err == nil && snapshot.Parent != "" {
		err = fmt.Errorf("layer %s is not a tar archive", layer.Blob.Digest)
	}

	return err
}

// Resolve returns the digest of an image in its registry.
func (s *imageStore) Resolve(ctx context.Context, f runtime.Fetch) (string, error) {
	digest, err := s.registries.ResolveDigest(ctx, f.Reference, registry.Credentials(f.Credentials))
	if err != nil {
		return "", fmt.Errorf("resolve %s: %w", f.Reference, registryError(err))
	}

	return digest, nil
}

// registryError converts an error of the registry to ErrUnavailable or ErrRefused.
func registryError(err error) error {
	cause := registry.ClassifyError(err)

	kind := runtime.ErrUnavailable
	if cause.Denied {
		kind = runtime.ErrRefused
	}

	return fmt.Errorf("%w: %w", kind, cause)
}
