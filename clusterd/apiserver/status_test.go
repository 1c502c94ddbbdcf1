package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func readStatus(t *testing.T, s *Server, token, query string) (status api.ClusterStatus, body string) {
	t.Helper()

	w := attempt{method: "GET", path: "/v1/status" + query}.send(s, token)
	if err := json.Unmarshal(w.Body.Bytes(), &status); err != nil || w.Code != http.StatusOK {
		t.Fatalf("got %d %s", w.Code, w.Body)
	}

	return status, w.Body.String()
}

// createAppOn creates an app whose only pod is on a node, and not ready.
func createAppOn(t *testing.T, s *Server, c *client.Client, namespace, node string) {
	t.Helper()

	put(t, s, "/v1/namespaces/"+namespace, `{"spec":{}}`, 201)

	app := newApp("db")
	app.Meta.Namespace = namespace
	must(client.Of(c, api.Apps).Create(t.Context(), app))(t)
	put(t, s, "/v1/namespaces/"+namespace+"/apps/db/status", `{"status":{"observed_generation":1,"desired":1}}`, 200)

	pod := fmt.Sprintf(`{"spec":{"image":"nginx:1","app":"db","node":%q}}`, node)
	put(t, s, "/v1/namespaces/"+namespace+"/pods/db-1", pod, 201)
}

func TestStatusShowsADeadNodeByTheRightsOfTheCaller(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "4", "8Gi")
		put(t, s, "/v1/nodes/w1/health", `{"status":{"health":{"verdict":"ready"}}}`, 200)
		createAppOn(t, s, c, "blog", "w1")
		createAppOn(t, s, c, "shop", "w1")
		put(t, s, "/v1/nodes/w1/health", `{"status":{"health":{"verdict":"dead"}}}`, 200)

		all := must(createToken(s, "all", []api.Rule{rule("*", "*", "read")}))(t)
		team := must(createToken(s, "team", []api.Rule{rule("shop", "apps pods", "read")}))(t)
		machines := must(createToken(s, "machines", []api.Rule{rule("*", "nodes", "read")}))(t)

		for name, test := range map[string]struct{ token, query, problems, states, hidden string }{
			"everything": {
				token:    all,
				problems: "node/w1 is down, which affects blog/db, shop/db",
				states:   "node/w1 failing [], app/blog/db failing [w1], app/shop/db failing [w1]",
			},
			"one namespace": {
				token:    all,
				query:    "?namespace=shop",
				problems: "node/w1 is down, which affects shop/db",
				states:   "node/w1 failing [], app/shop/db failing [w1]",
			},
			"a team": {
				token:    team,
				problems: "app/shop/db is unavailable: it waits for a node that is down",
				states:   "app/shop/db failing []",
				hidden:   "blog waits_for", // like why, it names the node of the team's own pod
			},
			"a team that asks for another": {token: team, query: "?namespace=blog", hidden: "db w1"},
			"only nodes": {
				token:    machines,
				problems: "node/w1 is down",
				states:   "node/w1 failing []",
				hidden:   "blog shop",
			},
		} {
			status, body := readStatus(t, s, test.token, test.query)

			var problems, states []string
			for _, p := range status.Problems {
				problems = append(problems, fmt.Sprint(p.Object, " ", p.Message))
			}

			for _, o := range status.States {
				states = append(states, fmt.Sprint(o.Object, " ", o.State, " ", o.WaitsFor))
			}

			if got := strings.Join(problems, ", "); got != test.problems {
				t.Errorf("%s: got the problems %q, want %q", name, got, test.problems)
			}

			if got := strings.Join(states, ", "); got != test.states {
				t.Errorf("%s: got the states %q, want %q", name, got, test.states)
			}

			for word := range strings.FieldsSeq(test.hidden) {
				if strings.Contains(body, word) {
					t.Errorf("%s: got %s, want no %q", name, body, word)
				}
			}
		}
	})
}

