package imagearchive

import (
	"archive/tar"
	"bytes"
	"encoding/base64"
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
)

func read(archive []byte, present ...string) ([]*Image, error) {
	return Read(bytes.NewReader(archive), int64(len(archive)), present)
}

func readOne(t *testing.T, archive []byte, present ...string) *Image {
	t.Helper()

	images, err := read(archive, present...)
	if err != nil || len(images) != 1 {
		t.Fatalf("got %d images (%v), want one", len(images), err)
	}

	return images[0]
}

func write(t *testing.T, image *Image, omit ...string) []byte {
	t.Helper()

	var out bytes.Buffer
	if err := image.Write(&out, omit); err != nil {
		t.Fatal(err)
	}

	return out.Bytes()
}

func newDockerArchive(manifest string) []byte {
	var out bytes.Buffer

	links := tar.NewWriter(&out) // writes to a buffer cannot fail
	_ = links.WriteHeader(&tar.Header{Name: "b/layer.tar", Typeflag: tar.TypeSymlink, Linkname: "../a/layer.tar"})
	_ = links.WriteHeader(&tar.Header{Name: "out.tar", Typeflag: tar.TypeSymlink, Linkname: "/etc/passwd"})

	files := archivetest.Files{
		"./a/layer.tar":   "base",
		"c.tar.gz":        "\x1f\x8b compressed",
		"web.json":        `{"os":"linux","architecture":"amd64"}`,
		"./manifest.json": manifest,
	}

	return append(out.Bytes(), files.Tar()...)
}

func TestDockerArchiveKeepsItsDigest(t *testing.T) {
	archive := newDockerArchive(
		`[{"Config":"web.json","RepoTags":["web:1","web:latest"],"Layers":["b/layer.tar","c.tar.gz"]}]`)

	image := readOne(t, archive)
	if image.Spec.Name() != "web" || !slices.Equal(image.Spec.Tags, []string{"1", "latest"}) ||
		image.Spec.Layers[0] != digest.FromString("base").String() {
		t.Errorf("got %+v, want web with two tags, and the linked layer first", image.Spec)
	}

	for _, again := range [][]byte{archive, write(t, image)} {
		if got := readOne(t, again); !reflect.DeepEqual(got.Spec, image.Spec) || got.Verify() != nil {
			t.Errorf("got %+v (%v), want %+v", got.Spec, got.Verify(), image.Spec)
		}
	}
}

func TestIndexKeepsOnlyCompletePlatforms(t *testing.T) {
	files := archivetest.Files{}
	absent := archivetest.Files{}.AddImage("linux", "s390x", "absent")
	index := files.AddIndex(
		files.AddImage("linux", "amd64", "for amd64"),
		files.AddImage("linux", "arm64", "for arm64"),
		files.AddImage("unknown", "unknown", "attestation"),
		absent,
	)
	files.SetIndex("web:1", index)
	delete(files, archivetest.BlobPath("for arm64"))

	image := readOne(t, files.Tar())
	if image.Root.Digest != index.Digest || !slices.Equal(image.Spec.Architectures, []string{"amd64"}) {
		t.Errorf("got %+v, want the digest of the index, and only amd64", image.Spec)
	}

	if bytes.Contains(write(t, image), []byte("attestation")) {
		t.Error("the upload has the attestation")
	}
}

func TestOnlyPresentLayersMayBeOmitted(t *testing.T) {
	base := digest.FromString("the base").String()
	upload := write(t, readOne(t, archivetest.Build("web:1", "the base", "code")), base)

	if _, err := read(upload); !errors.Is(err, ErrMissingLayer) {
		t.Errorf("got %v, want %v", err, ErrMissingLayer)
	}

	if got := readOne(t, upload, base).ListOmitted("amd64"); !slices.Equal(got, []string{base}) {
		t.Errorf("got the omitted layers %v, want %s", got, base)
	}
}

