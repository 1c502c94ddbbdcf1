//go:build linux

package cri

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// The agent keeps images in its own store. The CRI runtime gets a copy by pulling from a registry that the agent serves
// on loopback. An offer is an image that this registry serves for one pull, under its own password.
//
// A copy has only the files of an image. The image's settings go into the config of each container. So the runtime
// never sees what the store has not checked, such as volumes, labels, other platforms, or URLs of layers.

// copiesRepository returns the repository of the runtime's copies. The tag of each is the digest of its image.
func (c Config) copiesRepository() string { return c.Registry + "/images" }

func (c Config) copyName(imageDigest string) string {
	_, hex, _ := strings.Cut(imageDigest, ":")
	return c.copiesRepository() + ":" + hex
}

func newImageSpec(name string) *criapi.ImageSpec {
	return &criapi.ImageSpec{Image: name, UserSpecifiedImage: name}
}

// copyImage makes the runtime have an image of the store, and returns its name there.
func (r *Runtime) copyImage(ctx context.Context, reference, imageDigest string) (string, error) {
	name := r.config.copyName(imageDigest)

	return name, r.pull(ctx, name, func() (*offer, error) { return offerImage(ctx, r.config.Store, reference) })
}

func (r *Runtime) hasImage(ctx context.Context, name string) (bool, error) {
	reply, err := r.images.ImageStatus(ctx, &criapi.ImageStatusRequest{Image: newImageSpec(name)})
	if err != nil {
		return false, fmt.Errorf("ask the CRI runtime for image %s: %w", name, err)
	}

	return reply.GetImage() != nil, nil
}

// pull makes the runtime pull an image durably, unless it has it. Runtimes record an image before its files are on
// the disk, so a marker exists until they are synced. A copy with a marker is replaced.
func (r *Runtime) pull(ctx context.Context, name string, makeOffer func() (*offer, error)) error {
	defer r.pulls.Lock(name)()

	isPresent, err := r.hasImage(ctx, name)
	if err != nil {
		return err
	}

	marker := filepath.Join(r.config.DataDir, "unsynced", digest.FromString(name).Encoded())

	if isPresent {
		if _, err := os.Stat(marker); errors.Is(err, os.ErrNotExist) {
			return nil
		}

		// CRI-O refuses the removal if a container uses the same files under another name. The files were synced for
		// that container, so the pull can go on.
		if _, err := r.images.RemoveImage(ctx, &criapi.RemoveImageRequest{Image: newImageSpec(name)}); err != nil {
			r.config.Log.Warn("unsynced copy of an image not removed", "image", name, "error", err)
		}
	}

	if err := atomicfile.Write(marker, nil); err != nil {
		return err
	}

	if err := r.pullOffer(ctx, name, makeOffer); err != nil {
		return err
	}

	if r.imagesDir.Load() == nil {
		if err := r.findLayersDisk(ctx); err != nil { // sets r.imagesDir
			return fmt.Errorf("sync the images of the CRI runtime: %w", err)
		}
	}

	if err := atomicfile.SyncFileSystem(*r.imagesDir.Load()); err != nil {
		return err
	}

	return atomicfile.Remove(marker)
}

// pullOffer makes the runtime pull an image from the node's registry.
func (r *Runtime) pullOffer(ctx context.Context, name string, makeOffer func() (*offer, error)) error {
	image, err := makeOffer()
	if err != nil {
		return err
	}

	password, remove := r.registry.add(image)
	defer remove()

	_, err = r.images.PullImage(ctx, &criapi.PullImageRequest{
		Image: newImageSpec(name),
		Auth:  &criapi.AuthConfig{Username: "clusterd", Password: password},
	})
	if err != nil {
		return fmt.Errorf("copy the image to the CRI runtime, which must pull from %s without TLS: %w",
			r.config.Registry, err)
	}

	if image.isResolved.Load() {
		return nil
	}

	// The runtime never asked our registry for the manifest, so a mirror for all registries has answered. Whoever may
	// push there would choose the files of the container.
	_, err = r.images.RemoveImage(context.WithoutCancel(ctx), &criapi.RemoveImageRequest{Image: newImageSpec(name)})

	return errors.Join(fmt.Errorf("the CRI runtime has pulled %s from a mirror instead of the node: "+
		"configure no mirror for %s", name, r.config.Registry), err)
}

