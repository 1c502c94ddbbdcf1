package apiserver

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// TestNoPrivilegeEscalation checks that users cannot get more permissions by writing roles and tokens.
func TestNoPrivilegeEscalation(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		put(t, s, "/v1/namespaces/shop", `{}`, 201)
		hash := strings.Repeat("0", 64)
		token := must(createToken(s, "lead", []api.Rule{
			rule("", "roles tokens", "*"),
			rule("shop", "apps services", "read write"),
			rule("shop", "pods", "read logs"),
		}))(t)
		put(t, s, "/v1/roles/strong",
			`{"spec":{"rules":{"r0":{"namespaces":["*"],"kinds":["apps"],"verbs":["read"]}}}}`, 201)
		put(t, s, "/v1/tokens/boss", `{"spec":{"roles":["admin"],"hash":"`+hash+`"}}`, 201)
		put(t, s, "/v1/tokens/strong", `{"spec":{"roles":["strong"],"hash":"`+hash+`"}}`, 201)

		role := func(rules ...api.Rule) string {
			b, _ := json.Marshal(map[string]any{"spec": api.RoleSpec{Rules: nameRules(rules)}})
			return string(b)
		}
		tok := func(spec string) string { return `{"spec":{"hash":"` + hash + `",` + spec + `}}` }
		for _, tc := range []struct{ path, body, want string }{
			{"/v1/roles/dev", role(rule("shop", "apps", "read")), ""},
			{"/v1/roles/dev", role(rule("shop", "apps services", "read write plan"), rule("shop", "pods", "logs")), ""},
			{
				"/v1/roles/dev",
				role(rule("shop", "apps", "delete")),
				`{ namespaces = ["shop"], kinds = ["apps"], verbs = ["delete"] }`,
			},
			{"/v1/roles/dev", role(rule("shop", "apps pods", "write")), `kinds = ["pods"], verbs = ["write"]`},
			{"/v1/roles/dev", role(rule("other", "apps", "read")), `namespaces = ["other"]`},
			{"/v1/roles/dev", role(rule("*", "apps", "read")), `namespaces = ["*"]`},
			{"/v1/roles/dev", role(rule("shop", "*", "read")), `kinds = ["*"]`},
			{"/v1/roles/dev", role(rule("shop", "apps", "*")), `verbs = ["*"]`},
			{"/v1/roles/lead", role(rule("*", "*", "*")), "cannot grant permissions it does not have"},
			{"/v1/tokens/t1", tok(`"roles":["lead"]`), ""},
			{"/v1/tokens/t1", tok(`"roles":["lead"],"description":"again"`), ""},
			{"/v1/tokens/t1", tok(`"roles":["lead","strong"]`), "cannot grant permissions it does not have"},
			{"/v1/tokens/t1", tok(`"roles":["admin"]`), "cannot grant permissions it does not have"},
			{"/v1/tokens/t1", tok(`"role":"node"`), `kinds = ["nodes"], verbs = ["join"]`},
			{"/v1/tokens/t1", tok(`"role":"server"`), `kinds = ["servers"], verbs = ["join"]`},
			// With a new secret for another token, the caller could use the permissions of that token.
			{
				"/v1/tokens/boss",
				tok(`"roles":["admin"],"description":"mine"`),
				"cannot grant permissions it does not have",
			},
			{"/v1/tokens/boss", tok(`"roles":["lead"]`), "cannot grant permissions it does not have"},
			{
				"/v1/tokens/strong",
				tok(`"roles":["strong"],"description":"mine"`),
				"cannot grant permissions it does not have",
			},
		} {
			w := attempt{method: "PUT", path: tc.path, body: tc.body}.send(s, token)
			denied := w.Code == http.StatusForbidden
			if denied != (tc.want != "") || !strings.Contains(w.Body.String(), strings.ReplaceAll(tc.want, `"`, `\"`)) {
				t.Errorf("%s %s: %d %s, want %q", tc.path, tc.body, w.Code, w.Body, tc.want)
			}
		}

		for path, body := range map[string]string{
			"/v1/roles/admin": role(rule("shop", "apps", "read")),
			"/v1/tokens/t2":   tok(`"roles":["none"]`),
			"/v1/tokens/t3":   tok(`"roles":["lead"],"role":"node"`),
			"/v1/tokens/t4":   tok(`"role":"lead"`),
			"/v1/roles/odd1":  role(rule("shop", "nodes", "read")),
			"/v1/roles/odd2":  role(rule("", "apps", "read")),
			"/v1/roles/odd3":  role(rule("shop", "apps", "exec")),
			"/v1/roles/odd4":  role(rule("shop", "App", "read")),
			"/v1/roles/odd5":  role(rule("shop", "apps", "view")),
			"/v1/roles/odd6":  role(rule("shop", "namespaces", "write")),
		} {
			put(t, s, path, body, 422)
		}
	})
}

