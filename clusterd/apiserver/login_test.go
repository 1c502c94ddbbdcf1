package apiserver

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/logins"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/credentials"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// plainVerifier accepts claims without a signature until they expire. Virtual time does not allow a provider on loopback.
type plainVerifier struct{}

func (plainVerifier) Verify(_ context.Context, _ *api.Login, token, _ string) (api.LoginClaims, error) {
	claims, _ := url.ParseQuery(token) // a malformed token has no exp
	if claims.Get("exp") < time.Now().Format(time.RFC3339) {
		return nil, errors.New("expired")
	}

	return api.LoginClaims(claims), nil
}

// loginTest is a server in virtual time with the login ci.
type loginTest struct {
	t         *testing.T
	server    *Server
	admin     *client.Client
	anonymous *client.Client
	audit     *testAuditor
}

func runLoginTest(t *testing.T, f func(t *testing.T, lt *loginTest)) {
	synctest.Test(t, func(t *testing.T) {
		lt := &loginTest{t: t, audit: &testAuditor{}}

		s, stop := run(t, Config{Audit: lt.audit, Logins: plainVerifier{}})
		defer s.Close()
		defer stop()

		lt.server = s
		lt.admin = client.InProcess(s.InProcess(system))
		lt.anonymous = client.InProcess(s)

		must(createToken(s, "granter", []api.Rule{rule("", "tokens logins", "*"), rule("*", "apps", "read")}))(t)
		lt.putLogin(func(*api.LoginSpec) {})
		f(t, lt)
	})
}

func newCILogin(change func(*api.LoginSpec)) *api.Login {
	spec := api.LoginSpec{
		Issuer:   "https://ci.test",
		Audience: "clusterd",
		Rules: map[string]api.LoginRule{
			"shop":  {Claims: map[string]string{"repository": "acme/shop"}, Roles: []string{"default/deployer"}},
			"infra": {Claims: map[string]string{"repository": "acme/infra"}, Roles: []string{"admin", "deployer"}},
			"iam":   {Claims: map[string]string{"repository": "acme/iam"}, Roles: []string{"granter"}},
		},
	}
	change(&spec)

	return &api.Login{Meta: api.Meta{Name: "ci"}, Spec: spec}
}

func (lt *loginTest) putLogin(change func(*api.LoginSpec)) {
	must(client.Of(lt.admin, api.Logins).Put(lt.t.Context(), newCILogin(change)))(lt.t)
}

// sign returns the ID token of a run, which is valid for five minutes.
func (lt *loginTest) sign(repository string) string {
	expires := time.Now().Add(5 * time.Minute).Format(time.RFC3339)
	return fmt.Sprintf("sub=repo:%s&repository=%[1]s&ref=main&run_id=7&exp=%s", repository, url.QueryEscape(expires))
}

func (lt *loginTest) logIn(repository string) string {
	lt.t.Helper()

	req := api.LoginRequest{Login: "ci", IDToken: lt.sign(repository)}

	return must(lt.anonymous.Login(lt.t.Context(), req))(lt.t).Token
}

// as returns a client with a token.
func (lt *loginTest) as(token string) *client.Client {
	return client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Authorization", "Bearer "+token)
		lt.server.ServeHTTP(w, r)
	}))
}

func (lt *loginTest) whoami(token string) (me api.Me, err error) {
	err = lt.as(token).Call(lt.t.Context(), http.MethodGet, "/v1/me", nil, nil, &me)
	return me, err
}

