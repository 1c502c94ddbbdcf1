package apiserver

import (
	"encoding/json"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// TestSeries checks whose numbers a server adds up, and who gets them.
func TestSeries(t *testing.T) { bubble(t, testSeries) }

func testSeries(t *testing.T, s *Server, c *client.Client) {
	tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
	s.nodes.Tunnels = tunnels

	const points = 120
	const shop = "/v1/namespaces/shop"

	put(t, s, "/v1/networks/"+api.NetworkName, `{"spec":{"edge":{"nodes":{"role":"edge"}}}}`, 201)
	put(t, s, "/v1/nodes/edge", `{"meta":{"labels":{"role":"edge"}}}`, 201)

	nodes := client.Of(c, api.Nodes)
	for name, verdict := range map[string]api.Verdict{"long-dead": api.VerdictDead, "silent": api.VerdictReady} {
		node := must(nodes.Create(t.Context(), &api.Node{Meta: api.Meta{Name: name}}))(t)
		node.Status.Health = api.NodeHealth{Verdict: verdict, Since: time.Now().Add(-2 * time.Hour)}
		must(nodes.PutPart(t.Context(), node, "health"))(t)
	}

	inner := makeNode(t, c, "inner", "2", "1Gi")
	inner.Status.Capacity = inner.Status.Allocatable
	must(nodes.PutStatus(t.Context(), inner))(t)

	// Both claim requests for the whole hour, and more usage than a machine has.
	for _, node := range []string{"edge", "inner"} {
		tunnels.connectInProcess(node, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			report := make([]series.Sample, 2*series.MaxPoints)
			for i := range report {
				report[i].Machine.Disk = int64(len(node))

				if r.FormValue("traffic") == "route/shop/site" {
					report[i].Traffic = &series.Traffic{Requests: 7}
				}

				if r.FormValue("usage") == "app/shop/web" && node == "inner" {
					report[i].Usage = series.Usage{Pods: 1, CPU: 1 << 60, Memory: 1 << 60}
				}
			}

			_ = json.NewEncoder(w).Encode(report)
		}))
	}

	put(t, s, shop, `{"spec":{"allow":{"hosts":["shop.test"]}}}`, 201)
	put(t, s, shop+"/services/front", `{"spec":{"app":"web","ports":{"http":{"port":80}}}}`, 201)
	put(t, s, shop+"/routes/site", `{"spec":{"service":"front","hosts":["shop.test"]}}`, 201)
	time.Sleep(2 * time.Minute)

	read := func(role, kinds string) (got api.Series) {
		token := pki.NewUserToken()
		put(t, s, "/v1/roles/"+role,
			`{"spec":{"rules":{"r":{"namespaces":["shop"],"kinds":`+kinds+`,"verbs":["read"]}}}}`, 201)
		put(t, s, "/v1/tokens/"+token.ID, `{"spec":{"roles":["`+role+`"],"hash":"`+token.Hash()+`"}}`, 201)

		w := attempt{method: "GET", path: shop + "/routes/site/series"}.send(s, token.Reveal())
		if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || len(got.Points) != points {
			t.Fatalf("got %d %.300s, want %d points", w.Code, w.Body, points)
		}

		return got
	}

	got := read("team", `["routes","pods"]`)
	last := got.Points[points-1]

	if requests := api.Deref(last.Traffic).Requests; requests != 7 {
		t.Errorf("got %d requests, want the 7 of the only edge", requests)
	}

	if want := (api.SeriesUsage{Pods: 1, CPU: 2000, Memory: 1 << 30}); api.Deref(last.Usage) != want {
		t.Errorf("got the usage %+v, want the capacity of the node, %+v", last.Usage, want)
	}

	if early := got.Points[points-10]; early.Traffic != nil || early.Usage != nil {
		t.Errorf("before the namespace existed: got %+v, want no values", early)
	}

	if want := []string{"silent"}; !slices.Equal(got.Unreachable, want) {
		t.Errorf("got the unreachable nodes %q, want %q", got.Unreachable, want)
	}

	if last.Machine != nil {
		t.Errorf("got %+v, want nothing about machines for a route", last.Machine)
	}

	for path, want := range map[string]string{
		"/v1/nodes/edge/series":                             `"disk":4`,
		"/v1/nodes/inner/series?range=168h":                 `"step":"1800s"`,
		"/v1/nodes/inner/series?until=1999-12-30T00:00:00Z": `"step":"300s"`,
		"/v1/nodes/long-dead/series":                        `"unreachable":["long-dead"]`,
		shop + "/routes/site/series?range=24h":              `"unreachable":["long-dead","silent"]`,
	} {
		wantResponse(t, s, ann, "GET", path, "", 200, want)
	}

	for _, query := range []string{"range=169h", "range=-1h", "range=week", "until=yesterday"} {
		wantResponse(t, s, ann, "GET", "/v1/nodes/edge/series?"+query, "", 400, "must be")
	}

	if last := read("routes-only", `["routes"]`).Points[points-1]; last.Usage != nil || last.Traffic == nil {
		t.Errorf("without the permission to read pods: got %+v, want only traffic", last)
	}
}
