package nodes

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// podman save, and docker save before version 25, write Docker's own format. It has no manifests, so its
// images have no digests. The server converts it to an OCI layout, and all nodes get the same digests.

// dockerImage is an image in the manifest.json of a Docker archive. It names files of the archive.
type dockerImage struct {
	Config   string
	RepoTags []string
	Layers   []string
}

// descriptor refers to a blob of an OCI layout.
type descriptor struct {
	MediaType   string            `json:"mediaType"`
	Digest      string            `json:"digest"`
	Size        int64             `json:"size"`
	Annotations map[string]string `json:"annotations,omitempty"`
}

// Media types of the OCI image format.
const (
	manifestType = "application/vnd.oci.image.manifest.v1+json"
	configType   = "application/vnd.oci.image.config.v1+json"
	layerType    = "application/vnd.oci.image.layer.v1.tar"
)

// Limits of an archive. A small upload must not take much memory, or cause much work.
const (
	maxEntries    = 50_000
	maxNameLength = 255    // of an entry, and of the target of a link
	maxReferences = 50_000 // to configs, layers and names, in manifest.json
)

// First bytes of compressed data.
var (
	gzipMagic = []byte{0x1f, 0x8b}
	zstdMagic = []byte{0x28, 0xb5, 0x2f, 0xfd}
)

// convertDockerArchive replaces the Docker archive in a file by an OCI layout. It leaves other files
// as they are, and returns the size of the file.
func (m *Manager) convertDockerArchive(name string) (size int64, err error) {
	in, err := os.Open(name)
	if err != nil {
		return 0, fmt.Errorf("read image: %w", err)
	}
	defer in.Close()

	archive, err := listArchive(in)
	if err != nil {
		return 0, err
	}

	if archive.open("index.json") != nil || archive.open("manifest.json") == nil {
		return in.Seek(0, io.SeekEnd)
	}

	files, err := archive.toLayout()
	if err != nil {
		return 0, err
	}

	out, err := m.Spool.Create()
	if err != nil {
		return 0, err
	}
	defer os.Remove(out.Name())
	defer out.Close()

	if err := files.write(out); err != nil {
		return 0, fmt.Errorf("convert image: %w", err)
	}

	if err := os.Rename(out.Name(), name); err != nil {
		return 0, fmt.Errorf("convert image: %w", err)
	}

	return out.Seek(0, io.SeekEnd)
}

// dockerArchive has the entries of a tar archive by their clean names.
type dockerArchive struct {
	files map[string]*io.SectionReader
	links map[string]string // Docker stores a layer once, and links to it
	blobs map[*io.SectionReader]descriptor
}

// listArchive finds the entries of a tar archive.
func listArchive(f *os.File) (*dockerArchive, error) {
	archive := &dockerArchive{
		files: map[string]*io.SectionReader{},
		links: map[string]string{},
		blobs: map[*io.SectionReader]descriptor{},
	}

	entries := tar.NewReader(f)
	end := int64(0) // of the previous file

	for range maxEntries {
		header, err := entries.Next()
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, newLayoutError("it is not a tar archive")
		}

		offset, err := f.Seek(0, io.SeekCurrent)
		if err != nil {
			return nil, fmt.Errorf("read image: %w", err)
		}

		// A sparse file is longer than its data, so it would overlap the files after it.
		if offset < end || end < 0 {
			return nil, newLayoutError("it has a sparse file")
		}

		if header == nil {
			return archive, nil
		}

		if max(len(header.Name), len(header.Linkname)) > maxNameLength {
			return nil, newLayoutError("it has a name of more than %d bytes", maxNameLength)
		}

		switch name := path.Clean(header.Name); header.Typeflag {
		case tar.TypeReg:
			archive.files[name] = io.NewSectionReader(f, offset, header.Size)
			end = offset + header.Size
		case tar.TypeSymlink:
			archive.links[name] = path.Join(path.Dir(name), header.Linkname)
		case tar.TypeLink:
			archive.links[name] = path.Clean(header.Linkname)
		}
	}

	return nil, newLayoutError("it has %d files or more", maxEntries)
}

// open returns a file of the archive, or nil. It follows one link.
func (a *dockerArchive) open(name string) *io.SectionReader {
	name = path.Clean(name)
	if target, isLink := a.links[name]; isLink {
		name = target
	}

	return a.files[name]
}

