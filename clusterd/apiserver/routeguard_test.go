package apiserver

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// wantProblem requires that the plan of a route and its explanation both have a text, or for "" that the plan has no
// warning.
func wantProblem(t *testing.T, s *Server, path, spec, want string) {
	t.Helper()

	_, plan := call(s, system, "POST", path+"/plan", spec)
	_, why := call(s, system, "GET", path+"/why", "")

	if !strings.Contains(plan, want) || !strings.Contains(why, want) ||
		(want == "" && strings.Contains(plan, "warnings")) {
		t.Errorf("got the plan %s and the explanation %s, want %q in both", plan, why, want)
	}
}

// TestRouteTrust checks that only edges get the users and CAs of a route, and nothing else of its secrets.
func TestRouteTrust(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const base = "/v1/namespaces/default/"
		const path = base + "routes/shop"
		const spec = `{"spec":{"hosts":["shop.test"],"service":"web","defaults":{"auth":{"basic_secret":"users"}},
			"tls":{"clients":{"ca":"partners/ca.crt"}}}}`

		hash := "$2y$05$" + strings.Repeat("a", 53)
		authority := must(routecert.NewAuthority())(t)
		edge := state.Identity{Role: state.RoleNode, Name: "edge"}

		put(t, s, "/v1/nodes/edge", `{"meta":{"labels":{"edge":"yes"}}}`, 201)
		put(t, s, "/v1/nodes/inner", `{}`, 201)
		put(t, s, "/v1/networks/cluster", `{"spec":{"edge":{"nodes":{"edge":"yes"}}}}`, 201)

		step(t, "the secret is missing", func() {
			put(t, s, path, spec, 201)
			wantProblem(t, s, path, spec, "the secret in defaults.auth.basic_secret does not exist")

			if _, why := call(s, system, "GET", path+"/why", ""); strings.Contains(why, "users") {
				t.Errorf("got %s, want no name of the secret, which may be a password", why)
			}
		})

		step(t, "the key of the CA is missing", func() {
			put(t, s, base+"configs/partners", `{"spec":{"data":{"other":"text"}}}`, 201)
			wantProblem(t, s, path, spec, "config partners lacks the key in tls.clients.ca")
		})

		step(t, "the secrets also have a plain password and a private key", func() {
			put(t, s, base+"secrets/users", `{"spec":{"data":{"ann":"`+hash+`","db":"root:hunter2"}}}`, 201)

			withPrivateKey := fmt.Sprintf(`{"spec":{"data":{"ca.crt":%q}}}`, authority.Key+authority.Chain)
			put(t, s, base+"secrets/partners", withPrivateKey, 201)
			wantProblem(t, s, path, spec, "line 1 of a value of secret users")
		})

		step(t, "the edge gets only the hash and the certificate", func() {
			_, got := call(s, edge, "GET", path+"/trust", "")
			if !strings.Contains(got, hash) || !strings.Contains(got, "BEGIN CERTIFICATE") {
				t.Errorf("the edge gets %s, want the user and the certificate", got)
			}

			_, why := call(s, system, "GET", path+"/why", "")
			for _, private := range []string{"hunter2", "root", "PRIVATE"} {
				if strings.Contains(got+why, private) {
					t.Errorf("%q is in %s or in %s", private, got, why)
				}
			}
		})

		step(t, "nobody else gets them", func() {
			otherNode := state.Identity{Role: state.RoleNode, Name: "inner"}
			namesake := state.Identity{Role: state.RoleUser, Name: "edge"}

			for _, id := range []state.Identity{otherNode, namesake, system} {
				if code, got := call(s, id, "GET", path+"/trust", ""); code != 403 {
					t.Errorf("%s gets %d %s, want 403", id, code, got)
				}
			}
		})

		step(t, "a corrected secret ends the problem", func() {
			put(t, s, base+"secrets/users", `{"spec":{"data":{"bob":"`+hash+`"}}}`, 200)
			wantProblem(t, s, path, spec, "")
		})
	})
}

func TestPlanOfForwardAuth(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const path = "/v1/namespaces/default/routes/shop"
		const route = `{"spec":{"hosts":["shop.test"],"service":"web","paths":{%s},
			"defaults":{"auth":{"service":"sso/proxy","sign_in":"/oauth2/start"}}}}`
		const service = `{"spec":{"app":"proxy","ports":{"http":{"port":80}},"auth_for":[%q]}}`

		spec := fmt.Sprintf(route, `"/oauth2":{"auth":{"none":true}}`)

		// A team must not learn whether a service exists that it may not use.
		team := newBearer(t, s, "default/deployer")

		var whileMissing string

		step(t, "the login service is missing", func() {
			put(t, s, path, spec, 201)
			wantProblem(t, s, path, spec, "sso/proxy does not exist")
			whileMissing = team.want("POST "+path+"/plan", spec, 200, "")
		})

		step(t, "it permits another namespace", func() {
			put(t, s, "/v1/namespaces/sso", `{}`, 201)
			put(t, s, "/v1/namespaces/sso/services/proxy", fmt.Sprintf(service, "shop"), 201)
			wantProblem(t, s, path, spec, "does not permit namespace default")

			if got := team.want("POST "+path+"/plan", spec, 200, ""); got != whileMissing {
				t.Errorf("got the plan %s, want the same as without the service: %s", got, whileMissing)
			}
		})

		step(t, "it permits the route's namespace", func() {
			put(t, s, "/v1/namespaces/sso/services/proxy", fmt.Sprintf(service, "default"), 200)
			wantProblem(t, s, path, spec, "")
		})

		step(t, "the sign-in page needs a login", func() {
			spec = fmt.Sprintf(route, `"/a":{"allow":["10.0.0.1"]}`)
			put(t, s, path, spec, 200)
			wantProblem(t, s, path, spec, "requires the same login")
		})
	})
}

