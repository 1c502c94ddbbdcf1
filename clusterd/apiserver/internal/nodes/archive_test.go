package nodes

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/spool"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// FuzzImageUpload checks that an upload is either refused as a bad request, or has images with valid names
// and digests. A converted archive has each blob under its digest, and no file stays in the spool.
func FuzzImageUpload(f *testing.F) {
	const docker = `[{"Config":"config","RepoTags":["web:1"],"Layers":["link","layer"]}]`

	index := `{"manifests":[{"digest":"sha256:` + strings.Repeat("0", 64) + `","annotations":{"%s":"web:1"}}]}`

	f.Add("manifest.json", docker, "layer", []byte{})
	f.Add("manifest.json", docker, "../../etc/passwd", make([]byte, 1024))
	f.Add("./index.json", fmt.Sprintf(index, fullNameAnnotation), "link", []byte{})
	f.Add("index.json", fmt.Sprintf(index, refNameAnnotation), "link", []byte{})
	f.Add("index.json", `{"manifests":[{"digest":"x","annotations":{"io.containerd.image.name":"a b"}}]}`, "", []byte{})
	f.Add("", "", "", gzipMagic)

	dir := f.TempDir()
	m := New(Config{Spool: spool.Dir(dir)})

	f.Fuzz(func(t *testing.T, name, content, link string, rest []byte) {
		var body bytes.Buffer

		if name != "" { // a mutated archive rarely has valid checksums, so these entries are written properly
			w := tar.NewWriter(&body)
			_ = w.WriteHeader(&tar.Header{Name: "link", Typeflag: tar.TypeSymlink, Linkname: link})

			for _, file := range [][2]string{{"config", "{}"}, {"layer", gzipLayer}, {name, content}} {
				_ = w.WriteHeader(&tar.Header{Name: file[0], Size: int64(len(file[1]))})
				_, _ = io.WriteString(w, file[1])
			}

			_ = w.Flush()
		}

		body.Write(rest)

		if err := checkUpload(t, m, &body); err != nil && !api.Is(err, api.BadRequest) {
			t.Errorf("got %v, want a bad request", err)
		}

		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("the spool still has %v", left)
		}
	})
}

// checkUpload processes an upload like serveImages, and checks the result if there is no error.
func checkUpload(t *testing.T, m *Manager, body io.Reader) error {
	path, err := m.spoolBody(httptest.NewRecorder(), &httpapi.Request{Request: httptest.NewRequest("POST", "/", body)})
	if err != nil {
		return err
	}
	defer os.Remove(path)

	before, _ := os.Stat(path)

	if _, err := m.convertDockerArchive(path); err != nil {
		return err
	}

	images, err := readImageSpecs(path)
	if err != nil {
		return err
	}

	for _, image := range images {
		ref, err := api.ParseImage(image.Reference)
		if err != nil || ref.String() != image.Reference || len(image.Digest) != len("sha256:")+64 || image.Size < 0 {
			t.Errorf("got %+v (%v), want a full reference and a digest", image, err)
		}
	}

	if after, _ := os.Stat(path); !os.SameFile(before, after) {
		checkBlobs(t, path, images)
	}

	return nil
}

// checkBlobs checks that a layout has the manifests of its images, and each blob under its digest.
func checkBlobs(t *testing.T, path string, images []api.ImageSpec) {
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	converted, err := listArchive(f)
	if err != nil {
		t.Fatal(err)
	}

	for name, file := range converted.files {
		content, err := io.ReadAll(file)

		isBlob := name == fmt.Sprintf("blobs/sha256/%x", sha256.Sum256(content))
		if err != nil || !isBlob && name != "index.json" && name != "oci-layout" {
			t.Errorf("the layout has %s with %q (%v)", name, content, err)
		}
	}

	for _, image := range images {
		if converted.open("blobs/"+strings.Replace(image.Digest, ":", "/", 1)) == nil {
			t.Errorf("the layout lacks the manifest of %+v", image)
		}
	}
}
