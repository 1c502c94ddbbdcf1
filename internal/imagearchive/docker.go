package imagearchive

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// podman save, and docker save before version 25, write Docker's own format. It has no manifests, so its images have
// no digests. The manifests that this file adds depend only on config and layers, so an image always gets the same
// digest.

// dockerIndexFile lists the images of an archive in Docker's format.
const dockerIndexFile = "manifest.json"

// dockerImage is an image in the manifest.json of a Docker archive. It names files of the archive.
type dockerImage struct {
	Config   string
	RepoTags []string
	Layers   []string
}

// convertDockerArchive adds the blobs of an OCI layout to the files of a Docker archive, and returns its index.
func convertDockerArchive(archive files) (index ocispec.Index, err error) {
	var images []dockerImage
	if err := archive.documents.Decode(rewind(archive.find(dockerIndexFile)), &images); err != nil {
		return index, fmt.Errorf("its manifest.json is not valid: %w", err)
	}

	// Each file is hashed once. Otherwise a small manifest.json could name a large file thousands of times.
	described := map[*io.SectionReader]ocispec.Descriptor{}

	for _, image := range images {
		// The index has one entry for each tag, so nothing would refer to the manifest of an untagged image.
		if len(image.RepoTags) == 0 {
			continue
		}

		if len(index.Manifests)+len(image.RepoTags) > maxNames || len(image.Layers) > maxLayers {
			return index, fmt.Errorf("it has more than %d names, or an image with more than %d layers",
				maxNames, maxLayers)
		}

		manifest, err := addManifest(archive, image, described)
		if err != nil {
			return index, err
		}

		for _, tag := range image.RepoTags {
			manifest.Annotations = map[string]string{fullNameAnnotation: tag}
			index.Manifests = append(index.Manifests, manifest)
		}
	}

	return index, nil
}

// addManifest adds the blobs of an image, and returns its manifest. described has the files that are blobs already.
func addManifest(
	archive files, image dockerImage, described map[*io.SectionReader]ocispec.Descriptor,
) (none ocispec.Descriptor, err error) {
	var parts []ocispec.Descriptor

	for _, name := range append([]string{image.Config}, image.Layers...) {
		content := archive.find(name)
		if content == nil {
			return none, fmt.Errorf("its manifest.json names %.300q, which it does not contain", name)
		}

		if _, isAdded := described[content]; !isAdded {
			if described[content], err = addBlob(archive, detectLayerType(content), content); err != nil {
				return none, err
			}
		}

		parts = append(parts, described[content])
	}

	// The loop has given the config the media type of a layer.
	config := parts[0]
	config.MediaType = ocispec.MediaTypeImageConfig

	manifest, err := json.Marshal(ocispec.Manifest{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: ocispec.MediaTypeImageManifest,
		Config:    config,
		Layers:    parts[1:],
	})
	if err != nil {
		return none, err
	}

	return addBlob(archive, ocispec.MediaTypeImageManifest, newFile(manifest))
}

// detectLayerType returns the media type of a layer. Some programs compress them.
func detectLayerType(content *io.SectionReader) string {
	head := make([]byte, len(zstdMagic))
	_, _ = content.ReadAt(head, 0) // a shorter file is not compressed

	switch {
	case bytes.HasPrefix(head, gzipMagic):
		return ocispec.MediaTypeImageLayerGzip
	case bytes.HasPrefix(head, zstdMagic):
		return ocispec.MediaTypeImageLayerZstd
	}

	return ocispec.MediaTypeImageLayer
}

// addBlob adds a file under its digest.
func addBlob(archive files, mediaType string, content *io.SectionReader) (ocispec.Descriptor, error) {
	id, err := digest.FromReader(rewind(content))
	if err != nil {
		return ocispec.Descriptor{}, err
	}

	archive.regular[blobPath(id)] = content

	return ocispec.Descriptor{MediaType: mediaType, Digest: id, Size: content.Size()}, nil
}
