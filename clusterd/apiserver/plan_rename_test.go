package apiserver

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestRenameConflictsOnlyWithOtherObjects(t *testing.T) {
	const (
		namespace = "/v1/namespaces/shop"
		service   = `"app":"web","ports":{"http":{"port":80}}`
	)

	for _, c := range []struct{ name, kind, spec string }{
		{"host", "routes", `"hosts":["shop.test"],"paths":{"/":{"redirect":{"path":"/x"}}}`},
		{"node port", "services", `"app":"web","ports":{"http":{"port":80,"node_port":30080}}`},
		{"alias", "services", service + `,"aliases":["db"]`},
		{"external address", "services", service + `,"external":true,"external_ip":"192.0.2.10"`},
		{"cpu quota", "apps", `"image":"nginx:1","cpu":"3"`},
		{"storage quota", "volumes", `"size":"3Gi"`},
		{"writer", "apps", `"image":"nginx:1","mounts":{"/d":{"volume":"files"}}`},
		{"ordinal", "apps", `"image":"nginx:1","stateful":{},"mounts":{"/d":{"volume":"data","size":"16Mi"}}`},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
				objects := namespace + "/" + c.kind
				body := `{"spec":{` + c.spec + `}}`

				put(t, s, "/v1/networks/cluster", `{"spec":{"addresses":["192.0.2.10-192.0.2.20"]}}`, 201)
				put(t, s, namespace, `{"spec":{"quota":{"cpu":"4","storage":"4Gi"},`+
					`"allow":{"hosts":["shop.test"],"external":true}}}`, 201)
				put(t, s, namespace+"/volumes/files", `{"spec":{"size":"16Mi"}}`, 201)
				put(t, s, objects+"/old", body, 201)

				// The second plan also shows that the first has released nothing.
				for _, replaced := range []string{"old", "files"} {
					path := objects + "/new/plan?replaces_namespace=shop&replaces=" + replaced
					code, got := call(s, ann, "POST", path, body)

					conflicts := strings.Contains(got, `"blocker"`) || strings.Contains(got, `"second_writer"`)
					if want := replaced != "old"; code != 200 || conflicts != want {
						t.Errorf("replacing %s: got %d %s, want a conflict: %t", replaced, code, got, want)
					}
				}
			})
		})
	}
}
