package apiserver

import (
	"encoding/json"
	"net/http"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestResponsesAreSummedAndBounded(t *testing.T) { bubble(t, testResponses) }

func testResponses(t *testing.T, s *Server, c *client.Client) {
	tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
	s.nodes.Tunnels = tunnels

	web := api.Apps.Ref("default", "web")
	cart := api.FailedRequest{Age: 1, Method: "GET", Path: "/cart", Status: 500}

	for name, report := range map[string][]api.Responses{
		"honest": {{Object: web, Revision: "a", Seconds: []api.ResponseCount{{Age: 1, Requests: 3, Failed: 1}}, LastFailure: cart}},
		"hostile": {
			{
				Object:   web,
				Revision: "a",
				Seconds: []api.ResponseCount{
					{Age: 1, Requests: 2, Failed: 100, Spread: 200}, {Age: -1, Requests: -5}, {Age: 1 << 40, Requests: 1},
				},
				LastFailure: api.FailedRequest{Age: 9, Method: "GET"},
				LastRetried: cart,

				UnavailableSeconds: 7,
			},
			{Object: api.Apps.Ref("default", "other"), Seconds: []api.ResponseCount{{Requests: 1}}},
		},
		"hanging": nil,
	} {
		put(t, s, "/v1/nodes/"+name, `{}`, 201)
		tunnels.connectInProcess(name, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if report == nil {
				<-r.Context().Done()
				return
			}

			_ = json.NewEncoder(w).Encode(api.ResponsesAnswer{Items: report})
		}))
	}

	began := time.Now()

	got, _, err := c.ReadResponses(t.Context(), []api.Ref{web})
	if err != nil || time.Since(began) > time.Second {
		t.Fatalf("got the error %v after %s, want an answer within a second", err, time.Since(began))
	}

	sum := []api.ResponseCount{{Age: 1, Requests: 5, Failed: 3, Spread: 2, SpreadFailed: 2}}
	want := map[api.Ref][]api.Responses{web: {
		{Object: web, Revision: "a", Seconds: sum, LastFailure: cart, LastRetried: cart, UnavailableSeconds: 7},
	}}

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("responses (-want +got):\n%s", diff)
	}
}
