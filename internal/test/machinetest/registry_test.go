//go:build linux

package machinetest

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

// registry serves one image to the nodes of a cluster. It listens on the loopback address
// of each node, which needs a directory with its settings, but no TLS.
type registry struct {
	image  string            // name of the image on nodes
	parts  map[string][]byte // blobs by digest
	digest string            // digest of the image
	kind   string
	gone   atomic.Bool // the image was deleted
	closed atomic.Bool // requires credentials

	beforeRequest atomic.Pointer[func()] // is called before each request, if set
}

// registry serves the image in an OCI layout tar until the test ends.
func (c *cluster) registry(t *testing.T, layout string) *registry {
	t.Helper()

	const address = "127.0.0.1:5000"
	r := &registry{image: address + "/team/" + strings.TrimSuffix(layout, ".tar") + ":1", parts: map[string][]byte{}}
	r.read(t, testkit.ImagePath(layout))

	if err := os.MkdirAll("/etc/clusterd/registries/"+address, 0o755); err != nil { // private, see testkit.Isolate
		t.Fatal(err)
	}

	for _, n := range c.nodes(t) {
		s := httptest.NewUnstartedServer(r)
		s.Listener.Close()
		s.Listener = listenIn(t, filepath.Join("/run/clusterd/dev", c.name, "netns", n.Meta.Name), address)
		s.Start()
		t.Cleanup(s.Close)
	}

	return r
}

func (r *registry) read(t *testing.T, path string) {
	t.Helper()

	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	for tr := tar.NewReader(f); ; {
		h, err := tr.Next()
		if errors.Is(err, io.EOF) {
			return
		}

		var b []byte
		if err == nil {
			b, err = io.ReadAll(tr)
		}

		if err != nil {
			t.Fatalf("read %s: %v", path, err)
		}

		if digest, ok := strings.CutPrefix(h.Name, "blobs/sha256/"); ok && digest != "" {
			r.parts["sha256:"+digest] = b
		}

		if h.Name == "index.json" {
			var index struct {
				Manifests []struct{ Digest, MediaType string }
			}
			if err := json.Unmarshal(b, &index); err != nil || len(index.Manifests) != 1 {
				t.Fatalf("%s has no single image: %v\n%s", path, err, b)
			}

			r.digest = index.Manifests[0].Digest
			r.kind = index.Manifests[0].MediaType
		}
	}
}

func (r *registry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if call := r.beforeRequest.Load(); call != nil {
		(*call)()
	}

	_, digest, _ := strings.Cut(req.URL.Path, "/blobs/")
	if _, tag, ok := strings.Cut(req.URL.Path, "/manifests/"); ok {
		digest = tag
		if !strings.HasPrefix(tag, "sha256:") {
			digest = r.digest
		}

		w.Header().Set("Content-Type", r.kind)
		w.Header().Set("Docker-Content-Digest", digest)
	}

	b, ok := r.parts[digest]
	switch _, _, known := req.BasicAuth(); {
	case r.closed.Load() && !known:
		w.Header().Set("WWW-Authenticate", `Basic realm="team"`)
		http.Error(w, `{"errors":[{"code":"UNAUTHORIZED"}]}`, http.StatusUnauthorized)
	case !ok || r.gone.Load():
		http.Error(w, `{"errors":[{"code":"NOT_FOUND"}]}`, http.StatusNotFound)
	default:
		w.Write(b)
	}
}

// listenIn listens in the network namespace that is the file at a path.
func listenIn(t *testing.T, space, address string) net.Listener {
	t.Helper()

	var (
		listener net.Listener
		err      error
	)

	networktest.At(t, space).Do(func() { listener, err = net.Listen("tcp", address) })

	if err != nil {
		t.Fatalf("listen on %s in %s: %v", address, space, err)
	}

	return listener
}
