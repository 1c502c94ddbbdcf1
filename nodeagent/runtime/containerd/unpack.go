//go:build linux

package containerd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/diff"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/core/mount"
	"github.com/containerd/containerd/v2/core/snapshots"
	"github.com/containerd/containerd/v2/pkg/labels"
	"github.com/containerd/containerd/v2/pkg/rootfs"
	"github.com/moby/sys/userns"
	"github.com/opencontainers/image-spec/identity"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/layerdir"
)

// unpack unpacks an image durably. It checks and repairs the layers that are unpacked already. depth says whether that
// check covers only the metadata of their files, or also the content.
//
// containerd reuses unpacked layers by the diff IDs in the image's config. A forged config could list those of a
// private image to get its files. So the blob of a reused layer must match its diff ID, too.
func (s *imageStore) unpack(ctx context.Context, image client.Image, depth layerdir.Depth) error {
	ctx, release, err := s.client.WithLease(ctx)
	if err != nil {
		return err
	}

	defer func() { _ = release(context.WithoutCancel(ctx)) }() // otherwise it expires

	blobs, err := listLayerBlobs(ctx, image)
	if err != nil {
		return err
	}

	diffIDs, err := image.RootFS(ctx)
	if err != nil {
		return err
	}

	if len(diffIDs) != len(blobs) {
		return fmt.Errorf("the image has %d layers, but %d diff IDs", len(blobs), len(diffIDs))
	}

	service := s.client.SnapshotService(snapshotter)

	var reused []unpackedLayer

	for i, diffID := range diffIDs {
		// Annotations are left out, because some of them are instructions for containerd.
		blob := ocispec.Descriptor{MediaType: blobs[i].MediaType, Digest: blobs[i].Digest, Size: blobs[i].Size}
		layer := rootfs.Layer{Blob: blob, Diff: ocispec.Descriptor{Digest: diffID}}
		applier := &durableApplier{next: s.client.DiffService()}

		// ApplyLayer appends to the list of lower layers, so it gets a copy.
		isApplied, err := rootfs.ApplyLayer(ctx, layer, slices.Clone(diffIDs[:i]), service, applier, applier.setLabels)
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

		if !isApplied {
			snapshot := identity.ChainID(diffIDs[:i+1]).String()
			reused = append(reused, unpackedLayer{Layer: layer, snapshot: snapshot, position: i})
		}
	}

	if err := s.checkLayers(ctx, reused, depth); err != nil {
		return err
	}

	s.checked.Store(image.Target().Digest.String(), true)

	return image.Unpack(ctx, snapshotter) // ties the snapshots to the image
}

// listLayerBlobs returns the layers of an image for the platform of this node, the bottom one first.
func listLayerBlobs(ctx context.Context, image client.Image) ([]ocispec.Descriptor, error) {
	manifest, err := images.Manifest(ctx, image.ContentStore(), image.Target(), image.Platform())
	isArtifact := func(blob ocispec.Descriptor) bool { return !images.IsLayerType(blob.MediaType) }

	return slices.DeleteFunc(manifest.Layers, isArtifact), err
}

// durableApplier syncs the files of one layer before containerd records it as complete, and computes their
// checksums. It does not use diff.WithSyncFs, which older versions of an installed containerd ignore.
type durableApplier struct {
	next      diff.Applier
	checksums map[string]string // by checksumLabel; set by Apply
}

// checksumLabel returns the name of the snapshot label with a checksum of its files.
func checksumLabel(depth layerdir.Depth) string { return "clusterd.io/checksum." + string(depth) }

func (a *durableApplier) Apply(
	ctx context.Context, blob ocispec.Descriptor, snapshot []mount.Mount, opts ...diff.ApplyOpt,
) (ocispec.Descriptor, error) {
	dir := findUpperDir(snapshot)

	// For the bottom layer, containerd would mount the node's disk while it unpacks. A backup of the virtual machine
	// could then hang it (see volume.Store.MountHostPaths). It writes to the directory of an overlay without a mount,
	// except in a user namespace.
	if snapshot[0].Type == "bind" && !userns.RunningInUserNS() {
		snapshot = []mount.Mount{{Type: "overlay", Source: "overlay", Options: []string{"upperdir=" + dir}}}
	}

	applied, err := a.next.Apply(ctx, blob, snapshot, opts...)
	if err != nil {
		return applied, err
	}

	a.checksums = map[string]string{}

	for _, depth := range []layerdir.Depth{layerdir.Metadata, layerdir.Content} {
		if a.checksums[checksumLabel(depth)], err = layerdir.ComputeChecksum(ctx, dir, depth); err != nil {
			return applied, err
		}
	}

	return applied, atomicfile.SyncFileSystem(dir)
}

// setLabels is a snapshots.Opt for the commit that follows Apply.
func (a *durableApplier) setLabels(info *snapshots.Info) error {
	return snapshots.WithLabels(a.checksums)(info)
}

// findUpperDir returns the directory that gets the files of a new snapshot.
func findUpperDir(snapshot []mount.Mount) string {
	for _, option := range snapshot[0].Options {
		if dir, ok := strings.CutPrefix(option, "upperdir="); ok {
			return dir
		}
	}

	return snapshot[0].Source // a snapshot without a parent is a bind mount
}

// verifyDiffID checks that the blob of a layer matches its diff ID. isApplied means that containerd has just unpacked
// the blob, which includes this check, so the result is only recorded in a label.
func (s *imageStore) verifyDiffID(ctx context.Context, layer rootfs.Layer, isApplied bool) error {
	store := s.client.ContentStore()
	if isApplied {
		uncompressed := map[string]string{labels.LabelUncompressed: layer.Diff.Digest.String()}
		return addLabels(ctx, store, layer.Blob, uncompressed)
	}

	// If the manifest's media type says "uncompressed", GetDiffID trusts it and returns the blob's own digest. Without
	// a media type, it detects the compression from the content.
	layer.Blob.MediaType = ""

	diffID, err := images.GetDiffID(ctx, store, layer.Blob)
	if err == nil && diffID != layer.Diff.Digest {
		err = fmt.Errorf("layer %s does not have the diff ID that the image's config claims", layer.Blob.Digest)
	}

	return err
}

// verifyBottomLayer checks that the snapshot of an image's first layer is a single layer. That snapshot is named by the
// layer's diff ID, whereas a stack of layers is named by its chain ID, the digest of a short text. A registry that
// sends this text as a first layer would pass verifyDiffID, and get the stack of another image.
func (s *imageStore) verifyBottomLayer(ctx context.Context, layer rootfs.Layer) error {
	snapshot, err := s.client.SnapshotService(snapshotter).Stat(ctx, layer.Diff.Digest.String())
	if err == nil && snapshot.Parent != "" {
		err = fmt.Errorf("layer %s is not a tar archive", layer.Blob.Digest)
	}

	return err
}
