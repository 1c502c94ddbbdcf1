package imagearchive

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
)

func compressGzip(text string) string {
	var out strings.Builder

	w := gzip.NewWriter(&out)
	_, _ = io.WriteString(w, text) // writes to memory cannot fail
	w.Close()

	return out.String()
}

// repeatEntry returns a layer with copies of an entry, whose names start with a number.
func repeatEntry(entry tar.Header, count int) string {
	entries := slices.Repeat([]tar.Header{entry}, count)
	for i := range entries {
		entries[i].Name = strconv.Itoa(i) + entry.Name
	}

	return archivetest.NewLayer(entries...)
}

func TestMeasureCountsWhatNodesStore(t *testing.T) {
	const size = 1 << 20

	file := archivetest.NewLayer(tar.Header{Name: "file", Size: size})
	link := tar.Header{Typeflag: tar.TypeLink, Linkname: "file"}
	encoder, _ := zstd.NewWriter(nil) // it has no options
	zstdFile := string(encoder.EncodeAll([]byte(file), nil))

	for name, layers := range map[string][]string{
		"plain":                {file},
		"gzip":                 {compressGzip(file)},
		"zstd":                 {zstdFile},
		"zstd after a comment": {"\x50\x2a\x4d\x18\x01\x00\x00\x00x" + zstdFile},
		"sparse file":          {archivetest.NewSparseLayer("file", size)},
		"empty files":          {repeatEntry(tar.Header{}, size/inodeSize)},
		"implicit directories": {repeatEntry(tar.Header{Name: strings.Repeat("/d", 63)}, 2)},
		"hard links":           {compressGzip(repeatEntry(link, size/512))},
		"data after the end":   {compressGzip(string(make([]byte, size)))},
		"repeated layer":       slices.Repeat([]string{archivetest.NewSparseLayer("file", size/4)}, 4),
	} {
		t.Run(name, func(t *testing.T) {
			image := readOne(t, archivetest.Build("web:1", layers...))

			parts, err := image.Measure(t.Context(), nil, 2*size)
			if got := api.SumImageStorage(&api.Image{Spec: api.ImageSpec{Parts: parts}}); got < size || got > size*9/8 {
				t.Errorf("got %d bytes (%v), want about %d", got, err, size)
			}

			if _, err := image.Measure(t.Context(), nil, size/2); !errors.Is(err, ErrTooLarge) {
				t.Errorf("with half the room: got %v, want %v", err, ErrTooLarge)
			}
		})
	}
}

func TestMeasureRefusesCostlyLayers(t *testing.T) {
	link := tar.Header{Name: "link", Typeflag: tar.TypeSymlink, Linkname: "a/b/c"}
	alias := tar.Header{Name: "alias", Typeflag: tar.TypeLink, Linkname: "./link"}
	global := tar.Header{Name: "link/g", Typeflag: tar.TypeXGlobalHeader, PAXRecords: map[string]string{"a": "b"}}
	comment := map[string]string{"comment": strings.Repeat("x", 1e6)}

	for want, layer := range map[string]string{
		"too many bytes":   archivetest.NewSparseLayer("file", 1<<63-1),
		"levels":           archivetest.NewLayer(tar.Header{Name: strings.Repeat("d/", 500) + "f"}),
		`"link/f" leads`:   archivetest.NewLayer(link, tar.Header{Name: "link/f"}),
		`"alias/f" leads`:  archivetest.NewLayer(link, alias, tar.Header{Name: "alias/f"}),
		`"link/g" leads`:   archivetest.NewLayer(link, global),
		"extended headers": repeatEntry(tar.Header{PAXRecords: comment}, 17),
		"zstd window":      string(zstdMagic) + "\x00\x98\x09\x00\x00x",
		"both compressed":  archivetest.NewLayer(tar.Header{Name: string(gzipMagic), Format: tar.FormatGNU}),
	} {
		_, err := measureLayer(t.Context(), newFile([]byte(layer)), 1<<30)
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