// TestDeniedErrorsNameTheRule checks that errors name the rule that would allow the request, or the
// namespaces that the token can access.
func TestDeniedErrorsNameTheRule(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		token := must(createToken(s, "ci", []api.Rule{
			rule("shop other", "apps", "read"),
			rule("shop", "pods", "read"),
		}))(t)
		for path, want := range map[string]string{
			"/v1/namespaces/shop/secrets/db": `token ci may not read secrets in shop: it needs a role with the rule { namespaces = ["shop"], kinds = ["secrets"], verbs = ["read"] }`,
			"/v1/apps":                       `token ci may not read apps of all namespaces, only those of other, shop: ask for one namespace, or get a role with the rule { namespaces = ["*"], kinds = ["apps"], verbs = ["read"] }`,
			"/v1/apps?watch=true":            `only those of other, shop`,
			"/v1/services":                   `token ci may not read services of all namespaces: it needs a role with the rule { namespaces = ["*"]`,
			"/v1/nodes":                      `token ci may not read nodes: it needs a role with the rule { kinds = ["nodes"], verbs = ["read"] }`,
			"/v1/namespaces/shop":            `kinds = ["namespaces"], verbs = ["read"]`,
			"/v1/namespaces/default":         `token ci has rights only in namespaces other, shop: use -n other or set CLUSTERD_NAMESPACE=other; in Terraform, set namespace = "other" in the provider block`,
			"/v1/namespaces/default/pods":    `token ci has rights only in namespaces other, shop: use -n other`,
			"/v1/namespaces/other/apps":      "",
		} {
			w := attempt{method: "GET", path: path}.send(s, token)
			var p struct{ Detail string }
			mustSucceed(t, json.Unmarshal(w.Body.Bytes(), &p))

			wantStatus := http.StatusForbidden
			if want == "" {
				wantStatus = http.StatusOK
			}

			if w.Code != wantStatus || !strings.Contains(p.Detail, want) {
				t.Errorf("%s: %d %s, want %s", path, w.Code, p.Detail, want)
			}
		}
	})
}

// TestRoleChangesApplyImmediately checks that a change of a role applies to the next request, and ends
// watches that are no longer allowed.
func TestRoleChangesApplyImmediately(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		put(t, s, "/v1/namespaces/shop", `{}`, 201)
		token := must(createToken(s, "ci", []api.Rule{rule("shop", "apps", "read")}))(t)
		list := attempt{method: "GET", path: "/v1/namespaces/shop/apps"}
		ended := make(chan bool, 1)
		go func() {
			attempt{method: "GET", path: list.path + "?watch=true"}.send(s, token)
			ended <- true
		}()
		time.Sleep(time.Minute)
		// A change that still allows the watch does not end it.
		put(t, s, "/v1/roles/ci",
			`{"spec":{"rules":{"r0":{"namespaces":["*"],"kinds":["apps"],"verbs":["read"]}}}}`, 200)
		time.Sleep(time.Minute)
		synctest.Wait()

		if w := list.send(s, token); w.Code != 200 || len(ended) != 0 {
			t.Fatalf("with more rights: got %d and %d ended watches, want 200 and none", w.Code, len(ended))
		}

		call(s, system, "DELETE", "/v1/roles/ci", "")

		if w := list.send(s, token); w.Code != 403 {
			t.Errorf("without the role: got %d %s, want 403", w.Code, w.Body)
		}

		time.Sleep(2 * reviewInterval)
		synctest.Wait()

		if len(ended) != 1 {
			t.Error("the watch did not end when the role was deleted")
		}

		put(t, s, "/v1/roles/ci",
			`{"spec":{"rules":{"r0":{"namespaces":["shop"],"kinds":["apps"],"verbs":["read"]}}}}`, 201)

		if w := list.send(s, token); w.Code != 200 {
			t.Errorf("with the role again: got %d %s, want 200", w.Code, w.Body)
		}
	})
}

