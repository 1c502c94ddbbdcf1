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
	"regexp"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/core/images/archive"
	"github.com/containerd/platforms"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/layerdir"
)

// maxIndexSize limits the index.json of an archive, in bytes.
const maxIndexSize = 4 << 20

// Export writes an image as an OCI layout tar.
func (s *imageStore) Export(ctx context.Context, name string, w io.Writer) error {
	image, err := s.image(ctx, name)
	if err != nil {
		return err
	}

	err = s.client.Export(ctx, w, archive.WithImage(s.client.ImageService(), image.Name()),
		archive.WithSkipMissing(s.client.ContentStore()), archive.WithSkipDockerManifest())
	if err != nil {
		return fmt.Errorf("export image %s: %w", name, err)
	}

	return nil
}

// Receive adds one image of an OCI layout tar. Its parts are addressed by their digests,
// so an archive cannot contain another image under this digest.
func (s *imageStore) Receive(ctx context.Context, name, digest string, from io.Reader) (runtime.Image, error) {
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
	defer filtered.Close()

	go func() { w.CloseWithError(filterArchive(w, from, ref.String(), digest)) }()

	records, err := s.client.Import(ctx, filtered, client.WithSkipMissing()) // see Import
	if err == nil && len(records) != 1 {
		err = fmt.Errorf("%w: the image is not in the archive", runtime.ErrUnavailable)
	}

	if err != nil {
		return runtime.Image{}, fmt.Errorf("receive image %s: %w", name, err)
	}

	image := client.NewImageWithPlatform(s.client, records[0], platforms.Default())
	if err := s.unpack(ctx, image, layerdir.Metadata); err != nil {
		removeErr := s.RemoveImage(context.WithoutCancel(ctx), name)
		return runtime.Image{}, errors.Join(fmt.Errorf("receive image %s: %w", name, err), removeErr)
	}

	return s.describe(ctx, image)
}

// layoutFileRE matches the files of an OCI layout.
var layoutFileRE = regexp.MustCompile(`^(oci-layout|index\.json|blobs/[a-z0-9]{1,16}/[a-f0-9]{1,128})$`)

// filterArchive copies the OCI layout in an archive, but with only one image in its index.
func filterArchive(to io.Writer, from io.Reader, name, digest string) error {
	in := tar.NewReader(from)
	out := tar.NewWriter(to)
	hasIndex := false

	for {
		header, err := in.Next()
		if errors.Is(err, io.EOF) {
			break
		}

		if err != nil {
			return fmt.Errorf("read the archive: %w", err)
		}

		file := path.Clean(header.Name)
		if header.Typeflag != tar.TypeReg || !layoutFileRE.MatchString(file) {
			continue // such as manifest.json, the index of Docker's own format
		}

		body := io.Reader(in)
		size := header.Size

		if file == ocispec.ImageIndexFile {
			data, err := filterIndex(in, name, digest)
			if err != nil {
				return err
			}

			hasIndex = true
			body = bytes.NewReader(data)
			size = int64(len(data))
		}

		if err := out.WriteHeader(&tar.Header{Name: file, Mode: 0o444, Size: size}); err != nil {
			return err
		}

		if _, err := io.Copy(out, body); err != nil {
			return fmt.Errorf("read the archive: %w", err)
		}
	}

	if !hasIndex {
		return fmt.Errorf("%w: the archive has no index", runtime.ErrUnavailable)
	}

	return out.Close()
}

// filterIndex returns an index with only one of the images, under the given name.
func filterIndex(from io.Reader, name, digest string) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(from, maxIndexSize))
	if err != nil {
		return nil, fmt.Errorf("read the archive's index: %w", err)
	}

	var index ocispec.Index
	if err := json.Unmarshal(data, &index); err != nil {
		return nil, fmt.Errorf("read the archive's index: %w", err)
	}

	for _, manifest := range index.Manifests {
		if manifest.Digest.String() == digest {
			return json.Marshal(ocispec.Index{
				Versioned: index.Versioned,
				Manifests: []ocispec.Descriptor{{
					MediaType:   manifest.MediaType,
					Digest:      manifest.Digest,
					Size:        manifest.Size,
					Annotations: map[string]string{images.AnnotationImageName: name},
				}},
			})
		}
	}

	return nil, fmt.Errorf("%w: the archive has no image with digest %s", runtime.ErrUnavailable, digest)
}
