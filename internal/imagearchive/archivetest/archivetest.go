// Package archivetest builds small archives of images for tests. Only simulated nodes can run them.
package archivetest

import (
	"archive/tar"
	"bytes"
	_ "crypto/sha256" // the algorithm of digests
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// Files has the content of an archive by name.
type Files map[string]string

// Build returns an archive in OCI layout with one image for linux/amd64.
func Build(name string, layers ...string) []byte {
	files := Files{}
	files.SetIndex(name, files.AddImage("linux", "amd64", layers...))

	return files.Tar()
}

// BlobPath returns the name that a blob has in an archive.
func BlobPath(content string) string { return "blobs/sha256/" + digest.FromString(content).Encoded() }

// AddBlob adds a file under its digest.
func (f Files) AddBlob(mediaType, content string) ocispec.Descriptor {
	f[BlobPath(content)] = content
	return ocispec.Descriptor{MediaType: mediaType, Digest: digest.FromString(content), Size: int64(len(content))}
}

// AddImage adds the blobs of an image for one platform, and returns its manifest.
func (f Files) AddImage(system, architecture string, layers ...string) ocispec.Descriptor {
	config := encode(ocispec.Platform{OS: system, Architecture: architecture})
	manifest := ocispec.Manifest{Config: f.AddBlob(ocispec.MediaTypeImageConfig, config)}

	for _, layer := range layers {
		manifest.Layers = append(manifest.Layers, f.AddBlob(ocispec.MediaTypeImageLayer, layer))
	}

	return f.AddBlob(ocispec.MediaTypeImageManifest, encode(manifest))
}

// AddIndex adds an index of several platforms.
func (f Files) AddIndex(manifests ...ocispec.Descriptor) ocispec.Descriptor {
	return f.AddBlob(ocispec.MediaTypeImageIndex, encode(ocispec.Index{Manifests: manifests}))
}

// SetIndex gives a manifest or index its name.
func (f Files) SetIndex(name string, root ocispec.Descriptor) {
	root.Annotations = map[string]string{"io.containerd.image.name": name}
	f["index.json"] = encode(ocispec.Index{Manifests: []ocispec.Descriptor{root}})
}

// Tar returns the archive.
func (f Files) Tar() []byte {
	var out bytes.Buffer

	archive := tar.NewWriter(&out)

	for _, name := range slices.Sorted(maps.Keys(f)) { // writes to a buffer cannot fail
		_ = archive.WriteHeader(&tar.Header{Name: name, Size: int64(len(f[name]))})
		_, _ = archive.Write([]byte(f[name]))
	}

	_ = archive.Close()

	return out.Bytes()
}

func encode(value any) string {
	encoded, err := json.Marshal(value)
	if err != nil {
		panic(err) // the types of the OCI formats can be marshalled
	}

	return string(encoded)
}

// NewLayer returns an uncompressed layer. Its files contain zeros.
func NewLayer(entries ...tar.Header) string {
	var out bytes.Buffer

	layer := tar.NewWriter(&out)

	for _, entry := range entries {
		if err := layer.WriteHeader(&entry); err != nil {
			panic(err) // the test is wrong
		}

		_, _ = layer.Write(make([]byte, entry.Size)) // writes to a buffer cannot fail
	}

	_ = layer.Close()

	return out.String()
}

// NewSparseLayer returns a small layer with one file that unpacks to size bytes.
func NewSparseLayer(name string, size int) string {
	holes := map[string]string{
		"GNU.dense_.map":       "0,1",
		"GNU.dense_.numblocks": "1",
		"GNU.dense_.size":      strconv.Itoa(size),
	}
	layer := NewLayer(tar.Header{Name: name, Size: 1, PAXRecords: holes})

	return strings.ReplaceAll(layer, "dense_", "sparse") // Go writes no sparse files
}