func TestIneffectiveProtectionsAreRefused(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const route = `{"spec":{"hosts":["shop.test"],"service":"web",%s}}`
		const path = "/v1/namespaces/default/routes/shop"

		for fields, want := range map[string]string{
			`"defaults":{"verify":{}}`:                        "no rule uses TLS",
			`"defaults":{"verify":{},"protocol":"h2c"}`:       "no rule uses TLS",
			`"paths":{"/a":{"allow":["10.0.0.1"]},"/a/b":{}}`: "without its allow",
			`"paths":{"/a":{"deny":["10.0.0.1"]},"/a/b":{}}`:  "without its deny",
		} {
			wantResponse(t, s, system, "PUT", path, fmt.Sprintf(route, fields), 422, want)
		}

		put(t, s, path, fmt.Sprintf(route, `"defaults":{"verify":{},"protocol":"https"}`), 201)
	})
}

func TestDelegatedRoutesReserveNoHost(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const owner = "/v1/namespaces/default/routes/shop"
		const delegate = "/v1/namespaces/billing/routes/shop"
		const delegating = `{"spec":{"hosts":["shop.test"],"service":"web","paths":{"/billing":{"delegate":"billing"}}}}`
		const plain = `{"spec":{"hosts":["shop.test"],"service":"web"}}`
		const outside = `{"spec":{"hosts":["shop.test"],"paths":{"/cart":{"service":"web"}}}}`

		put(t, s, "/v1/namespaces/billing", `{}`, 201)
		put(t, s, "/v1/namespaces/other", `{}`, 201)

		step(t, "without a delegation, billing cannot use the host", func() {
			put(t, s, delegate, plain, 422)
		})

		step(t, "the owner learns that billing has no route yet", func() {
			put(t, s, owner, delegating, 201)
			wantProblem(t, s, owner, delegating, "namespace billing has no route")
		})

		step(t, "a third namespace cannot use the delegation", func() {
			put(t, s, "/v1/namespaces/other/routes/shop", plain, 422)
		})

		step(t, "billing cannot add hosts, set TLS or delegate further", func() {
			put(t, s, delegate, `{"spec":{"hosts":["shop.test","more.test"],"service":"web"}}`, 422)
			put(t, s, delegate, `{"spec":{"hosts":["shop.test"],"service":"web","tls":{"hsts":"1h"}}}`, 422)
			put(t, s, delegate, `{"spec":{"hosts":["shop.test"],"paths":{"/billing":{"delegate":"other"}}}}`, 422)
		})

		step(t, "billing gets one route, whose other paths are a problem", func() {
			put(t, s, delegate, outside, 201)
			put(t, s, delegate+"2", plain, 409)
			wantProblem(t, s, owner, delegating, "")
			wantProblem(t, s, delegate, outside, "only /billing is delegated")
		})

		step(t, "without the owner, billing neither takes over the host nor blocks it", func() {
			mustSucceed(t, client.Of(c, api.Routes).Delete(t.Context(), "default", "shop", ""))
			put(t, s, delegate, plain, 200)
			wantProblem(t, s, delegate, plain, "no route of namespace default delegates")
			put(t, s, owner, delegating, 201)
			wantProblem(t, s, delegate, plain, "")
		})

		step(t, "delegated_by may name a free host, but does not gain it", func() {
			const explicit = `{"spec":{"hosts":["free.test"],"service":"web","delegated_by":"default"}}`
			put(t, s, delegate, explicit, 200)
			put(t, s, delegate, formatRoute("free.test"), 422)
		})
	})
}

func TestStoredOpenRuleIsNamedAndMustBeMended(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const (
			path  = "/v1/namespaces/default/routes/shop"
			route = `{"spec":{"hosts":["shop.test"],"service":"web","paths":{"/a":{"allow":["10.0.0.1"]},%s}}}`
			fix   = `give it allow = ["10.0.0.1"]`
		)

		listOpen := func() []api.Bypass {
			return explain.ListOpenRules(must(client.Of(c, api.Routes).Get(t.Context(), "default", "shop"))(t))
		}

		put(t, s, path, fmt.Sprintf(route, `"/b":{}`), 201)
		editStored(t, s, state.Routes.Key("default", "shop"), `"/b"`, `"/a/b"`) // as an earlier build has stored it

		if got := listOpen(); len(got) != 1 || !strings.Contains(got[0].Fix, fix) {
			t.Errorf("got the open rules %+v, want one with %s", got, fix)
		}

		put(t, s, path, fmt.Sprintf(route, `"/a/b":{}`), 200)
		wantResponse(t, s, system, "PUT", path, fmt.Sprintf(route, `"/a/b":{},"/c":{}`), 422, "without its allow")
		put(t, s, path, fmt.Sprintf(route, `"/a/b":{"allow":["10.0.0.1"]},"/c":{}`), 200)

		if got := listOpen(); got != nil {
			t.Errorf("after the change: got the open rules %+v, want none", got)
		}
	})
}
