package apiserver

import (
	"encoding/json"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// TestMe checks what callers of each role learn about themselves. None of them is denied, not even
// a token without any permission.
func TestMe(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		s.authenticator.cluster = api.MyCluster{Name: "prod", Version: "1.2.3"}
		ca := useTestCA(t, s)
		put(t, s, "/v1/namespaces/shop", `{}`, 201)
		put(t, s, "/v1/nodes/w1", `{"spec":{}}`, 201)
		put(t, s, "/v1/servers/s1", `{"spec":{"address":"10.0.0.1:7443"}}`, 201)
		expires := api.Now().Add(time.Hour)
		u := pki.NewUserToken()
		u.ID = "boss"
		put(t, s, "/v1/tokens/boss",
			`{"spec":{"roles":["admin"],"expires_at":"`+expires.Format(time.RFC3339Nano)+`","hash":"`+u.Hash()+`"}}`,
			201)
		synctest.Wait() // until the cache has the node and the server
		all := []string{"default", "shop"}
		shop := rule("shop", "apps pods", "read logs")

		later := rule("later", "apps", "read")
		writer := rule("*", "apps", "write")
		operator := api.Rule{Kinds: []string{"nodes"}, Verbs: []string{"read"}}
		for name, test := range map[string]struct {
			rules []api.Rule
			want  api.Me
		}{
			"shop":     {[]api.Rule{shop}, api.Me{Namespaces: []string{"shop"}}},
			"later":    {[]api.Rule{later, shop}, api.Me{Namespaces: []string{"later", "shop"}}},
			"auditor":  {[]api.Rule{rule("*", "*", "read")}, api.Me{Namespaces: all, ClusterScope: true}},
			"writer":   {[]api.Rule{writer}, api.Me{Namespaces: []string{}}},
			"operator": {[]api.Rule{operator}, api.Me{Namespaces: []string{}, ClusterScope: true}},
		} {
			token := must(createToken(s, name, test.rules))(t)
			test.want.Name = name
			test.want.Identity = "user:" + name
			test.want.Rules = test.rules
			checkMe(t, test.want, attempt{method: "GET", path: "/v1/me"}.send(s, token).Body.Bytes())
		}

		none := must(createToken(s, "none", []api.Rule{shop}))(t)
		call(s, system, "DELETE", "/v1/roles/none", "")
		checkMe(t, api.Me{Name: "none", Identity: "user:none", Rules: api.Rights{}, Namespaces: []string{}},
			attempt{method: "GET", path: "/v1/me"}.send(s, none).Body.Bytes())
		checkMe(t, api.Me{
			Name:         "boss",
			Identity:     "user:boss",
			ExpiresAt:    expires,
			Admin:        true,
			Rules:        api.AllRights(),
			Namespaces:   all,
			ClusterScope: true,
		},
			attempt{method: "GET", path: "/v1/me"}.send(s, u.Reveal()).Body.Bytes())

		_, socket := call(s, state.Identity{Role: state.RoleUser, Name: "root"}, "GET", "/v1/me", "")
		checkMe(
			t,
			api.Me{
				Name:         "root",
				Identity:     "user:root",
				Admin:        true,
				Rules:        api.AllRights(),
				Namespaces:   all,
				ClusterScope: true,
			},
			[]byte(socket),
		)

		for _, id := range []pki.ID{{Role: pki.Node, Name: "w1"}, {Role: pki.Server, Name: "s1"}} {
			conn := newTLSState(t, ca, id)
			want := api.Me{
				Name:         id.Name,
				Identity:     string(id.Role) + ":" + id.Name,
				ExpiresAt:    conn.PeerCertificates[0].NotAfter,
				Rules:        api.Rights{},
				Namespaces:   all,
				ClusterScope: true,
			}
			if id.Role == pki.Server {
				want.Namespaces = []string{}
			}

			checkMe(t, want, sendRequest(s, conn, "", "GET", "/v1/me").Body.Bytes())
		}

		if w := (attempt{method: "GET", path: "/v1/me"}).send(s, pki.NewUserToken().Reveal()); w.Code != 401 {
			t.Errorf("unknown token: got %d %s, want 401", w.Code, w.Body)
		}
	})
}

func checkMe(t *testing.T, want api.Me, body []byte) {
	t.Helper()

	var got api.Me

	err := json.Unmarshal(body, &got)
	want.Cluster = api.MyCluster{ID: got.Cluster.ID, Name: "prod", Version: "1.2.3"}

	if err != nil || got.Cluster.ID == "" || !reflect.DeepEqual(got, want) {
		t.Errorf("got %s (%v), want %+v", body, err, want)
	}
}
