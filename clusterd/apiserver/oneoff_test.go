package apiserver

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestOneOffPodsAreAdmitted(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const shop = "/v1/namespaces/shop"

		put(t, s, shop, `{"spec":{"quota":{"memory":"4Gi"}}}`, 201)
		put(t, s, shop+"/volumes/own", `{"spec":{"size":"64Mi"}}`, 201)
		put(t, s, shop+"/volumes/shared", `{"spec":{"size":"64Mi","writers":"node"}}`, 201)
		put(t, s, shop+"/secrets/db", `{"spec":{"data":{"url":"x"}}}`, 201)
		put(t, s, shop+"/jobs/report", `{"spec":{"image":"a:1","command":["report"],"args":["all"]}}`, 201)
		put(t, s, shop+"/apps/db", `{"spec":{"image":"a:1","command":["serve"],"stateful":{},
			"mounts":{"/d":{"volume":"data","size":"64Mi","owner":"9"}}}}`, 201)
		put(t, s, shop+"/apps/web", `{"spec":{"image":"a:1","ports":{"http":"80"},"health":{"http":"/"},
			"secrets":{"URL":"db/url"},"access":{"to":[]},"mounts":{"/o":{"volume":"own"},"/s":{"volume":"shared"}},
			"init":{"chown":{"mounts":{"/o":{"volume":"own"}}}},"sidecars":{"proxy":{"image":"p:1"}}}}`, 201)

		team := newBearer(t, s, "shop/deployer")
		run := func(b bearer, of, options string, code int, text string) string {
			t.Helper()
			return b.want("POST "+shop+"/"+of+"/one-off", `{"args":["x"]`+options+`}`, code, text)
		}

		for _, tc := range []struct{ of, options, wanted, unwanted string }{
			{"apps/web", "", `"args":["x"] "secret/db" "restricted":true "proxy"`, `"command" "health" "ports" "app"`},
			{"apps/web", "", `{"volume":"own","read_only":true} {"volume":"shared"}`, `"chown"`},
			{"apps/web", `,"write_volumes":true`, `"chown"`, `"read_only"`},
			{"apps/web", `,"no_deps":true,"no_entrypoint":true`, `"command":["x"]`, `"proxy"`},
			{"apps/db", "", `"command":["x"] {"volume":"data-0","read_only":true}`, `"args" "ordinal"`},
			{"jobs/report", "", `"command":["report"],"args":["x"]`, `"job"`},
		} {
			pod := run(team, tc.of, tc.options, 200, "")
			for text := range strings.FieldsSeq(tc.wanted) {
				if !strings.Contains(pod, text) {
					t.Errorf("%s%s: got %s, want %s", tc.of, tc.options, pod, text)
				}
			}

			for text := range strings.FieldsSeq(tc.unwanted) {
				if strings.Contains(pod, text) {
					t.Errorf("%s%s: got %s, want no %s", tc.of, tc.options, pod, text)
				}
			}
		}

		run(team, "apps/db", `,"memory":"1500Mi"`, 200, "")
		run(team, "apps/db", `,"memory":"1500Mi"`, 409, "quota.memory")
		run(team, "apps/db", `,"memory":"much"`, 422, "memory")

		for kind, verb := range map[string]string{"apps": "write", "pods": "exec"} {
			rights := `"kinds":["` + kind + `"],"verbs":["` + verb + `"]`
			put(t, s, "/v1/roles/"+verb, `{"spec":{"rules":{"a":{"namespaces":["shop"],`+rights+`}}}}`, 201)
			run(newBearer(t, s, verb), "apps/web", "", 403, "")
		}
	})
}
