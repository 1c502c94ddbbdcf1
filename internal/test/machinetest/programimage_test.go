//go:build linux && long

package machinetest

import (
	"compress/gzip"
	"path/filepath"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func failOn(t testing.TB, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

// readNginxImage returns the example image nginx:1.0.
func readNginxImage(t *testing.T) v1.Image {
	t.Helper()

	dir := t.TempDir()
	installed.Run(t, "", "tar", "-xf", testkit.ImagePath("nginx-1.0"), "-C", dir)

	index, err := layout.ImageIndexFromPath(dir)
	failOn(t, err)

	list, err := index.IndexManifest()
	failOn(t, err)

	image, err := index.Image(list.Manifests[0].Digest)
	failOn(t, err)

	return image
}

// loadProgram loads an image with a name of Docker Hub, whose entrypoint is a program of this machine. It also has
// a shell, and the dynamic loader that the programs of conda-forge need.
func (c *cluster) loadProgram(t *testing.T, reference, program string) {
	t.Helper()

	dir, file := filepath.Split(program)
	files := filepath.Join(t.TempDir(), "layer.tar")
	installed.Run(t, "", "tar", "-cf", files, "-C", dir, "--transform", "s,^,usr/bin/,", file)

	layer, err := tarball.LayerFromFile(files, tarball.WithCompressionLevel(gzip.NoCompression))
	failOn(t, err)

	image, err := mutate.AppendLayers(readNginxImage(t), layer)
	failOn(t, err)

	image, err = mutate.Config(image, v1.Config{Entrypoint: []string{file}, Env: []string{"PATH=/usr/bin:/bin"}})
	failOn(t, err)

	tag, err := name.NewTag("docker.io/" + reference)
	failOn(t, err)

	archive := filepath.Join(t.TempDir(), "image.tar")
	failOn(t, tarball.WriteToFile(archive, tag, image))
	c.must(t, "image", "load", "-A", archive)
}
