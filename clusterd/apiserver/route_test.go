package apiserver

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func formatRoute(host string) string { return `{"spec":{"service":"web","hosts":["` + host + `"]}}` }

// TestHostReservations creates routes one after the other, and checks which hosts they get.
func TestHostReservations(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for name, hosts := range map[string]string{
			"none": ``,
			"wide": `"*.corp.test"`,
			"shop": `"s.corp.test","*.shared.test"`,
			"blog": `"*.shared.test"`,
		} {
			put(t, s, "/v1/namespaces/"+name, `{"spec":{"allow":{"hosts":[`+hosts+`]}}}`, 201)
		}

		for i, c := range []struct {
			namespace, host string
			want            int
		}{
			{"shop", "s.corp.test", 201},
			{"none", "free.test", 422},
			{"default", "free.test", 201},
			{"default", "free.test", 409},
			{"default", "x.corp.test", 422},
			{"default", "*.test", 422},
			{"wide", "s.corp.test", 422},
			{"wide", "corp.test", 422},
			{"wide", "evilcorp.test", 422},
			{"wide", "*.corp.test", 201},
			{"wide", "x.corp.test", 201},
			{"shop", "*.s.corp.test", 422},
			{"shop", "*.a.shared.test", 201},
			{"blog", "x.a.shared.test", 409},
			{"blog", "*.shared.test", 409},
			{"blog", "b.shared.test", 201},
		} {
			put(t, s, fmt.Sprintf("/v1/namespaces/%s/routes/r%d", c.namespace, i), formatRoute(c.host), c.want)
		}

		const revoked = "/v1/namespaces/shop/routes/r0"
		put(t, s, "/v1/namespaces/shop", `{}`, 200)
		put(t, s, revoked, `{"spec":{"service":"api","hosts":["s.corp.test"]}}`, 422)

		if _, got := call(s, system, "GET", revoked+"/why", ""); !strings.Contains(got, string(api.ReasonHostRevoked)) {
			t.Errorf("the explanation of a route with a revoked host is %s", got)
		}

		put(t, s, "/v1/namespaces/wide/routes/next", formatRoute("s.corp.test"), 409)
		call(s, system, "DELETE", revoked, "")
		put(t, s, "/v1/namespaces/wide/routes/next", formatRoute("s.corp.test"), 201)

		const write = `{"put":{"kind":"Route","meta":{"namespace":"default","name":%q},` +
			`"spec":{"service":"web","hosts":["twice.test"]}}}`

		code, got := call(s, system, "POST", "/v1/batch", fmt.Sprintf(`{"writes":[`+write+`,`+write+`]}`, "a", "b"))
		if code != 409 {
			t.Errorf("a batch with the same host twice: got %d %s, want 409", code, got)
		}

		put(t, s, "/v1/networks/cluster", `{"spec":{"acme":{"email":"ops@example.com"}}}`, 201)
		put(t, s, "/v1/namespaces/default/routes/wild", formatRoute("*.free.test"), 422)
	})
}

// TestPlansOfDNSChallenges plans the zones of the ACME account, and routes with wildcards.
func TestPlansOfDNSChallenges(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const (
			networkPath = "/v1/networks/cluster"
			routePath   = "/v1/namespaces/default/routes/shop"
			network     = `{"spec":{"acme":{"email":"ops@example.com",` +
				`"dns":{"shop.test":{"provider":"rfc2136","secret":{"namespace":"default","name":"dns"}}}}}}`
			explicit = `{"spec":{"service":"web","hosts":["*.shop.test"],"tls":{"issuer":"acme"}}}`
		)

		expect := func(path, body, want string) {
			t.Helper()

			code, got := call(s, system, "POST", path+"/plan", body)
			if code != 200 || strings.Contains(got, "warnings") != (want != "") || !strings.Contains(got, want) {
				t.Errorf("the plan of %s is %d %s, want the warning %q", body, code, got, want)
			}
		}

		expect(routePath, explicit, "acme.dns of the network does not have shop.test")
		expect(networkPath, network, "The secret for zone")

		put(t, s, "/v1/namespaces/default/secrets/dns", `{"spec":{"data":{"key_name":"acme"}}}`, 201)
		expect(networkPath, network, "Secret default/dns needs key_secret")

		put(
			t,
			s,
			"/v1/namespaces/default/secrets/dns",
			`{"spec":{"data":{"key_name":"acme","key_secret":"a2V5"}}}`,
			200,
		)
		expect(networkPath, network, "")

		put(t, s, networkPath, network, 201)
		expect(routePath, explicit, "")
		expect(routePath, formatRoute("*.eu.shop.test"), "")
		expect(routePath, formatRoute("*.workshop.test"), "acme.dns of the network does not have workshop.test")
	})
}