// TestRoleInANamespace checks that a role that is granted for one namespace applies only there, and
// not to cluster-scoped objects.
func TestRoleInANamespace(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for _, ns := range []string{"shop", "other"} {
			put(t, s, "/v1/namespaces/"+ns, `{}`, 201)
		}

		put(
			t,
			s,
			"/v1/roles/auditor",
			`{"spec":{"rules":{"all":{"namespaces":["*"],"kinds":["*"],"verbs":["read"]},"nodes":{"kinds":["nodes"],"verbs":["read"]}}}}`,
			201,
		)
		tokenOf := func(role string) string {
			u := pki.NewUserToken()
			put(t, s, "/v1/tokens/"+u.ID, `{"spec":{"roles":["`+role+`"],"hash":"`+u.Hash()+`"}}`, 201)

			return u.Reveal()
		}

		deployer := tokenOf("shop/" + api.Deployer)
		auditor := tokenOf("shop/auditor")
		const app = `{"spec":{"image":"nginx:1"}}`
		for _, tc := range []struct {
			token, method, path, body string
			want                      int
		}{
			{deployer, "PUT", "/v1/namespaces/shop/apps/web", app, 201},
			{deployer, "DELETE", "/v1/namespaces/shop/apps/web", "", 200},
			{deployer, "GET", "/v1/namespaces/shop", "", 200},
			{deployer, "PUT", "/v1/namespaces/shop", `{"spec":{"quota":{"cpu":"100"}}}`, 403},
			{deployer, "PUT", "/v1/namespaces/other/apps/web", app, 403},
			{deployer, "GET", "/v1/namespaces/other", "", 403},
			{deployer, "GET", "/v1/apps", "", 403},
			{deployer, "GET", "/v1/tokens", "", 403},
			{auditor, "GET", "/v1/namespaces/shop/secrets", "", 200},
			{auditor, "GET", "/v1/namespaces/other/secrets", "", 403},
			{auditor, "GET", "/v1/nodes", "", 403},
		} {
			if w := (attempt{method: tc.method, path: tc.path, body: tc.body}).send(s, tc.token); w.Code != tc.want {
				t.Errorf("%s %s: %d %s, want %d", tc.method, tc.path, w.Code, w.Body, tc.want)
			}
		}

		// Users can grant a role only for the namespaces in which they have it.
		put(t, s, "/v1/roles/lead", `{"spec":{"rules":{"r":{"kinds":["tokens"],"verbs":["read","write"]}}}}`, 201)
		u := pki.NewUserToken()
		put(t, s, "/v1/tokens/"+u.ID, `{"spec":{"roles":["lead","shop/deployer"],"hash":"`+u.Hash()+`"}}`, 201)

		for role, want := range map[string]int{
			"shop/deployer":  201,
			"other/deployer": 403,
			"deployer":       403,
			"shop/nobody":    422,
			"Shop/deployer":  422,
			"/deployer":      422,
		} {
			w := attempt{
				method: "PUT",
				path:   "/v1/tokens/ci" + strings.ToLower(strings.ReplaceAll(role, "/", "-")),
				body:   `{"spec":{"roles":["` + role + `"],"hash":"` + strings.Repeat("0", 64) + `"}}`,
			}.send(s, u.Reveal())
			if w.Code != want {
				t.Errorf("grant role %s: %d %s, want %d", role, w.Code, w.Body, want)
			}
		}
	})
}

func TestRoleThatWritesNamesItsNamespaces(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		must(createToken(s, "shell", []api.Rule{rule("*", "pods", "exec"), rule("", "nodes", "read")}))(t)
		must(createToken(s, "shop-only", []api.Rule{rule("shop", "apps", "write"), rule("", "nodes", "write")}))(t)

		admin := newBearer(t, s, api.RoleAdmin)
		token := func(role, description string) string {
			return `{"spec":{"roles":["` + role + `"],"description":"` + description +
				`","hash":"` + strings.Repeat("0", 64) + `"}}`
		}
		login := func(role, group string) string {
			return `{"spec":{"issuer":"https://id.test","client_id":"cli",
				"rules":{"a":{"claims":{"groups":"` + group + `"},"roles":["` + role + `"]}}}}`
		}

		for role, refusal := range map[string]string{
			"deployer":      "*/deployer",
			"shell":         "*/shell",
			"shop/admin":    "shop/deployer",
			"*/deployer":    "",
			"shop/deployer": "",
			"shop-only":     "",
			"planner":       "",
			"admin":         "",
		} {
			code := http.StatusCreated
			if refusal != "" {
				code = http.StatusUnprocessableEntity
			}

			admin.want("PUT /v1/tokens/new?dry_run=true", token(role, ""), code, refusal)
			admin.want("PUT /v1/logins/new?dry_run=true", login(role, "a"), code, refusal)
		}

		// What is stored keeps its role, but does not pass it on to other people.
		put(t, s, "/v1/tokens/old", token("deployer", ""), 201)
		put(t, s, "/v1/logins/old", login("deployer", "a"), 201)
		admin.want("PUT /v1/tokens/old", token("deployer", "changed"), 200, "")
		admin.want("PUT /v1/logins/old", strings.Replace(login("deployer", "a"), "cli\"", "cli2\"", 1), 200, "")
		admin.want("PUT /v1/logins/old", login("deployer", "b"), 422, "*/deployer")

		// The prefix takes no right away, not even those outside of namespaces.
		newBearer(t, s, "*/shell").want("GET /v1/nodes", "", 200, "")
		newBearer(t, s, "*/deployer").want("GET /v1/apps", "", 200, "")
	})
}

