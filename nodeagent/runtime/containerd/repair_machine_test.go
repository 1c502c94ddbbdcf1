//go:build linux && !short

package containerd_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// findUnpacked returns the one file of all layers that matches a pattern.
func (p *pod) findUnpacked(pattern string) string {
	p.t.Helper()

	found, _ := filepath.Glob(p.m.getFiles().root + "/io.containerd.snapshotter.v1.overlayfs/snapshots/*/fs/" + pattern)
	if len(found) != 1 {
		p.t.Fatalf("got the files %q, want one", found)
	}

	return found[0]
}

func TestLoadRepairsAnImageInUse(t *testing.T) {
	p := newPod(t)
	layers := []entry{regular("repaired/file", "content"), fifo("above")}

	c := p.container("main", "forever")
	c.Image = p.importImage("", layers...)
	p.start(c)

	file := p.findUnpacked("repaired/file")
	dir := filepath.Dir(file)
	outside := t.TempDir()

	for name, damage := range map[string]func() error{
		"empty":   func() error { return os.Truncate(file, 0) },
		"zeros":   func() error { return os.WriteFile(file, make([]byte, len("content")), 0) },
		"missing": func() error { return os.RemoveAll(dir) },
		"link":    func() error { return errors.Join(os.RemoveAll(dir), os.Symlink(outside, dir)) },
	} {
		must(t, damage())
		p.importImage("", layers...)

		if got, err := os.ReadFile(file); string(got) != "content" {
			t.Errorf("%s: got %q (%v), want content", name, got, err)
		}
	}

	if got, _ := os.ReadDir(outside); len(got) > 0 {
		t.Errorf("got the files %v outside of the layer, want none", got)
	}
}

// TestLoadOfANewImageReadsNoUnchangedFile damages a file in a way that only its content shows.
func TestLoadOfANewImageReadsNoUnchangedFile(t *testing.T) {
	p := newPod(t)
	shared := regular("unread/file", "content")
	p.importImage("", shared, fifo("first"))

	file := p.findUnpacked("unread/file")
	must(t, os.WriteFile(file, []byte("changed"), 0))

	for _, want := range []string{"changed", "content"} { // the second load repairs it
		p.importImage("", shared, fifo("second"))

		if got, err := os.ReadFile(file); string(got) != want {
			t.Errorf("got %q (%v), want %s", got, err, want)
		}
	}
}

func TestPullRepairsLayersAndBlobs(t *testing.T) {
	p := newPod(t)
	r := newRawRegistry(p)
	layer, diffID := r.addLayer(4321)
	config := r.addConfig(diffID)
	manifest := r.addManifest(config, layer)
	must(t, r.pull(manifest, ""))

	hasOtherSize := func(path string) bool {
		info, err := os.Lstat(path)
		return err != nil || info.Size() != 4321
	}

	root := p.m.getFiles().root
	files, _ := filepath.Glob(root + "/io.containerd.snapshotter.v1.overlayfs/snapshots/*/fs/*")
	file := slices.DeleteFunc(files, hasOtherSize)[0]
	blobs := root + "/io.containerd.content.v1.content/blobs/sha256/"

	must(t, errors.Join(os.Truncate(file, 0), os.Truncate(blobs+layer.hash(), 0)))
	must(t, r.pull(manifest, ""))

	if hasOtherSize(file) {
		t.Errorf("%s is still damaged", file)
	}

	must(t, os.Remove(blobs+config.hash()))
	must(t, r.pull(manifest, ""))
}
