package main

import (
	"archive/tar"
	"io"
	"log"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

func TestWithoutAptNginxComesFromItsRegistry(t *testing.T) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()

	program := nginx
	program.official = server.Listener.Addr().String() + "/library/nginx:1"
	must(0, remote.Write(must(name.ParseReference(program.official)), must(random.Image(100, 2))))

	out := t.TempDir()
	extract := exec.Command("tar", "-xf", archivePath(out, "nginx", "2.0"), "-C", out)

	t.Setenv("PATH", "")

	if err := buildImages(out, "nginx", program); err != nil {
		t.Fatal(err)
	}

	must(0, extract.Run())

	index := must(layout.ImageIndexFromPath(out))
	image := must(index.Image(must(index.IndexManifest()).Manifests[0].Digest))

	if got := len(must(image.Layers())); got != 3 {
		t.Errorf("got %d layers, want the 2 of the registry and ours", got)
	}

	files := map[string]string{}
	archive := tar.NewReader(mutate.Extract(image))

	for header, err := archive.Next(); err == nil; header, err = archive.Next() {
		files[header.Name] = string(must(io.ReadAll(archive)))
	}

	for path, want := range map[string]string{"srv/www/index.html": "nginx 2.0", "etc/nginx/nginx.conf": "/healthz"} {
		if !strings.Contains(files[path], want) {
			t.Errorf("%s: got %q, want %q in it", path, files[path], want)
		}
	}
}

func must[V any](value V, err error) V {
	if err != nil {
		panic(err)
	}

	return value
}
