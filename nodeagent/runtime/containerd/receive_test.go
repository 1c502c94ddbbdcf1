//go:build linux

package containerd

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"path"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// FuzzReceivedArchive checks that whatever another node sends, containerd gets only the plain files of
// an OCI layout, in which each index has the requested image, without a name, and nothing else.
func FuzzReceivedArchive(f *testing.F) {
	const manifest = "{}"

	root := digest.FromString(manifest)
	index := `{"manifests":[{"digest":"sha256:02","annotations":{"io.containerd.image.name":"other:1"}},{"digest":"` +
		root.String() + `","urls":["http://a"],"annotations":{"org.opencontainers.image.ref.name":"b:1"}}]}`

	f.Add("index.json", []byte(index), byte(tar.TypeReg), []byte{})
	f.Add("./a/../manifest.json", []byte(`[{"RepoTags":["other:1"]}]`), byte(tar.TypeReg), []byte{})
	f.Add("index.json", []byte{}, byte(tar.TypeSymlink), []byte{})
	f.Add("blobs/sha256/01", []byte("blob"), byte(tar.TypeReg), make([]byte, 1024))

	f.Fuzz(func(t *testing.T, file string, content []byte, kind byte, rest []byte) {
		// A mutated archive rarely has valid checksums, so three entries are written properly.
		var sent, filtered bytes.Buffer

		w := tar.NewWriter(&sent)
		_ = w.WriteHeader(&tar.Header{Name: "index.json", Size: int64(len(index))})
		_, _ = io.WriteString(w, index)
		_ = w.WriteHeader(&tar.Header{Name: "blobs/sha256/" + root.Encoded(), Size: int64(len(manifest))})
		_, _ = io.WriteString(w, manifest)
		_ = w.WriteHeader(&tar.Header{Name: file, Size: int64(len(content)), Typeflag: kind, Linkname: "a"})
		_, _ = w.Write(content)
		_ = w.Flush()
		sent.Write(rest)

		if _, err := filterArchive(&filtered, &sent, root.String()); err != nil {
			return
		}

		for r := tar.NewReader(&filtered); ; {
			header, err := r.Next()
			if errors.Is(err, io.EOF) {
				return
			}

			if err != nil || header.Typeflag != tar.TypeReg || header.Name != path.Clean(header.Name) {
				t.Fatalf("got the entry %+v (%v), want a regular file with a clean name", header, err)
			}

			if header.Name == "oci-layout" || strings.HasPrefix(header.Name, "blobs/") {
				continue
			}

			var got ocispec.Index
			if err := json.NewDecoder(r).Decode(&got); err != nil || header.Name != "index.json" {
				t.Fatalf("got the file %s (%v), want an index", header.Name, err)
			}

			only := got.Manifests[0]
			if len(got.Manifests) != 1 || only.Digest != root || only.Annotations != nil || only.URLs != nil {
				t.Fatalf("got the index %+v, want only the digest %s", got, root)
			}
		}
	})
}
