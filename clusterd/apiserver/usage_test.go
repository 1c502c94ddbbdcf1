package apiserver

import (
	"encoding/json"
	"net/http"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestUsageAsksOnlySelectedNodes checks that a request for the pods of one node reaches no other node. The
// response names the nodes that did not answer.
func TestUsageAsksOnlySelectedNodes(t *testing.T) {
	c := startTLS(t, Config{Tunnels: &fakeTunnels{nodes: map[string]*http.Client{}}})
	for pod, node := range map[string]string{"web-1": "w1", "web-2": "w2"} {
		makeNode(t, c.system, node, "2", "1Gi")
		makePod(t, c.system, pod, "10m", "16Mi")
		bindPod(t, c.system, pod, node)
	}

	for query, want := range map[string][]string{"": {"w1", "w2"}, "?node=w2": {"w2"}, "?namespace=other": nil} {
		t.Run("usage"+query, func(t *testing.T) {
			var got api.UsageAnswer
			code, body := call(c.Server, system, "GET", "/v1/usage"+query, "")
			if code != 200 || json.Unmarshal([]byte(body), &got) != nil || !slices.Equal(got.Unreachable, want) {
				t.Errorf("%q asked %v, want %v: %d %s", query, got.Unreachable, want, code, body)
			}
		})
	}
}