func TestLoginNamesItsUser(t *testing.T) {
	runLoginTest(t, func(t *testing.T, lt *loginTest) {
		const name = "user:ci:acme/shop#7"

		token := lt.logIn("acme/shop")
		c := lt.as(token)

		if app := must(client.Of(c, api.Apps).Create(t.Context(), newApp("web")))(t); app.Meta.WrittenBy != name {
			t.Errorf("the app was written by %s, want %s", app.Meta.WrittenBy, name)
		}

		wantResponse(t, lt.server, ann, "GET", "/v1/changes", "", 200, `"by":"`+name+`"`)

		_, _, err := client.Of(c, api.Nodes).List(t.Context(), "", nil)
		wantCode(t, err, api.Denied)

		_, err = lt.anonymous.Login(t.Context(), api.LoginRequest{Login: "ci", IDToken: lt.sign("evil/shop")})
		wantError(t, err, api.Denied, "the claim repository is not accepted with [evil/shop]")

		mustSucceed(t, lt.anonymous.Logout(t.Context(), token))

		_, err = lt.whoami(token)
		wantCode(t, err, api.Unauthenticated)

		lines, whole := lt.audit.take()
		for _, want := range []string{
			name + " login Login//ci done", name + " write App/default/web done", " login Login//ci denied 403",
			name + " logout Login//ci done",
		} {
			if !strings.Contains(lines, want) {
				t.Errorf("the audit log lacks %q:\n%s", want, lines)
			}
		}

		if strings.Contains(whole, token) || strings.Contains(whole, "exp=") {
			t.Errorf("the audit log has a secret:\n%s", whole)
		}
	})
}

func TestChangeOfLoginEndsItsTokens(t *testing.T) {
	setRule := func(claims map[string]string, role string) func(*api.LoginSpec) {
		return func(s *api.LoginSpec) {
			maps.Copy(s.Rules["shop"].Claims, claims)
			s.Rules["shop"].Roles[0] = role
		}
	}

	for name, test := range map[string]struct {
		change func(*api.LoginSpec) // nil deletes the login, and creates it again
		isKept bool
	}{
		"another rule removed": {func(s *api.LoginSpec) { delete(s.Rules, "infra") }, true},
		"a claim that it has":  {setRule(map[string]string{"ref": "main"}, "default/deployer"), true},
		"more rights":          {setRule(nil, "admin"), true},
		"a longer ttl":         {func(s *api.LoginSpec) { s.TTL = "2h" }, true},
		"its rule removed":     {func(s *api.LoginSpec) { delete(s.Rules, "shop") }, false},
		"a claim it lacks":     {setRule(map[string]string{"ref": "release"}, "default/deployer"), false},
		"another role":         {setRule(nil, "other/deployer"), false},
		"a shorter ttl":        {func(s *api.LoginSpec) { s.TTL = "5m" }, false},
		"another issuer":       {func(s *api.LoginSpec) { s.Issuer += "/2" }, false},
		"another audience":     {func(s *api.LoginSpec) { s.Audience = "prod" }, false},
		"deleted":              {nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			runLoginTest(t, func(t *testing.T, lt *loginTest) {
				token := lt.logIn("acme/shop")

				if test.change == nil {
					mustSucceed(t, client.Of(lt.admin, api.Logins).Delete(t.Context(), "", "ci", ""))
					test.change = func(*api.LoginSpec) {}
				}

				lt.putLogin(test.change)

				_, err := lt.whoami(token)
				_, renewErr := lt.anonymous.Login(t.Context(), api.LoginRequest{Login: "ci", Renew: token})

				if (err == nil) != test.isKept || (renewErr == nil) != test.isKept {
					t.Errorf("got %v, and for a renewal %v, want the token kept: %v", err, renewErr, test.isKept)
				}
			})
		})
	}
}

func TestAuthorOfLoginHoldsItsRoles(t *testing.T) {
	runLoginTest(t, func(t *testing.T, lt *loginTest) {
		write := func(token, role string) error {
			_, err := client.Edit(lt.as(token), api.Logins).DryRun(t.Context(), newCILogin(func(s *api.LoginSpec) {
				s.Rules = map[string]api.LoginRule{"a": {Claims: map[string]string{"sub": "a"}, Roles: []string{role}}}
			}))

			return err
		}

		author := must(createToken(lt.server, "author", []api.Rule{rule("", "logins", "write")}))(t)

		mustSucceed(t, write(author, "author"))
		wantError(t, write(author, "admin"), api.Denied, "cannot grant permissions")
		wantError(t, write(author, "shop/deployer"), api.Denied, "cannot grant permissions")
		wantError(t, write(lt.logIn("acme/iam"), "granter"), api.Denied, "for a limited time")
		mustSucceed(t, write(lt.logIn("acme/infra"), "admin"))
	})
}

