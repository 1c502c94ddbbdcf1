package apiserver

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestLargeResponsesAreCompressed(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		for i := range 40 {
			makeNode(t, c, fmt.Sprint("w", i), "1", "1Gi")
		}

		large := `{"spec":{"data":{"a":"` + strings.Repeat("x", 100<<10) + `"}}}`
		put(t, s, "/v1/namespaces/default/configs/large", large, http.StatusCreated)
		secret := put(t, s, "/v1/namespaces/default/secrets/large", large, http.StatusCreated)

		pod := `{"spec":{"image":"nginx:1","node":"w1","contents":{"secret/large":"` + secret.Spec.Hash + `"}}}`
		put(t, s, "/v1/namespaces/default/pods/user", pod, http.StatusCreated)

		for _, tc := range []struct {
			path, accepted string
			isCompressed   bool
		}{
			{"/v1/nodes", "gzip", true},
			{"/v1/configs", "br, GZIP; q=0.5", true},
			{"/v1/metrics/objects", "gzip", true},
			{"/v1/prometheus/targets?role=node", "gzip", true},
			{"/v1/nodes", "gzip;q=0", false},
			{"/v1/nodes", "br", false},
			{"/v1/namespaces", "gzip", false},
			{"/v1/namespaces/default/secrets/large/versions/" + secret.Spec.Hash, "gzip", false},
		} {
			by := system
			if strings.Contains(tc.path, "/secrets/") {
				by = state.Identity{Role: state.RoleNode, Name: "w1"}
			}

			_, want := call(s, by, "GET", tc.path, "")
			code, got := call(s, by, "GET", tc.path, "", "Accept-Encoding", tc.accepted)

			if tc.isCompressed {
				got = string(must(io.ReadAll(must(gzip.NewReader(strings.NewReader(got)))(t)))(t))
			}

			if code != http.StatusOK || got != want {
				t.Errorf("%+v: got %d %.200q, want 200 %.200q", tc, code, got, want)
			}
		}
	})
}

func TestClientReadsCompressedLists(t *testing.T) {
	cluster := startTLS(t, Config{})
	for i := range 40 {
		makeNode(t, cluster.system, fmt.Sprint("w", i), "1", "1Gi")
	}

	admin := cluster.client(t, cluster.adminToken(t.Context(), t.Fatal), nil)

	resp := must(admin.Do(t.Context(), client.Request{Method: http.MethodGet, Path: "/v1/nodes"}))(t)
	defer resp.Body.Close()

	if body := must(io.ReadAll(resp.Body))(t); !resp.Uncompressed || !strings.Contains(string(body), `"w39"`) {
		t.Errorf("got %.200q (compressed: %t), want a compressed list of all nodes", body, resp.Uncompressed)
	}
}
