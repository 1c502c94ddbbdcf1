package apiserver

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	pauseRequest  = `{"status":{"intent":{"paused":true}}}`
	resumeRequest = `{"status":{}}`
)

func TestTeamsPauseOnlyTheirNamespace(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNamespace(t, c, "shop", api.NamespaceSpec{})
		put(t, s, "/v1/roles/pause",
			`{"spec":{"rules":{"a":{"namespaces":["shop"],"kinds":["namespaces"],"verbs":["read","pause"]}}}}`, 201)

		newBearer(t, s, "shop/planner").want("PUT /v1/namespaces/shop/intent", pauseRequest, 403, "may not pause")

		for _, role := range []string{"shop/deployer", "pause"} {
			team := newBearer(t, s, role)
			team.want("PUT /v1/namespaces/default/intent", pauseRequest, 403, "")
			team.want("PUT /v1/namespaces/shop", `{"spec":{"quota":{}}}`, 403, "")

			for _, request := range []string{pauseRequest, pauseRequest, resumeRequest, resumeRequest} {
				team.want("PUT /v1/namespaces/shop/intent", request, 200, "")
			}
		}

		changes, _ := listChanges(t, s, newBearer(t, s, "shop/deployer").token, "?namespace=shop")

		var verbs []string
		for _, line := range changes {
			verbs = append(verbs, strings.Fields(line)[0])
		}

		if got, want := strings.Join(verbs, " "), "resume pause resume pause"; !strings.HasPrefix(got, want) {
			t.Errorf("got the changes %q, want %q", got, want)
		}
	})
}

func TestPauseNeedsAllServers(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		older := &api.Server{Meta: api.Meta{Name: "s2"}, Spec: api.ServerSpec{Address: "10.0.0.2:7443"}}
		must(client.Of(c, api.Servers).Create(t.Context(), older))(t)
		mustSucceed(t, admission.RegisterFields(t.Context(), s.store, "s2"))
		editStored(t, s, state.FieldsPrefix+"s2", "NamespaceIntent", "Other")

		wantResponse(t, s, system, "PUT", "/v1/namespaces/default/intent", pauseRequest, 409, "upgrade all servers")
	})
}

func TestPodCannotPauseItsOwnNamespace(t *testing.T) {
	runIssuingCluster(t, func(c issuingCluster) {
		put(c.T, c.server, "/v1/logins/pods", `{"spec":{"issuer":"`+issuerURL+`","audience":"clusterd",
			"rules":{"a":{"claims":{"sub":"shop/app/runner"},"roles":["*/deployer"]}}}}`, 201)

		template := api.PodTemplate{Identities: map[string]api.Identity{"api": {Audience: "clusterd"}}}
		c.createPod("runner", api.PodSpec{App: "runner", PodTemplate: template})

		request := api.LoginRequest{Login: "pods", IDToken: c.getTokens("runner")["api"]}
		pod := bearer{c.T, c.server, must(c.client.Login(c.Context(), request))(c.T).Token}

		pod.want("PUT /v1/namespaces/shop/intent", pauseRequest, 409, "its own pod runner")
		pod.want("PUT /v1/namespaces/default/intent", pauseRequest, 200, "")
	})
}

// Nodes get only some changes of a service's status, and edges choose their page by this one.
func TestNodesLearnThatAServiceIsPaused(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")
		must(client.Of(c, api.Services).Create(t.Context(), newService("web", 0)))(t)
		batches := watchAsNode(t, s)

		for _, reason := range []string{"paused", "pods_not_ready"} {
			wantResponse(t, s, system, "PUT", "/v1/namespaces/default/services/web/status",
				`{"status":{"reason":"`+reason+`"}}`, 200, "")

			if got := <-batches; got != "services" {
				t.Errorf("%s: got the batch %q, want services", reason, got)
			}
		}
	})
}