// TestConcurrentHostReservations plans two routes with one host on the same state, as two servers would.
func TestConcurrentHostReservations(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		snap := must(s.cache.Latest(t.Context()))(t)
		for i, name := range []string{"a", "b"} {
			txn := s.admission.Begin(snap, state.Caller{Identity: system})
			in := must(admission.ParseSpec(state.Routes, "default", name, []byte(formatRoute("one.test"))))(t)
			if _, _, err := admission.PutSpec(txn, in, admission.Precondition{}); err != nil {
				t.Fatal(err)
			}

			if _, err := s.store.Commit(t.Context(), txn.Transaction()); (err == nil) != (i == 0) {
				t.Errorf("commit of route %s: %v, want only the first to succeed", name, err)
			}
		}

		var wg sync.WaitGroup // the writes of one server share a transaction
		for i := range 20 {
			wg.Go(func() {
				call(s, system, "PUT", fmt.Sprint("/v1/namespaces/default/routes/r", i), formatRoute("two.test"))
			})
		}

		wg.Wait()

		if routes, _, err := client.Of(c, api.Routes).List(t.Context(), "", nil); len(routes) != 2 {
			t.Errorf("%d routes for two hosts (error %v), want 2", len(routes), err)
		}
	})
}

// TestRouteKeys checks that only edges get private keys, and that those survive a key rotation.
func TestRouteKeys(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = "/v1/namespaces/default/routes/shop"
		put(t, s, path, formatRoute("shop.test"), 201)
		put(t, s, "/v1/nodes/edge", `{"meta":{"labels":{"edge":"yes"}}}`, 201)
		put(t, s, "/v1/nodes/other-edge", `{"meta":{"labels":{"edge":"yes"}}}`, 201)
		put(t, s, "/v1/nodes/inner", `{}`, 201)
		put(t, s, "/v1/networks/cluster", `{"spec":{"edge":{"nodes":{"edge":"yes"}}}}`, 201)
		route := must(client.Of(c, api.Routes).Get(t.Context(), "default", "shop"))(t)

		route.Status.Certificate = &api.Certificate{ID: "x", Issuer: api.IssuerCluster}
		record := &routecert.Record{Pair: api.KeyPair{Key: "PRIVATE KEY"}, Certificate: route.Status.Certificate}
		outdated := *route
		if err := s.Vault(1<<40).Write(t.Context(), route, "x", record); err == nil {
			t.Error("a former leader has written a certificate")
		}

		if err := s.Vault(0).Write(t.Context(), route, "x", record); err != nil {
			t.Fatal(err)
		}

		wantCode(t, s.Vault(0).Write(t.Context(), &outdated, "x", record), api.Precondition)

		_, authority := call(s, system, "GET", api.RouteCAPath, "")
		if code, got := call(s, system, "POST", "/v1/keys/secrets?forget=true", ""); code != 200 {
			t.Fatalf("rotate the keys of secrets: got %d %s, want 200", code, got)
		}

		code, got := call(s, system, "GET", api.RouteCAPath, "")
		if code != 200 || got != authority || strings.Contains(got, "PRIVATE") {
			t.Errorf("after a rotation, the authority is %s, want %s", got, authority)
		}

		for id, want := range map[state.Identity]int{
			{Role: state.RoleNode, Name: "edge"}:  200,
			{Role: state.RoleNode, Name: "inner"}: 403,
			{Role: state.RoleUser, Name: "edge"}:  403,
			system:                                403,
		} {
			code, got := call(s, id, "GET", path+"/certificate", "")
			if code != want || strings.Contains(got, "PRIVATE KEY") != (want == 200) {
				t.Errorf("%s gets %d %s, want %d", id, code, got, want)
			}
		}

		readResetKeys := func(node string) api.ResetKeys {
			var keys api.EdgeKeys

			_, got := call(s, state.Identity{Role: state.RoleNode, Name: node}, "GET", path+"/certificate", "")
			mustSucceed(t, json.Unmarshal([]byte(got), &keys))

			return keys.Reset
		}

		own := readResetKeys("edge")
		other := readResetKeys("other-edge")
		if own != readResetKeys("edge") || own.Node == other.Node || own.External != other.External {
			t.Errorf("got the reset keys %v and %v, want lasting ones that share only the external key", own, other)
		}

		for _, e := range must(s.store.List(t.Context(), store.Range{Prefix: state.Root}))(t).Entries {
			if bytes.Contains(e.Value, []byte("PRIVATE KEY")) {
				t.Errorf("%s has a key in plain text", e.Key)
			}
		}

		_, got = call(s, system, "GET", "/v1/metrics/objects", "")
		if !strings.Contains(got,
			`expiration_timestamp_seconds{namespace="default",route="shop",issuer="cluster"}`) {
			t.Errorf("the metrics lack the certificate:\n%s", got)
		}
	})
}

