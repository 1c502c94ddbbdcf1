package explain

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/objectlist"
)

// parse returns an object of the namespace shop from its JSON, without the outer braces.
func parse[O api.Any](t *testing.T, o O, name, fields string) O {
	t.Helper()

	text := fmt.Sprintf(`{"meta":{"namespace":"shop","name":%q},%s}`, name, fields)
	if err := json.Unmarshal([]byte(text), o); err != nil {
		t.Fatalf("%s: %v", text, err)
	}

	return o
}

func TestApplyWaitsOnlyForWhatConcernsTheRoute(t *testing.T) {
	const (
		serving  = `"endpoints":1`
		crashing = `"fatal":{"reason":"crash_loop"}`
		failure  = `"failure":{"since":"2026-03-01T00:00:00Z","app":"web"}`
		expiring = `"certificate":{"issuer":"secret","not_after":"2026-03-04T00:00:00Z"}`
	)

	for name, c := range map[string]struct {
		route, service, app, pods string // statuses
		want                      string // the state, and the reason of the first cause
	}{
		"app lacks quota":         {"", serving, `"reason":"quota","refused":{"reason":"quota"}`, `"ready":true`, "healthy"},
		"requests fail":           {failure, serving, `"ready":12`, `"ready":true`, "healthy"},
		"own certificate expires": {expiring, serving, `"ready":12`, `"ready":true`, "healthy certificate_expiring"},
		"many pods crash, and it has no certificate": {
			`"issuance":{"reason":"issuing"}`, serving, `"ready":1`, crashing, "progressing issuing",
		},
		"all pods crash":            {"", "", "", crashing, "failing crash_loop"},
		"pods crash after failures": {failure, "", "", crashing, "failing crash_loop"},
		"pods start":                {"", "", `"rollout":{"phase":"in_progress"}`, "", "progressing pods_not_ready"},
		"paused":                    {"", `"reason":"paused"`, "", "", "paused paused"},
		"paused without its secret": {
			`"issuance":{"reason":"missing_secret"}`, `"reason":"paused"`, "", "", "waiting missing_secret",
		},
	} {
		t.Run(name, func(t *testing.T) {
			route := parse(t, &api.Route{}, "web", `"effective":{"service":"web"},"status":{`+c.route+`}`)
			objects := []api.Any{
				route,
				parse(t, &api.Service{}, "web",
					`"spec":{"app":"web"},"effective":{"ports":{"http":{"port":80}}},"status":{`+c.service+`}`),
				parse(t, &api.App{}, "web", `"effective":{"replicas":12},"status":{`+c.app+`}`),
			}

			for i := range 12 {
				objects = append(
					objects,
					parse(t, &api.Pod{}, fmt.Sprint(i), `"spec":{"app":"web"},"status":{`+c.pods+`}`),
				)
			}

			cluster := Cluster{Objects: objectlist.New(objects...), Now: time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)}
			x := cluster.Explain(route, Inquiry{Edges: api.RouteEdges{Serving: []string{"w1"}}})
			SelectForApply(&x)

			first := slices.Concat(x.Causes, []api.Finding{{}})[0]
			if got := strings.TrimSpace(x.State + " " + string(first.Reason)); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
