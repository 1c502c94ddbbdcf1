package apiserver

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestOrigin checks that the last write of a spec decides about the origin of an object.
func TestOrigin(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const path = "/v1/namespaces/default/apps/web"
		for _, step := range []struct{ name, path, body, header, want string }{
			{"create", path, `{"spec":{"image":"nginx:1"}}`, "workspace=prod&run=1", `{"workspace":"prod","run":"1"}`},
			{"write without a change", path, `{"spec":{"image":"nginx:1"}}`, "run=2", `{"workspace":"prod","run":"1"}`},
			{"write a status", path + "/status", `{"status":{"desired":1}}`, "run=3", `{"workspace":"prod","run":"1"}`},
			{
				"change",
				path,
				`{"spec":{"image":"nginx:2"}}`,
				"run=4&url=https%3A%2F%2Fci.test%2F4",
				`{"run":"4","url":"https://ci.test/4"}`,
			},
			{"change without an origin", path, `{"spec":{"image":"nginx:3"}}`, "", ``},
			{
				"write back what was read",
				path,
				`{"meta":{"name":"web","origin":{"run":"4"}},"spec":{"image":"nginx:4"}}`,
				"",
				``,
			},
		} {
			code, got := call(s, ann, "PUT", step.path, step.body, api.HeaderOrigin, step.header)
			var o struct {
				Meta struct{ Origin json.RawMessage }
			}
			if err := json.Unmarshal([]byte(got), &o); err != nil || code >= 300 || string(o.Meta.Origin) != step.want {
				t.Errorf("%s: %d %s, want the origin %s", step.name, code, got, step.want)
			}
		}

		code, got := call(
			s, ann, "PUT", path, `{"spec":{"image":"nginx:5"}}`, api.HeaderOrigin, "url=javascript%3Aalert(1)",
		)
		if code != 400 || !strings.Contains(got, api.HeaderOrigin+": url must start with") {
			t.Errorf("invalid origin: got %d %s, want 400 and an error about the url", code, got)
		}
	})
}