// toLayout returns the OCI layout of the images that have names.
func (a *dockerArchive) toLayout() (layout, error) {
	var images []dockerImage
	if json.NewDecoder(io.LimitReader(a.open("manifest.json"), maxIndexSize)).Decode(&images) != nil {
		return nil, newLayoutError("its manifest.json is not valid")
	}

	references := 0
	for _, image := range images {
		references += 1 + len(image.Layers) + len(image.RepoTags)
	}

	if references > maxReferences {
		return nil, newLayoutError("its manifest.json has more than %d images, layers and names", maxReferences)
	}

	files := layout{}

	var manifests []descriptor

	for _, image := range images {
		manifest, err := a.addImage(files, image)
		if err != nil {
			return nil, err
		}

		for _, tag := range image.RepoTags {
			ref, err := api.ParseImage(tag)
			if err != nil {
				return nil, newLayoutError("its manifest.json has the invalid name %q", tag)
			}

			manifest.Annotations = map[string]string{fullNameAnnotation: ref.String()}
			manifests = append(manifests, manifest)
		}
	}

	if len(manifests) == 0 {
		return nil, newLayoutError(
			"its manifest.json has no image with a name: save the image by its name, not by its ID")
	}

	files["oci-layout"] = encodeFile(map[string]any{"imageLayoutVersion": "1.0.0"})
	files["index.json"] = encodeFile(map[string]any{"schemaVersion": 2, "manifests": manifests})

	return files, nil
}

// addImage adds the blobs of an image to a layout, and returns its manifest.
func (a *dockerArchive) addImage(files layout, image dockerImage) (descriptor, error) {
	var parts []descriptor

	for _, name := range append([]string{image.Config}, image.Layers...) {
		content := a.open(name)
		if content == nil {
			return descriptor{}, newLayoutError("its manifest.json names %q, which it does not contain", name)
		}

		if _, isAdded := a.blobs[content]; !isAdded {
			blob, err := files.addBlob(detectLayerType(content), content)
			if err != nil {
				return descriptor{}, err
			}

			a.blobs[content] = blob
		}

		parts = append(parts, a.blobs[content])
	}

	config := parts[0]
	config.MediaType = configType

	return files.addBlob(manifestType, encodeFile(map[string]any{
		"schemaVersion": 2,
		"mediaType":     manifestType,
		"config":        config,
		"layers":        parts[1:],
	}))
}

// detectLayerType returns the media type of a layer. Some programs compress them.
func detectLayerType(content *io.SectionReader) string {
	head := make([]byte, len(zstdMagic))
	_, _ = content.ReadAt(head, 0) // a shorter file is not compressed

	switch {
	case bytes.HasPrefix(head, gzipMagic):
		return layerType + "+gzip"
	case bytes.HasPrefix(head, zstdMagic):
		return layerType + "+zstd"
	}

	return layerType
}

// layout has the files of an OCI layout by their names.
type layout map[string]*io.SectionReader

// addBlob adds a file under its digest.
func (l layout) addBlob(mediaType string, content *io.SectionReader) (descriptor, error) {
	hash := sha256.New()
	if _, err := io.Copy(hash, io.NewSectionReader(content, 0, content.Size())); err != nil {
		return descriptor{}, fmt.Errorf("read image: %w", err)
	}

	digest := fmt.Sprintf("sha256:%x", hash.Sum(nil))
	l["blobs/"+strings.Replace(digest, ":", "/", 1)] = content

	return descriptor{MediaType: mediaType, Digest: digest, Size: content.Size()}, nil
}

// write writes the layout as a tar archive.
func (l layout) write(w io.Writer) error {
	archive := tar.NewWriter(w)

	for _, name := range slices.Sorted(maps.Keys(l)) {
		size := l[name].Size()
		if err := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o444, Size: size}); err != nil {
			return err
		}

		if _, err := io.Copy(archive, io.NewSectionReader(l[name], 0, size)); err != nil {
			return err
		}
	}

	return archive.Close()
}

// encodeFile returns a file with a value in JSON.
func encodeFile(value any) *io.SectionReader {
	content := state.Marshal(value)
	return io.NewSectionReader(bytes.NewReader(content), 0, int64(len(content)))
}