func TestStatusTellsEveryReaderThatThereIsNoEdge(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "4", "8Gi")
		put(t, s, "/v1/namespaces/default/services/web", webService, 201)
		put(t, s, "/v1/namespaces/default/routes/shop", `{"spec":{"hosts":["shop.test"],"service":"web"}}`, 201)
		put(t, s, "/v1/networks/"+api.NetworkName, `{"spec":{"edge":{"nodes":{"edge":"typo"}}}}`, 201)

		for kinds, want := range map[string]api.Ref{
			"nodes routes": api.NetworkRef,
			"routes":       api.Routes.Ref("default", "shop"),
		} {
			token := must(createToken(s, strings.Fields(kinds)[0], []api.Rule{rule("*", kinds, "read")}))(t)

			status, body := readStatus(t, s, token, "")
			if got := status.Problems; len(got) != 1 || got[0].Object != want || got[0].Reason != api.ReasonEdgeDown {
				t.Errorf("reader of %s: got %s, want edge_down of %s", kinds, body, want)
			}

			if !strings.Contains(body, `"name":"shop"},"state":"failing"`) {
				t.Errorf("reader of %s: got %s, want a failing route", kinds, body)
			}
		}
	})
}

func TestStatusShowsARouteWithoutPodsOnce(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const route = "/v1/namespaces/default/routes/shop"

		must(client.Of(c, api.Apps).Create(t.Context(), newApp("web")))(t)
		put(t, s, "/v1/namespaces/default/apps/web/status", `{"status":{"observed_generation":1,"desired":1}}`, 200)
		put(t, s, "/v1/namespaces/default/services/web", webService, 201)
		put(t, s, route, `{"spec":{"hosts":["shop.test"],"service":"web"}}`, 201)
		put(t, s, route+"/status", `{"status":{"reason":"pods_not_ready"}}`, 200)
		put(t, s, route+"/failure",
			`{"status":{"failure":{"since":"2000-01-01T00:00:00Z","app":"web","reason":"no_ready_pods"}}}`, 200)

		for kinds, want := range map[string]api.Ref{
			"apps routes": api.Apps.Ref("default", "web"),
			"routes":      api.Routes.Ref("default", "shop"),
		} {
			token := must(createToken(s, strings.Fields(kinds)[0], []api.Rule{rule("*", kinds, "read")}))(t)

			if status, body := readStatus(
				t,
				s,
				token,
				"",
			); len(status.Problems) != 1 ||
				status.Problems[0].Object != want {
				t.Errorf("reader of %s: got %s, want only a problem of %s", kinds, body, want)
			}
		}
	})
}

func TestStatusHasOnlyTheNotesOfReadableApps(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		for _, namespace := range []string{"blog", "shop"} {
			createAppOn(t, s, c, namespace, "")
			put(t, s, "/v1/namespaces/"+namespace+"/apps/db/status", `{"status":{"killed_at_stop":"main"}}`, 200)
		}

		team := must(createToken(s, "team", []api.Rule{rule("shop", "apps pods", "read")}))(t)

		if status, body := readStatus(t, s, team, ""); len(status.Notes) != 1 || strings.Contains(body, "blog") {
			t.Errorf("got %s, want only the note of namespace shop", body)
		}
	})
}

func TestStatusHasOnlyANoteForARollbackThatEndedWell(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		token := must(createToken(s, "all", []api.Rule{rule("*", "*", "read")}))(t)
		must(client.Of(c, api.Apps).Create(t.Context(), newApp("web")))(t)

		// With contents, the pods use an earlier secret than is declared.
		for contents, problems := range map[string]int{`{}`: 0, `{"secret/db":"new"}`: 1} {
			put(t, s, "/v1/namespaces/default/apps/web/status", fmt.Sprintf(
				`{"status":{"observed_generation":1,"desired":1,"ready":1,`+
					`"history":[{"phase":"rolled_back","ended_at":%q,"contents":%s}]}}`,
				api.Now().Format(time.RFC3339), contents), 200)

			status, body := readStatus(t, s, token, "")
			if len(status.Problems) != problems || len(status.Notes) != 1-problems ||
				!strings.Contains(body, "was rolled back") {
				t.Errorf("got %s, want the rollback once, and %d problems", body, problems)
			}

			report := must(s.CurrentProblems().ListProblems(t.Context()))(t)
			if got := slices.Concat(report.Problems, report.Rollbacks); len(got) != 1 {
				t.Errorf("notifications and the history get %+v, want the rollback", got)
			}
		}
	})
}