func TestTokensEndWithTheLoginOfTheirAuthor(t *testing.T) {
	runLoginTest(t, func(t *testing.T, lt *loginTest) {
		create := func(author string, change func(*api.TokenSpec)) (string, error) {
			secret := pki.NewUserTokenFor("bob")
			token := &api.Token{Meta: api.Meta{Name: secret.ID}}
			token.Spec = api.TokenSpec{Roles: []string{"granter"}, Hash: secret.Hash()}
			change(&token.Spec)

			_, err := client.Of(lt.as(author), api.Tokens).Create(t.Context(), token)

			return secret.Reveal(), err
		}

		forever := func(*api.TokenSpec) {}
		briefly := func(s *api.TokenSpec) { s.ExpiresAt = api.Now().Add(time.Minute) }

		author := lt.logIn("acme/iam")
		child := must(create(author, briefly))(t)
		grandchild := must(create(child, briefly))(t)

		for _, token := range []string{author, grandchild} {
			_, err := create(token, forever)
			wantError(t, err, api.Invalid, "only admins create tokens that last longer")

			if me := must(lt.whoami(token))(t); me.Name != "ci:acme/iam#7" {
				t.Errorf("the token has the name %s, want that of its author", me.Name)
			}
		}

		_, err := lt.anonymous.Login(t.Context(), api.LoginRequest{Login: "ci", Renew: child})
		wantCode(t, err, api.Unauthenticated)

		admin := lt.logIn("acme/infra")
		lasting := must(create(admin, forever))(t)

		_, err = create(admin, func(s *api.TokenSpec) { s.Login = &api.LoginSession{Name: "ci", User: "okta:boss"} })
		wantError(t, err, api.Denied, "only servers write login")

		mustSucceed(t, lt.anonymous.Logout(t.Context(), author))
		mustSucceed(t, lt.anonymous.Logout(t.Context(), admin))

		_, err = lt.whoami(grandchild)
		wantError(t, err, api.Unauthenticated, "ended with the login of its author")
		must(lt.whoami(lasting))(t)
	})
}

// TestSessionOutlastsItsTTL checks that a watch stays open for many times the ttl, as in a long apply.
func TestSessionOutlastsItsTTL(t *testing.T) {
	for name, test := range map[string]struct {
		hasFreshIDTokens bool
		lasts            time.Duration
	}{
		"like GitHub": {true, time.Hour},
		"like GitLab": {false, 35 * time.Minute}, // its only ID token expires before the first renewal
	} {
		t.Run(name, func(t *testing.T) {
			runLoginTest(t, func(t *testing.T, lt *loginTest) {
				lt.putLogin(func(s *api.LoginSpec) { s.TTL, s.MaxTTL = "11m", "35m" })

				idToken := lt.sign("acme/shop")
				session := credentials.NewSession(lt.anonymous, "ci", func(context.Context) (string, error) {
					if test.hasFreshIDTokens {
						return lt.sign("acme/shop"), nil
					}

					return idToken, nil
				})

				defer session.Close(t.Context())

				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()

				start := time.Now()
				apps := client.Of(lt.as(must(session.Token(ctx, ""))(t)), api.Apps)

				for _, err := range client.Watch(ctx, apps, "default", nil, 0) {
					if err != nil {
						break
					}
				}

				if got := time.Since(start); got < test.lasts || got > test.lasts+reviewInterval {
					t.Errorf("the watch ended after %s, want %s", got, test.lasts)
				}

				if _, err := session.Token(t.Context(), ""); (err == nil) != test.hasFreshIDTokens {
					t.Errorf("afterwards: got the error %v, want one only without a fresh ID token", err)
				}
			})
		})
	}
}

func TestLoginsAreLimited(t *testing.T) {
	runLoginTest(t, func(t *testing.T, lt *loginTest) {
		other := lt.logIn("acme/infra")
		oldest := lt.logIn("acme/shop")

		for range logins.MaxSubjectTokens {
			time.Sleep(time.Second)
			lt.logIn("acme/shop")
		}

		all, _, err := client.Of(lt.admin, api.Tokens).List(t.Context(), "", client.By("login", "ci"))
		if err != nil || len(all) != logins.MaxSubjectTokens+1 {
			t.Errorf("got %d tokens (%v), want %d and that of another subject", len(all), err, logins.MaxSubjectTokens)
		}

		_, err = lt.whoami(oldest)
		wantCode(t, err, api.Unauthenticated)

		code := 0
		for range 1000 {
			code, _ = call(lt.server, state.Identity{}, "POST", api.LoginPath, `{"login":"ci"}`)
		}

		if code != http.StatusTooManyRequests {
			t.Errorf("after a flood: got status %d, want 429", code)
		}

		renewal := fmt.Sprintf(`{"login":"ci","renew":%q}`, other)
		wantResponse(t, lt.server, state.Identity{}, "POST", api.LoginPath, renewal, 200, "acme/infra")
	})
}

