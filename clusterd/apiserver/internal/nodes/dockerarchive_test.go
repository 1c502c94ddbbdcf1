package nodes

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"errors"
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

const gzipLayer = "\x1f\x8b compressed"

// uploadDockerArchive spools and converts a compressed archive with this manifest.json.
func uploadDockerArchive(t *testing.T, manifest string) (path string, err error) {
	t.Helper()

	var body bytes.Buffer

	compressed := gzip.NewWriter(&body)
	archive := tar.NewWriter(compressed)

	errs := []error{
		archive.WriteHeader(&tar.Header{Name: "b/layer.tar", Typeflag: tar.TypeSymlink, Linkname: "../a/layer.tar"}),
		archive.WriteHeader(&tar.Header{Name: "out.tar", Typeflag: tar.TypeSymlink, Linkname: "/etc/passwd"}),
	}

	for name, content := range map[string]string{
		"./a/layer.tar":   "base",
		"c.tar.gz":        gzipLayer,
		"web.json":        `{"os":"linux"}`,
		"db.json":         `{}`,
		"./manifest.json": manifest,
	} {
		headerErr := archive.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))})
		_, err := io.WriteString(archive, content)
		errs = append(errs, headerErr, err)
	}

	if err := errors.Join(append(errs, archive.Close(), compressed.Close())...); err != nil {
		t.Fatal(err)
	}

	m := New(Config{Spool: spool.Dir(t.TempDir())})

	path, err = m.spoolBody(httptest.NewRecorder(), &httpapi.Request{Request: httptest.NewRequest("POST", "/", &body)})
	if err != nil {
		t.Fatal(err)
	}

	_, err = m.convertDockerArchive(path)

	return path, err
}

func TestDockerArchiveBecomesLayout(t *testing.T) {
	path, err := uploadDockerArchive(t, `[
		{"Config":"web.json","RepoTags":["web:1","localhost/web:2"],"Layers":["b/layer.tar","c.tar.gz"]},
		{"Config":"db.json","RepoTags":["shop/db:3"],"Layers":["a/layer.tar"]}]`)
	if err != nil {
		t.Fatal(err)
	}

	images, err := readImageSpecs(path)
	if err != nil || len(images) != 3 {
		t.Fatalf("got %+v (%v), want three images", images, err)
	}

	names := images[0].Reference + " " + images[1].Reference + " " + images[2].Reference
	if want := "docker.io/library/web:1 localhost/web:2 docker.io/shop/db:3"; names != want {
		t.Errorf("got %s, want %s", names, want)
	}

	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	converted, err := listArchive(f)
	if err != nil {
		t.Fatal(err)
	}

	readBlob := func(digest string) []byte {
		content, err := io.ReadAll(converted.open("blobs/" + strings.Replace(digest, ":", "/", 1)))
		if err != nil || fmt.Sprintf("sha256:%x", sha256.Sum256(content)) != digest {
			t.Fatalf("blob %s is %q (%v)", digest, content, err)
		}

		return content
	}

	var web struct {
		Config descriptor
		Layers []descriptor
	}
	if err := json.Unmarshal(readBlob(images[0].Digest), &web); err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, part := range append(web.Layers, web.Config) {
		got = append(got, part.MediaType, string(readBlob(part.Digest)))
	}

	want := []string{layerType, "base", layerType + "+gzip", gzipLayer, configType, `{"os":"linux"}`}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("web consists of %q, want %q", got, want)
	}
}

func TestInvalidDockerArchives(t *testing.T) {
	for manifest, want := range map[string]string{
		`{"schemaVersion":2}`:                                             "is not valid",
		`[{"Config":"db.json","Layers":[]}]`:                              "not by its ID",
		`[{"Config":"db.json","RepoTags":["a b"]}]`:                       "invalid name",
		`[{"Config":"db.json","RepoTags":["db:1"],"Layers":["out.tar"]}]`: "does not contain",
	} {
		if _, err := uploadDockerArchive(t, manifest); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", manifest, err, want)
		}
	}
}

func TestArchivesAreBounded(t *testing.T) {
	add := func(w *tar.Writer, header tar.Header, content string) {
		header.Size = int64(len(content))
		_ = w.WriteHeader(&header) // an error changes the result
		_, _ = io.WriteString(w, content)
	}

	for want, fill := range map[string]func(*tar.Writer){
		"files or more": func(w *tar.Writer) {
			for range maxEntries {
				add(w, tar.Header{Name: "empty"}, "")
			}
		},
		"a name of more than": func(w *tar.Writer) {
			add(w, tar.Header{Name: "link", Typeflag: tar.TypeSymlink, Linkname: strings.Repeat("x", 5000)}, "")
		},
		"images, layers and names": func(w *tar.Writer) {
			add(w, tar.Header{Name: "manifest.json"}, `[{"Layers":[`+strings.Repeat(`"",`, maxReferences)+`""]}]`)
		},
		"sparse": func(w *tar.Writer) {
			records := map[string]string{
				"GNU.dense_.map":       "0,1",
				"GNU.dense_.numblocks": "1",
				"GNU.dense_.size":      "9999999",
			}
			add(w, tar.Header{Name: "holes", PAXRecords: records}, "x")
		},
	} {
		t.Run(want, func(t *testing.T) {
			var archive bytes.Buffer

			w := tar.NewWriter(&archive)
			fill(w)
			w.Close()

			body := bytes.ReplaceAll(archive.Bytes(), []byte("dense_"), []byte("sparse")) // Go writes no sparse files

			err := checkUpload(t, New(Config{Spool: spool.Dir(t.TempDir())}), bytes.NewReader(body))
			if !api.Is(err, api.BadRequest) || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want a bad request with %q", err, want)
			}
		})
	}
}