func TestUnusableArchives(t *testing.T) {
	good := archivetest.Build("web:1", "some code")

	windows := archivetest.Files{}
	windows.SetIndex("web:1", windows.AddImage("windows", "amd64"))

	repeat := func(manifest string, count int) []byte {
		files := archivetest.Files{}
		part := files.AddBlob(ocispec.MediaTypeImageManifest, manifest)
		files.SetIndex("web:1", files.AddIndex(slices.Repeat([]ocispec.Descriptor{part}, count)...))

		return files.Tar()
	}

	absentConfig := `{"config":{"digest":"sha256:` + strings.Repeat("0", 64) + `"}}`

	wide := archivetest.Files{}

	var platforms []ocispec.Descriptor

	for _, architecture := range []string{"a", "b", "c"} {
		layers := make([]string, maxLayers)
		for i := range layers {
			layers[i] = architecture + strconv.Itoa(i)
		}

		platforms = append(platforms, wide.AddImage("linux", architecture, layers...))
	}

	wide.SetIndex("web:1", wide.AddIndex(platforms...))

	build := func(header tar.Header, count int) []byte {
		return []byte(archivetest.NewLayer(slices.Repeat([]tar.Header{header}, count)...))
	}

	list := func(count int) string { return "[" + strings.Repeat("{},", count) + "{}]" }
	embedded := `{"config":{"data":"` + base64.StdEncoding.EncodeToString([]byte(list(maxValues+3))) + `"}}`

	hiding := archivetest.Files{}
	hidden := hiding.AddImage("windows", "amd64", "not measured")
	carrier := hiding.AddImage("linux", "amd64", hiding[blobPath(hidden.Digest)])
	hiding.SetIndex("web:1", hiding.AddIndex(hidden, carrier))

	for want, archive := range map[string][]byte{
		"not a tar archive":   []byte("<html>"),
		"no index.json":       {},
		"is incomplete":       good[:len(good)-1500],
		"is damaged":          bytes.Replace(good, []byte("some code"), []byte("some coda"), 1),
		"not for Linux":       windows.Tar(),
		"is not valid":        newDockerArchive(`{"schemaVersion":2}`),
		"not by its ID":       newDockerArchive(`[{"Config":"web.json","Layers":[]}]`),
		"invalid name":        newDockerArchive(`[{"Config":"web.json","RepoTags":["a b"]}]`),
		"does not contain":    newDockerArchive(`[{"Config":"web.json","RepoTags":["db:1"],"Layers":["out.tar"]}]`),
		"more than 256":       archivetest.Build("web:1", make([]string, maxLayers+1)...),
		"more than 512":       wide.Tar(),
		"more than 32 MiB":    repeat(absentConfig+strings.Repeat(" ", 1<<20), 40),
		"20001 values":        repeat(`{"layers":`+list(maxValues+1)+"}", 1),
		"20002 values":        newDockerArchive(list(maxValues + 2)),
		"20003 values":        repeat(embedded, 1),
		"is hidden":           hiding.Tar(),
		"files or more":       build(tar.Header{Name: "empty"}, maxEntries),
		"a name of more than": build(tar.Header{Name: strings.Repeat("x", 5000)}, 1),
		"sparse":              []byte(archivetest.NewSparseLayer("holes", 9999999)),
	} {
		t.Run(want, func(t *testing.T) {
			images, err := read(archive)
			if err == nil {
				err = images[0].Verify()
			}

			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}

// FuzzRead checks that an archive is refused, or has valid images that survive an upload.
func FuzzRead(f *testing.F) {
	files := archivetest.Files{"config": `{"os":"linux","architecture":"amd64"}`, "layer": "x"}
	files.SetIndex("web:1", files.AddIndex(files.AddImage("linux", "amd64", "code")))

	f.Add("index.json", files["index.json"], []byte{})
	f.Add("manifest.json", `[{"Config":"config","RepoTags":["web:1"],"Layers":["layer"]}]`, make([]byte, 512))
	delete(files, "index.json")

	f.Fuzz(func(t *testing.T, name, content string, rest []byte) {
		// A mutated archive rarely has valid checksums, so its entries are written properly.
		const trailer = 1024

		first, second := files.Tar(), archivetest.Files{name: content}.Tar()
		archive := slices.Concat(first[:len(first)-trailer], second[:max(0, len(second)-trailer)], rest)

		images, _ := read(archive)
		for _, image := range images {
			if err := image.Spec.Validate(); err != nil && len(image.Spec.Repository) < 400 {
				t.Errorf("got the invalid image %+v: %v", image.Spec, err)
			}

			if got := readOne(t, write(t, image)).Spec; api.NewImageName(got) != api.NewImageName(image.Spec) {
				t.Errorf("got %+v after an upload, want %+v", got, image.Spec)
			}
		}
	})
}