// TestRenewalsAreLimited checks that more tokens do not give a subject more writes.
func TestRenewalsAreLimited(t *testing.T) {
	runLoginTest(t, func(t *testing.T, lt *loginTest) {
		renew := func(token string) int {
			code, _ := call(lt.server, state.Identity{}, "POST", api.LoginPath, `{"login":"ci","renew":"`+token+`"}`)
			return code
		}

		first, second, other := lt.logIn("acme/shop"), lt.logIn("acme/shop"), lt.logIn("acme/infra")

		for range 1000 {
			if renew(first) != http.StatusOK {
				break
			}
		}

		if own, others := renew(second), renew(other); own != http.StatusTooManyRequests || others != http.StatusOK {
			t.Errorf("after a flood: got status %d for its subject and %d for another, want 429 and 200", own, others)
		}
	})
}

func TestLoginRuleWithoutTenant(t *testing.T) {
	runIssuingCluster(t, func(c issuingCluster) {
		login := func(issuer string) string {
			return `{"spec":{"issuer":"` + issuer + `","audience":"clusterd",
				"rules":{"a":{"claims":{"app":"runner"},"roles":["shop/deployer"]}}}}`
		}

		wantResponse(c.T, c.server, system, "PUT", "/v1/logins/a", login(issuerURL), 422, "pods of all namespaces")
		wantResponse(c.T, c.server, system, "PUT", "/v1/logins/a", login("https://ci.test"), 422, "add the claim iss")

		own := strings.Replace(login("https://ci.test"), `"runner"`, `"runner","iss":"https://ci.test"`, 1)
		put(c.T, c.server, "/v1/logins/a", own, 201)

		// A login that an earlier version has stored can still be changed.
		editStored(c.T, c.server, state.KindOf(api.Logins).Key("", "a"), `,"iss":"https://ci.test"`, "")
		put(c.T, c.server, "/v1/logins/a", strings.Replace(login("https://ci.test"), `"clusterd"`, `"prod"`, 1), 200)
	})
}

func TestLoginRuleForABranchNamesItsEvent(t *testing.T) {
	const (
		github = "https://token.actions.githubusercontent.com"
		gitlab = "https://gitlab.acme.test"
	)

	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for _, test := range []struct{ issuer, claims, missing string }{
			{github, `"repository":"acme/shop","ref":"refs/heads/main"`, "event_name"},
			{github + "/acme", `"sub":"repo:acme/shop:ref:refs/heads/main"`, "event_name"},
			{github, `"repository":"acme/shop","ref":"refs/heads/main","event_name":"push"`, ""},
			{github, `"repository":"acme/shop","ref":"refs/tags/v*"`, ""},
			{gitlab, `"project_path":"acme/shop","ref":"main"`, "ref_protected"},
			{gitlab, `"project_path":"acme/shop","ref":"main","ref_type":"branch"`, ""},
		} {
			code := http.StatusCreated
			if test.missing != "" {
				code = http.StatusUnprocessableEntity
			}

			body := `{"spec":{"issuer":"` + test.issuer + `","audience":"clusterd",
				"rules":{"a":{"claims":{` + test.claims + `},"roles":["shop/deployer"]}}}}`
			wantResponse(t, s, system, "PUT", "/v1/logins/a?dry_run=true", body, code, test.missing)
		}
	})
}

func TestPrefixForAllNamespacesEndsNoToken(t *testing.T) {
	runLoginTest(t, func(t *testing.T, lt *loginTest) {
		lt.putLogin(func(s *api.LoginSpec) { s.Rules["shop"].Roles[0] = "deployer" })
		token := lt.logIn("acme/shop")

		lt.putLogin(func(s *api.LoginSpec) { s.Rules["shop"].Roles[0] = "*/deployer" })
		must(lt.whoami(token))(t)
	})
}
