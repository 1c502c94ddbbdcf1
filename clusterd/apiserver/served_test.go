package apiserver

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	servedAnswer    = `{"served":true}`
	unwrittenAnswer = `{"served":false}`
)

// newServedCheck returns a function that requires an answer of GET …/served after a time. Its token may read
// only the given kinds.
func newServedCheck(t *testing.T, s *Server, kinds ...string) func(object, want string, after time.Duration) {
	rule := api.Rule{Namespaces: []string{"default"}, Kinds: kinds, Verbs: []string{"read"}}
	token := must(createToken(s, strings.Join(kinds, "-"), []api.Rule{rule}))(t)

	return func(object, want string, after time.Duration) {
		t.Helper()

		start := time.Now()
		got := sendRequest(s, nil, token, "GET", "/v1/namespaces/default/"+object+"/served").Body.String()

		if took := time.Since(start); strings.TrimSpace(got) != want || took.Truncate(time.Second) != after {
			t.Errorf("%s: got %s after %s, want %s after %s", object, got, took, want, after)
		}
	}
}

func TestServedWaitsForProxies(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		s.nodes.Tunnels = &fakeTunnels{nodes: map[string]*http.Client{"slow": nil, "dead": nil}}
		expect := newServedCheck(t, s, "services", "pods")
		slow := connectProxy(t, s, "slow") // it has just connected, and not reported yet

		connectProxy(t, s, "dead").report(1)

		for _, name := range []string{"slow", "dead", "disconnected"} {
			node := makeNode(t, c, name, "1", "1Gi")

			if name == "dead" {
				node.Status.Health.Verdict = api.VerdictDead
				must(client.Of(c, api.Nodes).PutPart(t.Context(), node, "health"))(t)
			}
		}

		service := must(client.Of(c, api.Services).Create(t.Context(), newService("web", 0)))(t)
		expect("services/web", unwrittenAnswer, 10*time.Second)

		service.Status.ObservedGeneration = 1
		must(client.Of(c, api.Services).PutStatus(t.Context(), service))(t)

		revision := putSlice(t, c, api.EndpointsSpec{Service: "web"})
		expect("services/web", `{"served":false,"waiting":1,"nodes":["slow"]}`, 10*time.Second)

		// The hung node delays no further request. Its name needs the permission to read pods.
		newServedCheck(t, s, "services")("services/web", `{"served":false,"waiting":1}`, 0)

		slow.report(revision)

		revision = putSlice(t, c, api.EndpointsSpec{Service: "web", ServiceRevision: 1})
		time.AfterFunc(3*time.Second, func() { slow.report(revision) })
		expect("services/web", servedAnswer, 3*time.Second)
	})
}

func putSlice(t *testing.T, c *client.Client, spec api.EndpointsSpec) (revision int64) {
	slice := &api.Endpoints{Meta: api.Meta{Namespace: "default", Name: "web-0"}, Spec: spec}
	return must(client.Of(c, api.EndpointSlices).Put(t.Context(), slice))(t).Meta.Revision
}

func TestServedWaitsForEndpointsOfApp(t *testing.T) {
	for name, spec := range map[string]api.EndpointsSpec{"own name": {App: "web"}, "service": {Service: "web"}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, c *client.Client) {
				ctx := t.Context()
				pods := client.Of(c, api.Pods)
				expect := newServedCheck(t, s, "apps")

				app := &api.App{Meta: api.Meta{Namespace: "default", Name: "web"}}
				app.Spec.Image = "nginx:1"
				must(client.Of(c, api.Apps).Create(ctx, app))(t)

				if spec.Service != "" {
					service := must(client.Of(c, api.Services).Create(ctx, newService("web", 0)))(t)
					service.Status.ObservedGeneration = 1
					must(client.Of(c, api.Services).PutStatus(ctx, service))(t)
				}

				pod := makePod(t, c, "web-1", "10m", "16Mi")
				pod.Spec.App = "web"
				pod = must(pods.Put(ctx, pod))(t)

				expect("apps/web", servedAnswer, 0)

				for _, isReady := range []bool{true, false} {
					pod.Status = api.PodStatus{Phase: api.PhaseRunning, Ready: isReady, IP: "10.244.0.2"}
					pod = must(pods.PutStatus(ctx, pod))(t)
					spec.Addresses = []api.Endpoint{
						{UID: pod.Meta.UID, IP: pod.Status.IP, Ports: map[string]int{}, Draining: !isReady},
					}

					time.AfterFunc(time.Second, func() { putSlice(t, c, spec) })
					expect("apps/web", servedAnswer, time.Second)
				}
			})
		})
	}
}