func offerImage(ctx context.Context, store Store, reference string) (*offer, error) {
	stored, files, err := store.ListLayers(ctx, reference)
	if err != nil {
		return nil, err
	}

	layers := make([]ocispec.Descriptor, len(stored))
	for i, layer := range stored {
		layers[i] = ocispec.Descriptor{MediaType: toOCIType(layer.MediaType), Digest: layer.Digest, Size: layer.Size}
	}

	image, err := newOffer(layers, files, ocispec.ImageConfig{})
	if err != nil {
		return nil, err
	}

	for _, layer := range stored {
		image.blobs[layer.Digest.String()] = blob{
			size: layer.Size,
			open: func(ctx context.Context) (io.ReadCloser, error) { return store.OpenLayer(ctx, layer) },
		}
	}

	return image, nil
}

// toOCIType returns the type of a layer in an OCI manifest. Docker's layers may be compressed or not, with any
// type. With the type for gzip, runtimes detect the compression.
func toOCIType(mediaType string) string {
	switch {
	case strings.HasSuffix(mediaType, "zstd"):
		return ocispec.MediaTypeImageLayerZstd
	case strings.HasSuffix(mediaType, ".v1.tar"):
		return ocispec.MediaTypeImageLayer
	default:
		return ocispec.MediaTypeImageLayerGzip
	}
}

// offerPause returns the pause image for pod sandboxes. It has only clusterd-init, which runs as an unprivileged user.
func (c Config) offerPause() (*offer, error) {
	program, err := os.ReadFile(c.program(initProgram))
	if err != nil {
		return nil, err
	}

	var files bytes.Buffer

	archive := tar.NewWriter(&files)
	headerErr := archive.WriteHeader(&tar.Header{Name: "pause", Mode: 0o755, Size: int64(len(program))})
	_, writeErr := archive.Write(program)

	if err := cmp.Or(headerErr, writeErr, archive.Close()); err != nil {
		return nil, err
	}

	layer := describe(ocispec.MediaTypeImageLayer, files.Bytes())
	settings := ocispec.ImageConfig{
		User:       "65535:65535",
		Entrypoint: []string{"/pause", "pause"},
		Env:        []string{"GOMAXPROCS=1"},
	}
	root := ocispec.RootFS{Type: "layers", DiffIDs: []digest.Digest{layer.Digest}}

	image, err := newOffer([]ocispec.Descriptor{layer}, root, settings)
	if err != nil {
		return nil, err
	}

	image.blobs[layer.Digest.String()] = newBlob(files.Bytes())

	return image, nil
}

// RemoveImage removes an image from the store, and then all copies that the runtime no longer needs.
func (r *Runtime) RemoveImage(ctx context.Context, reference string) error {
	if err := r.config.Store.RemoveImage(ctx, reference); err != nil {
		return err
	}

	if err := r.removeUnusedCopies(ctx, r.Images); err != nil {
		return fmt.Errorf("remove image %s from the CRI runtime: %w", reference, err)
	}

	return nil
}

// Clean removes what the runtime has after the last pod: the copies of images, and the test pod of an agent that was
// killed in Verify. It needs no Store.
func (r *Runtime) Clean(ctx context.Context) error {
	if err := r.RemovePod(ctx, verifyID); err != nil {
		return err
	}

	return r.removeUnusedCopies(ctx, func(context.Context) ([]runtime.Image, error) { return nil, nil })
}

// removeUnusedCopies lists the copies first, so that a new one never seems unused. Images with the same files share
// a copy, which has a name for each.
func (r *Runtime) removeUnusedCopies(
	ctx context.Context,
	listStored func(context.Context) ([]runtime.Image, error),
) error {
	copies, listErr := r.images.ListImages(ctx, &criapi.ListImagesRequest{})
	stored, storeErr := listStored(ctx)
	containers, recordErr := r.config.listRecords("") // of all pods

	if err := cmp.Or(listErr, storeErr, recordErr); err != nil {
		return err
	}

	isUsed := map[string]bool{}
	for _, image := range stored {
		isUsed[r.config.copyName(image.Digest)] = true
	}

	for _, c := range containers {
		isUsed[r.config.copyName(c.Image)] = true
	}

	mustStay := func(name string) bool {
		return isUsed[name] || !strings.HasPrefix(name, r.config.copiesRepository()+":")
	}

	for _, image := range copies.GetImages() {
		// Only its name marks an image as our copy, so one without names may be another program's. Removal by ID
		// deletes all names, so one name that must stay keeps the image.
		if names := image.GetRepoTags(); len(names) == 0 || slices.ContainsFunc(names, mustStay) {
			continue
		}

		request := &criapi.RemoveImageRequest{Image: newImageSpec(image.GetId())}
		if _, err := r.images.RemoveImage(ctx, request); err != nil {
			return err
		}
	}

	return nil
}