func TestNodesThatAreSetApartAreNotEdgesByDefault(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const (
			route   = "/v1/namespaces/default/routes/shop"
			tainted = `{"spec":{"taints":{"dedicated":"guests:no_schedule"}}}`
			fix     = `edge = { nodes = { pool = \"spot\" } }`
		)

		checkPlan := func(path, body, want string) {
			t.Helper()

			_, plan := call(s, system, "POST", path+"/plan", body)
			if !strings.Contains(plan, want) || (want == "" && strings.Contains(plan, "warnings")) {
				t.Errorf("%s %s: got the plan %s, want the warning %q", path, body, plan, want)
			}
		}

		checkEdges := func(want ...string) {
			t.Helper()

			for _, node := range []string{"w1", "w2", "spot-1"} {
				code, _ := call(s, state.Identity{Role: state.RoleNode, Name: node}, "GET", route+"/trust", "")
				if (code == 200) != slices.Contains(want, node) {
					t.Errorf("%s gets %d for the users of a route, want only the edges %v", node, code, want)
				}
			}
		}

		checkPlan(route, formatRoute("shop.test"), "") // the machines are still to come
		put(t, s, "/v1/nodepools/spot", `{"spec":{"max_nodes":3}}`, 201)
		checkPlan(route, formatRoute("shop.test"), fix)

		pool := must(client.Of(c, api.NodePools).Get(t.Context(), "", "spot"))(t)
		member := api.AsNodeOf(pool, api.Node{Meta: api.Meta{Name: "spot-1"}})
		must(client.Of(c, api.Nodes).Create(t.Context(), member))(t)
		put(t, s, "/v1/nodes/w1", `{"spec":{"cordoned":true}}`, 201)
		put(t, s, "/v1/nodes/w2", `{}`, 201)
		checkPlan("/v1/nodes/w2", tainted, "") // there is no route yet
		put(t, s, route, formatRoute("shop.test"), 201)

		checkPlan("/v1/nodes/w2", `{"spec":{"drain":{}}}`, "")
		checkPlan("/v1/nodes/w2", tainted, "no longer served by w2")
		put(t, s, "/v1/nodes/w2", tainted, 200)
		checkPlan("/v1/nodes/w1", tainted, fix)
		checkPlan("/v1/networks/cluster", `{"spec":{"edge":{"nodes":{"pool":"typo"}}}}`, "none has the labels")
		checkEdges("w1")

		put(t, s, "/v1/networks/cluster", `{"spec":{"edge":{"nodes":{"pool":"spot"}}}}`, 201)
		checkEdges("spot-1")

		put(t, s, "/v1/nodepools/spot", `{"meta":{"labels":{"edge":"yes"}},"spec":{"max_nodes":3}}`, 200)
		put(t, s, "/v1/nodes/w1", `{"meta":{"labels":{"edge":"yes"}}}`, 200)
		put(t, s, "/v1/networks/cluster", `{"spec":{"edge":{"nodes":{"edge":"yes"}}}}`, 200)
		checkPlan("/v1/nodepools/spot", `{"meta":{"labels":{"edge":"no"}},"spec":{"max_nodes":3}}`, "served by spot-1")
	})
}