func TestLogLinesInAStatusNeedTheRightToLogs(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const (
			line = "the password is sesame"
			apps = "/v1/namespaces/default/apps"
			spec = `{"spec":{"image":"nginx:1"}}`
		)

		cause := &api.Cause{Reason: api.ReasonCrashLoop, Message: "it crashes", Log: []string{line}}

		app := writeApp(t, c, `{"image":"nginx:1"}`)
		app.Status.ObservedGeneration = 1
		app.Status.Rollout = api.Rollout{Number: 1, Generation: 1, Phase: api.RolloutFailed, Cause: cause}
		must(client.Of(c, api.Apps).PutStatus(t.Context(), app))(t)

		writer := must(createToken(s, "writer", []api.Rule{rule("default", "apps pods", "read write")}))(t)
		planner := newBearer(t, s, "default/planner", "other/deployer")
		deployer := newBearer(t, s, "default/deployer")

		failed := api.Finding{Object: api.Jobs.Ref("default", "dump"), Reason: api.ReasonJobFailed, Since: api.Now()}
		failed.Message = cause.Message
		failed.Detail = line
		mustSucceed(t, s.Problems(0).Record(t.Context(), explain.Report{Problems: []api.Finding{failed}}))

		for _, path := range []string{"/v1/problems", apps, apps + "/web", apps + "/web/why"} {
			request := "GET " + path
			deployer.want(request, "", 200, line)

			if got := planner.want(request, "", 200, cause.Message); strings.Contains(got, line) {
				t.Errorf("%s: got %s, want no log line", request, got)
			}
		}

		got := bearer{t, s, writer}.want("PUT "+apps+"/web", spec, 200, cause.Message)
		if strings.Contains(got, line) {
			t.Errorf("write: got %s, want no log line", got)
		}

		watched := make(chan string, 1)
		go func() { watched <- planner.want("GET "+apps+"?watch=true", "", 200, "it crashes again") }()

		synctest.Wait()

		app = must(client.Of(c, api.Apps).Get(t.Context(), "default", "web"))(t)
		app.Status.Rollout.Cause.Message = "it crashes again"
		must(client.Of(c, api.Apps).PutStatus(t.Context(), app))(t)
		synctest.Wait()
		call(s, system, "DELETE", "/v1/roles/planner", "") // this ends the watch

		if got := <-watched; strings.Contains(got, line) {
			t.Errorf("watch: got %s, want no log line", got)
		}
	})
}

// TestDeployerRoleIsCreatedOnce checks that the role is created with the cluster. If
// it was deleted, it is not created again, because tokens may still name it.
func TestDeployerRoleIsCreatedOnce(t *testing.T) {
	const role = "/v1/roles/" + api.Deployer
	set := must(keys.New("test"))(t)
	for name, tc := range map[string]struct {
		before func(t *testing.T, s *Server)
		want   int
	}{
		"new":     {func(*testing.T, *Server) {}, 200},
		"deleted": {func(_ *testing.T, s *Server) { call(s, system, "DELETE", role, "") }, 404},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				memory := store.NewMemory()
				defer memory.Close()

				s, stop := run(t, Config{Name: "s1", Keys: set, Store: memory})
				tc.before(t, s)
				stop()
				s, stop = run(t, Config{Name: "s1", Keys: set, Store: memory})
				defer stop()

				if code, got := call(s, system, "GET", role, ""); code != tc.want {
					t.Errorf("after a restart: %d %s, want %d", code, got, tc.want)
				}
			})
		})
	}
}
