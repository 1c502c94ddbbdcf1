package apiserver

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestNodeFetchesLoadedImage checks that a node which joined later gets a loaded image from a node that
// has it, and is then listed as having it. Nodes that fail to send the image are skipped. Users cannot
// download it.
func TestNodeFetchesLoadedImage(t *testing.T) {
	tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
	c := startTLS(t, Config{Tunnels: tunnels, SpoolDir: t.TempDir()})
	var isMissing, isInterrupted atomic.Bool // faults of the nodes that have the image
	agent := func(isMissing *atomic.Bool) http.Handler {
		mux := http.NewServeMux()
		mux.HandleFunc("PUT /v1/images", func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
		})
		mux.HandleFunc("GET /v1/images/archive", func(w http.ResponseWriter, r *http.Request) {
			if isMissing.Load() {
				http.Error(w, `{"detail":"not found"}`, http.StatusNotFound)
				return
			}

			fmt.Fprint(w, "the image ", r.URL.RawQuery)

			if isInterrupted.Load() {
				_ = http.NewResponseController(w).Flush()
				panic(http.ErrAbortHandler)
			}
		})

		return mux
	}
	tunnels.connect(t, "w1", agent(&isMissing))
	tunnels.connect(t, "w2", agent(new(atomic.Bool)))
	user := c.client(t, c.newUserToken(t), nil)
	resp := must(user.Do(t.Context(), client.Request{
		Method: "POST",
		Path:   "/v1/images",
		Stream: bytes.NewReader(ociTar("nginx:1.27")),
	}))(t)
	must(io.Copy(io.Discard, resp.Body))(t)
	resp.Body.Close()
	image := func() *api.Image {
		images, _, err := client.Of(c.system, api.Images).List(t.Context(), "", nil)
		if err != nil || len(images) != 1 {
			t.Fatalf("got the images %v (error %v), want one", images, err)
		}

		return images[0]
	}
	path := "/v1/images/" + image().Meta.Name + "/archive"
	w3 := state.Identity{Role: state.RoleNode, Name: "w3"}
	makeNode(t, c.system, "w3", "1", "1Gi")
	makeNode(t, c.system, "w4", "1", "1Gi")

	wantResponse(t, c.Server, ann, "GET", path, "", 403, "only nodes")
	wantResponse(t, c.Server, w3, "GET", "/v1/images/absent/archive", "", 404, "")

	isMissing.Store(true)

	code, got := call(c.Server, w3, "GET", path, "")
	if code != 200 || !strings.HasPrefix(got, "the image ") ||
		!strings.Contains(got, "reference=docker.io%2Flibrary%2Fnginx%3A1.27") ||
		!strings.Contains(got, "digest="+strings.ReplaceAll(image().Spec.Digest, ":", "%3A")) {
		t.Errorf("request of a node: %d %s, want the image", code, got)
	}

	if nodes := image().Spec.Nodes; !slices.Equal(nodes, []string{"w1", "w2", "w3"}) {
		t.Errorf("nodes with the image: %v, want w1, w2 and w3", nodes)
	}

	isInterrupted.Store(true)
	func() {
		defer func() {
			if p := recover(); p != http.ErrAbortHandler {
				t.Errorf("the response to an interrupted transfer was not aborted: %v", p)
			}
		}()
		call(c.Server, state.Identity{Role: state.RoleNode, Name: "w4"}, "GET", path, "")
	}()

	if nodes := image().Spec.Nodes; slices.Contains(nodes, "w4") {
		t.Errorf("nodes with the image after an interrupted transfer to w4: %v", nodes)
	}

	tunnels.mu.Lock()
	clear(tunnels.nodes)
	tunnels.mu.Unlock()

	if code, got := call(c.Server, w3, "GET", path, ""); code != 409 ||
		!strings.Contains(got, "was loaded into w1, w2, and none of them is available now") {
		t.Errorf("no node with the image is connected: %d %s, want 409", code, got)
	}
}
