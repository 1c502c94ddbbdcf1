//go:build linux

package containerd

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/core/images/archive"
	"github.com/containerd/platforms"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/registry"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// maxIndexSize limits the index.json of an archive, in bytes.
const maxIndexSize = 4 << 20

// Export writes an image as an OCI layout tar.
func (s *imageStore) Export(ctx context.Context, name string, w io.Writer) error {
	i, err := s.image(ctx, name)
	if err != nil {
		return err
	}

	err = s.client.Export(ctx, w, archive.WithImage(s.client.ImageService(), i.Name()),
		archive.WithSkipMissing(s.client.ContentStore()), archive.WithSkipDockerManifest())
	if err != nil {
		return fmt.Errorf("export image %s: %w", name, err)
	}

	return nil
}

// Receive adds one image of an OCI layout tar. Its parts are addressed by their digests,
// so an archive cannot contain another image under this digest.
func (s *imageStore) Receive(ctx context.Context, name, digest string, t io.Reader) (runtime.Image, error) {
	ref, err := registry.Normalize(name)
	if err != nil {
		return runtime.Image{}, err
	}

	removeUnused, err := s.nameByDigest(ctx)
	if err != nil {
		return runtime.Image{}, fmt.Errorf("receive image %s: %w", name, err)
	}
	defer removeUnused()
	filtered, w := io.Pipe()
	go func() { w.CloseWithError(filterArchive(w, t, ref.String(), digest)) }()
	defer filtered.Close()

	got, err := s.client.Import(ctx, filtered)
	if err == nil && len(got) != 1 {
		err = fmt.Errorf("%w: the image is not in the archive", runtime.ErrUnavailable)
	}

	if err != nil {
		return runtime.Image{}, fmt.Errorf("receive image %s: %w", name, err)
	}

	i := client.NewImageWithPlatform(s.client, got[0], platforms.Default())
	if err := i.Unpack(ctx, snapshotter); err != nil {
		return runtime.Image{}, errors.Join(fmt.Errorf("receive image %s: %w", name, err),
			s.RemoveImage(context.WithoutCancel(ctx), name))
	}

	return s.describe(ctx, i)
}

// filterArchive copies an archive, but with only one image in its index.
func filterArchive(to io.Writer, from io.Reader, name, digest string) error {
	out := tar.NewWriter(to)
	found := false
	for in := tar.NewReader(from); ; {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			break
		}

		if err != nil {
			return fmt.Errorf("read the archive: %w", err)
		}

		body := io.Reader(in)
		switch path.Clean(h.Name) {
		case "manifest.json": // the index of Docker's own format
			continue
		case ocispec.ImageIndexFile:
			b, err := filterIndex(in, name, digest)
			if err != nil {
				return err
			}

			found = true
			body = bytes.NewReader(b)
			h.Size = int64(len(b))
		}

		if err := out.WriteHeader(h); err != nil {
			return err
		}

		if _, err := io.Copy(out, body); err != nil {
			return fmt.Errorf("read the archive: %w", err)
		}
	}

	if !found {
		return fmt.Errorf("%w: the archive has no index", runtime.ErrUnavailable)
	}

	return out.Close()
}

// filterIndex returns an index with only one of the images, under the given name.
func filterIndex(from io.Reader, name, digest string) ([]byte, error) {
	var index ocispec.Index

	b, err := io.ReadAll(io.LimitReader(from, maxIndexSize))
	if err == nil {
		err = json.Unmarshal(b, &index)
	}

	if err != nil {
		return nil, fmt.Errorf("read the archive's index: %w", err)
	}

	for _, m := range index.Manifests {
		if m.Digest.String() == digest {
			m.Annotations = map[string]string{images.AnnotationImageName: name}
			index.Manifests = []ocispec.Descriptor{m}

			return json.Marshal(index)
		}
	}

	return nil, fmt.Errorf("%w: the archive has no image with digest %s", runtime.ErrUnavailable, digest)
}