func TestNoProblemIsOlderThanItsObject(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		token := must(createToken(s, "all", []api.Rule{rule("*", "*", "read")}))(t)
		created := api.Now()

		put(t, s, "/v1/namespaces/default/routes/web", `{"spec":{"hosts":["web.example.com"],"service":"web"}}`, 201)
		put(t, s, "/v1/namespaces/default/routes/web/status", fmt.Sprintf(
			`{"status":{"certificate":{"issuer":"secret","not_after":%q}}}`,
			created.Add(5*24*time.Hour).Format(time.RFC3339)), 200)
		synctest.Wait() // for the cache
		mustSucceed(t, s.Problems(0).Record(t.Context(), must(s.CurrentProblems().ListProblems(t.Context()))(t)))

		status, body := readStatus(t, s, token, "")
		if !strings.Contains(body, string(api.ReasonCertificateExpiring)) {
			t.Errorf("got %s, want a certificate that expires", body)
		}

		for _, p := range status.Problems {
			if p.Reason == api.ReasonCertificateExpiring && p.Since.Before(created) {
				t.Errorf("got a problem since %s, want none before %s", p.Since, created)
			}
		}
	})
}

func TestStatusHasTheRecordedBeginning(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const app = "/v1/namespaces/default/apps/web/status"

		token := must(createToken(s, "all", []api.Rule{rule("*", "*", "read")}))(t)

		must(client.Of(c, api.Apps).Create(t.Context(), newApp("web")))(t)
		time.Sleep(15 * time.Minute)
		put(t, s, app, `{"status":{"observed_generation":1,"desired":1}}`, 200)
		synctest.Wait() // for the cache

		began := api.Now()

		mustSucceed(t, s.Problems(0).Record(t.Context(), must(s.CurrentProblems().ListProblems(t.Context()))(t)))
		time.Sleep(time.Hour)
		put(t, s, app, `{"status":{"observed_generation":1,"desired":1,"message":"another pod has failed"}}`, 200)

		status, body := readStatus(t, s, token, "")
		if len(status.Problems) != 1 || !status.Problems[0].Since.Equal(began) || !status.States[0].Since.Equal(began) {
			t.Errorf("got %s, want a problem and a state since %s", body, began)
		}

		// A problem that returns continues its period in the history, but it has not lasted all that time.
		for _, ready := range []int{1, 0} {
			time.Sleep(5 * time.Minute)
			put(t, s, app, fmt.Sprintf(`{"status":{"observed_generation":1,"desired":1,"ready":%d}}`, ready), 200)
			synctest.Wait()
			mustSucceed(t, s.Problems(0).Record(t.Context(), must(s.CurrentProblems().ListProblems(t.Context()))(t)))
		}

		returned := api.Now()

		time.Sleep(time.Minute)

		status, body = readStatus(t, s, token, "")
		if len(status.Problems) != 1 || !status.Problems[0].Since.Equal(returned) {
			t.Errorf("got %s, want a problem since %s", body, returned)
		}
	})
}

func TestStatusSharesASearchButShowsEveryWrite(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		token := must(createToken(s, "all", []api.Rule{rule("*", "*", "read")}))(t)

		for i := range 50 {
			must(client.Of(c, api.Apps).Create(t.Context(), newApp(fmt.Sprint("web-", i))))(t)
		}

		readStatus(t, s, token, "")

		before := s.cache.Current().CountScanned()

		for range 3 {
			readStatus(t, s, token, "")
			must(s.CurrentProblems().ListProblems(t.Context()))(t)
		}

		put(t, s, "/v1/namespaces/default/apps/web-0/status", `{"status":{"observed_generation":1,"desired":1}}`, 200)
		readStatus(t, s, token, "?stale=true")

		if got := s.cache.Current().CountScanned() - before; got >= 50 {
			t.Errorf("further callers have scanned %d objects, want no second search", got)
		}

		if status, body := readStatus(t, s, token, ""); len(status.Problems) != 1 {
			t.Errorf("after a write: got %s, want its problem", body)
		}
	})
}

func TestStatusAnswersWithoutAMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := &stalledStore{Store: store.NewMemory()}
		cfg := Config{Name: "s1", Store: st}

		s, stop := run(t, cfg)
		defer s.Close()
		defer stop()

		token := must(createToken(s, "all", []api.Rule{rule("*", "*", "read")}))(t)
		local := must(st.List(t.Context(), store.Range{Prefix: state.Root}))(t)
		restarted := must(NewLastKnownHandler(cfg, local))(t)

		st.isStalled.Store(true)
		time.Sleep(time.Minute)

		for name, h := range map[string]http.Handler{"running": s, "restarted": restarted} {
			for _, query := range []string{"?bypasses=true", "?stale=true"} {
				if code, stale := requestStale(t, h, token, "GET", "/v1/status"+query); code != 200 || stale == nil {
					t.Errorf("%s server, %s: got %d and %v, want a stale answer", name, query, code, stale)
				}
			}
		}
	})
}
