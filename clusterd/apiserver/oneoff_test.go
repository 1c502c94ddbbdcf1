package apiserver

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/dryrun"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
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
			"init":[{"name":"chown","mounts":{"/o":{"volume":"own"}}}],"sidecars":{"proxy":{"image":"p:1"}}}}`, 201)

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

// TestOneOffPodsAreLeftOut adds a pod that has a port and fills the node w2. It changes the scrape targets and the
// effects of deleting w1, unless it is a one-off pod.
func TestOneOffPodsAreLeftOut(t *testing.T) {
	for _, oneOff := range []*api.OneOff{nil, {Of: api.Apps.Ref("shop", "web"), Detached: true}} {
		bubble(t, func(t *testing.T, s *Server, c *client.Client) {
			s.Effects().Simulator = dryrun.Simulator{}
			makeShop(t, s, c)
			makeNode(t, c, "w2", "2", "4Gi")
			put(t, s, "/v1/nodes/w2/health", `{"status":{"health":{"verdict":"ready"}}}`, 200)

			admin := bearer{t, s, must(createToken(s, "all", []api.Rule{rule("*", "*", "*"), rule("", "*", "*")}))(t)}
			read := func() []string {
				return []string{
					admin.want("GET /v1/prometheus/targets", "", 200, ""),
					admin.want("POST /v1/effects", `{"changes":[`+proposeChange("Node /w1", "")+`]}`, 200, ""),
				}
			}
			before := read()

			pod := &api.Pod{Meta: api.Meta{Namespace: "shop", Name: "a"}, Spec: api.PodSpec{Node: "w2", OneOff: oneOff}}
			pod.Spec.Container = api.Container{Image: "a:1", Memory: "4000Mi", Ports: map[string]api.Port{"http": "80"}}
			pod = must(client.Of(c, api.Pods).Create(t.Context(), pod))(t)
			pod.Status = api.PodStatus{Phase: api.PhaseRunning, IP: "10.244.1.2", Ready: true}
			must(client.Of(c, api.Pods).PutStatus(t.Context(), pod))(t)

			for i, after := range read() {
				if wantSame := oneOff != nil; (after == before[i]) != wantSame {
					t.Errorf("got %s after %s, want the same: %t", after, before[i], wantSame)
				}
			}
		})
	}
}
