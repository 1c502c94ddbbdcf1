package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// bearer sends requests with a token.
type bearer struct {
	t     *testing.T
	s     *Server
	token string
}

func newBearer(t *testing.T, s *Server, roles ...string) bearer {
	t.Helper()

	u := pki.NewUserToken()
	put(t, s, "/v1/tokens/"+u.ID, `{"spec":{"roles":["`+strings.Join(roles, `","`)+`"],"hash":"`+u.Hash()+`"}}`, 201)

	return bearer{t, s, u.Reveal()}
}

// want sends a request such as "GET /v1/apps", and returns the body. It must have the code, and contain the text.
func (b bearer) want(request, body string, code int, text string) string {
	b.t.Helper()

	method, path, _ := strings.Cut(request, " ")

	w := attempt{method: method, path: path, body: body}.send(b.s, b.token)
	if w.Code != code || !strings.Contains(w.Body.String(), text) {
		b.t.Errorf("%s %s: got %d %s, want %d with %q", request, body, w.Code, w.Body, code, text)
	}

	return w.Body.String()
}

const (
	previewTemplate = `{"spec":{
		"quota":{"cpu":"1"}, "defaults":{"memory":"64Mi"}, "access":{"from":["rev/*","db/pg"]},
		"allow":{"hosts":["rev.test","*.rev.test"],"root":false}, "previews":{"max":2,"expires_after":"48h"}}}`
	previewOfRev = `{"spec":{"preview_of":"rev"}}`
)

// TestPreviewsGrantNoPrivileges tries what a pipeline could do to get more than the template gives.
func TestPreviewsGrantNoPrivileges(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		put(t, s, "/v1/namespaces/rev", previewTemplate, 201)
		put(t, s, "/v1/namespaces/rev-old", `{"spec":{"allow":{"hosts":["rev-api.rev.test"]}}}`, 201)
		put(t, s, "/v1/namespaces/ops", `{"spec":{"quota":{},"previews":{},"allow":{"privileged":true}}}`, 201)

		// The role planner, which plans every namespace, must not widen what the token writes.
		ci := newBearer(t, s, "rev-*/deployer", "planner")
		for _, tc := range []struct {
			request, body string
			code          int
			text          string
		}{
			{"PUT /v1/namespaces/rev-1", `{}`, 403, "not a preview"},
			{"PUT /v1/namespaces/rev-1?dry_run=true", `{}`, 403, "not a preview"},
			{
				"PUT /v1/namespaces/rev-1",
				`{"spec":{"preview_of":"rev","allow":{"privileged":true}}}`,
				422,
				"spec.allow",
			},
			{"PUT /v1/namespaces/rev-1", `{"spec":{"preview_of":"rev","quota":{}}}`, 422, "spec.quota"},
			{"PUT /v1/namespaces/rev-1", `{"spec":{"preview_of":"rev","access":{}}}`, 422, "spec.access"},
			{"PUT /v1/namespaces/rev-1", `{"spec":{"preview_of":"rev","previews":{}}}`, 422, "spec.previews"},
			{"PUT /v1/namespaces/rev-1", `{"spec":{"preview_of":"rev","expires_after":"49h"}}`, 422, "at most 48h"},
			{"PUT /v1/namespaces/rev-1", `{"spec":{"preview_of":"ops"}}`, 403, "previews of ops"},
			{"PUT /v1/namespaces/rev-old-1", `{"spec":{"preview_of":"rev-old"}}`, 409, "that has previews"},
			{"PUT /v1/namespaces/rev-api", previewOfRev, 409, "of another namespace"},
			{"PUT /v1/namespaces/rev-old", previewOfRev, 403, "not a preview"},
			{"DELETE /v1/namespaces/rev-old", "", 403, ""},
			{"POST /v1/namespaces/rev-old/replacements", `{"claim":"","fingerprint":"a"}`, 403, ""},
			{"PUT /v1/namespaces/rev", previewTemplate, 403, ""},
			{"PUT /v1/namespaces/review", previewOfRev, 403, ""},
			{"POST /v1/batch", `{"writes":[{"put":{"kind":"Namespace","meta":{"name":"rev-1"}}}]}`, 403, ""},

			{"PUT /v1/namespaces/rev-1", previewOfRev, 201, ""},
			{"PUT /v1/namespaces/rev-1", `{}`, 403, "not a preview"},
			{"PUT /v1/namespaces/rev-1", `{"meta":{"labels":{"a":"b"}},"spec":{"preview_of":"rev"}}`, 403, "labels"},
			{"PUT /v1/namespaces/rev-1", `{"spec":{"preview_of":"rev","description":"b"}}`, 200, ""},
			{"POST /v1/namespaces/rev-1/replacements", `{"claim":"","fingerprint":"a"}`, 204, ""},
			{"PUT /v1/namespaces/rev-1/status", `{}`, 403, ""},
			{"PUT /v1/namespaces/rev-1/apps/web", `{"spec":{"image":"a:1","cpu":"2"}}`, 409, "quota"},
			{"PUT /v1/namespaces/rev-1/routes/web", `{"spec":{"hosts":["rev-2.rev.test"],"service":"a"}}`, 422, "may not use"},
			{"PUT /v1/namespaces/rev-1/routes/web", `{"spec":{"hosts":["rev-1.rev.test"],"service":"a"}}`, 201, ""},
			{"PUT /v1/namespaces/rev-2", previewOfRev, 201, ""},
			{"PUT /v1/namespaces/rev-3", previewOfRev, 409, "2 of 2 previews"},
			{"DELETE /v1/namespaces/rev-2", "", 200, ""},
			{"DELETE /v1/namespaces/rev-2?final=true", "", 403, ""},
		} {
			ci.want(tc.request, tc.body, tc.code, tc.text)
		}

		// A role for one name does not get the privileges of a template whose pattern happens to match it.
		newBearer(t, s, "ops-web/deployer").want("PUT /v1/namespaces/ops-web", `{"spec":{"preview_of":"ops"}}`, 403, "")

		pr := newBearer(t, s, "rev-*/planner")
		pr.want("PUT /v1/namespaces/rev-1?dry_run=true", previewOfRev, 200, "")
		pr.want("PUT /v1/namespaces/rev-1", previewOfRev, 403, "")
	})
}

// TestPreviewsFollowTheirTemplate checks what a preview inherits, also after the template has changed.
func TestPreviewsFollowTheirTemplate(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		put(t, s, "/v1/namespaces/rev", previewTemplate, 201)
		put(t, s, "/v1/namespaces/rev-1", `{"spec":{"preview_of":"rev","expires_after":"30h"}}`, 201)

		bound := &api.Access{To: []string{"rev-1/*", "@internet"}}
		want := api.NamespaceSpec{
			PreviewOf:    "rev",
			ExpiresAfter: "30h",
			Quota:        &api.Quota{CPU: "1", Devices: new(0)},
			Defaults:     &api.Defaults{Memory: "64Mi"},
			Access:       &api.Access{From: []string{"rev-1/*", "db/pg"}},
			Allow: &api.Allow{
				Hosts:     []string{"rev-1.rev.test", "*.rev-1.rev.test"},
				Root:      new(false),
				NodePorts: new(false),
				Access:    bound,
			},
		}
		check := func() {
			t.Helper()

			got := must(client.Of(c, api.Namespaces).Get(t.Context(), "", "rev-1"))(t)
			if diff := cmp.Diff(want.WithDefaults(), got.Effective); diff != "" {
				t.Errorf("effective spec (-want +got):\n%s", diff)
			}
		}
		check()

		put(t, s, "/v1/namespaces/rev-1/pods/p", `{"spec":{"image":"a:1"}}`, 201)
		wantResponse(t, s, system, "GET", "/v1/namespaces/rev-1/pods/p", "", 200, `"restricted":true`)
		wantResponse(t, s, system, "GET", "/v1/namespaces/rev-1/pods/p", "", 200, `"preview_of":"rev"`)

		put(t, s, "/v1/namespaces/rev", `{"spec":{"quota":{"cpu":"3"},"previews":{"expires_after":"2h"}}}`, 200)

		want = api.NamespaceSpec{PreviewOf: "rev", ExpiresAfter: "2h", Quota: &api.Quota{CPU: "3", Devices: new(0)}}
		want.Allow = &api.Allow{NodePorts: new(false), Access: bound}
		want.Access = &api.Access{From: api.DefaultSources("rev-1")}

		check()

		put(t, s, "/v1/namespaces/rev", `{"spec":{"previews":{}}}`, 422)
		put(t, s, "/v1/namespaces/rev-1", `{}`, 422)
		put(t, s, "/v1/namespaces/other", previewOfRev, 422)
	})
}

func TestPreviewsGetDevicesAndNodePortsOnlyFromTheirTemplate(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const (
			app     = `{"spec":{"image":"a:1","devices":{"nvidia.com/gpu":1}}}`
			service = `{"spec":{"app":"web","ports":{"http":{"port":80,"node_port":30080}}}}`
		)

		put(t, s, "/v1/namespaces/rev", previewTemplate, 201)
		put(t, s, "/v1/namespaces/rev-1", previewOfRev, 201)

		ci := newBearer(t, s, "rev-*/deployer")
		ci.want("PUT /v1/namespaces/rev-1/apps/web", app, 409, "quota.devices of its template rev")
		ci.want("PUT /v1/namespaces/rev-1/services/web", service, 422, "node_ports = true } on its template rev")

		const generous = `{"spec":{"quota":{"devices":1},"allow":{"node_ports":true},"previews":{}}}`

		put(t, s, "/v1/namespaces/rev", generous, 200)
		ci.want("PUT /v1/namespaces/rev-1/apps/web", app, 201, "")
		ci.want("PUT /v1/namespaces/rev-1/services/web", service, 201, "")
	})
}

// TestPreviewsAreIsolated changes the template of an existing preview, whose deployer then asks for each peer.
func TestPreviewsAreIsolated(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const template = `{"spec":{"quota":{},"previews":{},%s}}`

		put(t, s, "/v1/namespaces/rev", previewTemplate, 201)
		put(t, s, "/v1/namespaces/rev-1", previewOfRev, 201)
		ci := newBearer(t, s, "rev-*/deployer")

		for _, tc := range []struct{ settings, allowed, refused string }{
			{`"allow":{}`, "db rev-1/* outside a.example.com:443", "shop/db rev-2/* */* nodes nodes:443"},
			{`"allow":{}`, "internet 203.0.113.0/24", "10.0.0.5 192.168.0.0/24 0.0.0.0/0 fd00::1"},
			{`"allow":{"access":{"from":["outside"]}}`, "db outside", "shop/db"},
			{`"access":{"to":["shop/db:5432"]}`, "db outside shop/db:5432", "shop/db shop/web"},
			{`"allow":{"access":{"to":["rev/*","shop/db"]}}`, "db shop/db", "outside"},
			{`"allow":{"access":{"to":[]}}`, "", "db outside"},
		} {
			put(t, s, "/v1/namespaces/rev", fmt.Sprintf(template, tc.settings), 200)

			for _, kind := range []string{"apps", "jobs"} {
				const spec = `{"spec":{"image":"a:1","access":{"to":[%q]}}}`

				request := "PUT /v1/namespaces/rev-1/" + kind + "/web?dry_run=true"

				for peer := range strings.FieldsSeq(tc.allowed) {
					ci.want(request, fmt.Sprintf(spec, peer), 201, "")
				}

				for peer := range strings.FieldsSeq(tc.refused) {
					ci.want(request, fmt.Sprintf(spec, peer), 422, "in namespace rev,")
				}
			}
		}

		for _, tc := range []struct {
			path, spec string
			code       int
		}{
			{"apps/a", `{"image":"a:1","host_network":true}`, 422},
			{"services/a", `{"app":"shop/db","all_ports":true}`, 422},
			{"accessgroups/rev-1-namespace0", `{}`, 403},
		} {
			ci.want("PUT /v1/namespaces/rev-1/"+tc.path, `{"spec":`+tc.spec+`}`, tc.code, "")
		}

		var peers []string
		for i := range api.MaxPeers {
			peers = append(peers, fmt.Sprintf(`"shop/a%d"`, i))
		}

		put(t, s, "/v1/namespaces/rev", fmt.Sprintf(template, `"access":{"to":[`+strings.Join(peers, ",")+`]}`), 422)
	})
}

func TestConcurrentPreviewsKeepTheirLimit(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		put(t, s, "/v1/namespaces/rev", previewTemplate, 201)

		var wg sync.WaitGroup
		for i := range 10 {
			wg.Go(func() { call(s, system, "PUT", fmt.Sprint("/v1/namespaces/rev-", i), previewOfRev) })
		}

		wg.Wait()

		all, _, err := client.Of(c, api.Namespaces).List(t.Context(), "", nil)
		if err != nil || len(all) != 4 {
			t.Errorf("got %d namespaces (%v), want default, the template and 2 previews", len(all), err)
		}
	})
}

func TestExpiryIsOnlyForNewNamespaces(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const expiring = `{"spec":{"expires_after":"1h"}}`

		put(t, s, "/v1/namespaces/old", `{}`, 201)
		put(t, s, "/v1/namespaces/old", expiring, 422)
		put(t, s, "/v1/namespaces/default", expiring, 422)
		put(t, s, "/v1/namespaces/new", expiring, 201)
		put(t, s, "/v1/namespaces/new", `{"spec":{"expires_after":"2h"}}`, 200)
		put(t, s, "/v1/namespaces/new", `{}`, 200)
	})
}

// TestPatternsLimitReadsAndGrants checks lists, watches, metrics and grants of a token with a pattern.
func TestPatternsLimitReadsAndGrants(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		create := func(namespaces ...string) {
			for _, ns := range namespaces {
				put(t, s, "/v1/namespaces/"+ns, `{}`, 201)
				put(t, s, "/v1/namespaces/"+ns+"/apps/web", `{"spec":{"image":"a:1"}}`, 201)
			}
		}
		create("qa-1", "qa-secret", "qatar", "shop")
		put(t, s, "/v1/roles/grants", `{"spec":{"rules":{"r":{"kinds":["tokens"],"verbs":["write"]}}}}`, 201)

		ci := newBearer(t, s, "qa-*/deployer", "shop/planner", "grants")
		for _, path := range []string{"/v1/apps", "/v1/namespaces", "/v1/me", "/v1/metrics/objects"} {
			got := ci.want("GET "+path, "", 200, `"qa-1"`)
			if !strings.Contains(got, `"shop"`) || strings.Contains(got, "qatar") {
				t.Errorf("%s: got %s, want shop and not qatar", path, got)
			}
		}

		var me api.Me
		mustSucceed(t, json.Unmarshal([]byte(ci.want("GET /v1/me", "", 200, "")), &me))

		if want := []string{"qa-1", "qa-secret", "shop"}; !slices.Equal(me.Namespaces, want) {
			t.Errorf("got the namespaces %v, want %v", me.Namespaces, want)
		}

		var page api.List[*api.App]
		mustSucceed(t, json.Unmarshal([]byte(ci.want("GET /v1/apps?limit=2", "", 200, "")), &page))

		if got := ci.want("GET /v1/apps?continue="+page.Continue, "", 200, `"shop"`); strings.Contains(got, "qatar") {
			t.Errorf("the second page has qatar: %s", got)
		}

		ci.want("GET /v1/tokens", "", 403, "")

		for role, code := range map[string]int{
			"qa-*/deployer":   201,
			"qa-*/planner":    201,
			"qa-1/deployer":   201,
			"qa-x-*/deployer": 201,
			"qa/deployer":     403,
			"shop-*/planner":  403,
			"deployer":        403,
			"qa*/deployer":    422,
		} {
			body := `{"spec":{"roles":["` + role + `"],"hash":"` + strings.Repeat("0", 64) + `"}}`
			ci.want("PUT /v1/tokens/new?dry_run=true", body, code, "")
		}

		watched := make(chan string, 1)
		go func() { watched <- ci.want("GET /v1/apps?watch=true", "", http.StatusOK, `"qa-2"`) }()

		synctest.Wait()
		create("qa-2", "other")
		time.Sleep(2 * reviewInterval)

		if len(watched) > 0 {
			t.Fatal("the watch has ended although it is still allowed")
		}

		call(s, system, "DELETE", "/v1/roles/planner", "") // the token loses only shop

		if got := <-watched; strings.Contains(got, "qatar") || strings.Contains(got, `"other"`) {
			t.Errorf("the watch has other namespaces: %s", got)
		}
	})
}

// TestPlannerPlansWhatDeployerApplies also checks that its requests change nothing.
func TestPlannerPlansWhatDeployerApplies(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		put(t, s, "/v1/namespaces/shop", `{"spec":{"allow":{"hosts":["a.test"]}}}`, 201)

		deployer := newBearer(t, s, "shop/deployer")
		planner := newBearer(t, s, "shop/planner")

		for plural, spec := range map[string]string{
			"apps":     `{"image":"a:1"}`,
			"jobs":     `{"image":"a:1"}`,
			"services": `{"app":"a","ports":{"http":{"port":80}}}`,
			"routes":   `{"hosts":["a.test"],"service":"a"}`,
			"configs":  `{"data":{"a":"1"}}`,
			"secrets":  `{"data":{"a":"1"}}`,
			"volumes":  `{"size":"1Gi","deletion_protection":false}`,
		} {
			path := "/v1/namespaces/shop/" + plural + "/a"
			body := `{"spec":` + spec + `}`

			planner.want("PUT "+path+"?dry_run=true", body, 201, "")
			planner.want("PUT "+path, body, 403, "")
			deployer.want("PUT "+path, body, 201, "")
			planner.want("DELETE "+path+"?dry_run=true", "", 200, "")
			planner.want("DELETE "+path, "", 403, "")
			planner.want("GET "+path, "", 200, "")
		}

		planner.want("GET /v1/namespaces/shop/pods/a/logs", "", 403, "")
	})
}

// TestPlansConfirmNoGuess checks that a right and a wrong guess of a secret get the same response.
func TestPlansConfirmNoGuess(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const path = "/v1/namespaces/default/secrets/pin"

		stored := put(t, s, path, `{"spec":{"data":{"pin":"1234"}}}`, 201)
		guess := func(b bearer, pin string) string {
			body := `{"spec":{"data":{"pin":"` + pin + `"}}}`
			return b.want("PUT "+path+"?dry_run=true", body, 200, "") + b.want("POST "+path+"/plan", body, 200, "")
		}

		planner := newBearer(t, s, "default/planner")
		if right, wrong := guess(planner, "1234"), guess(planner, "4321"); right != wrong {
			t.Errorf("the right guess gets\n%s\nand a wrong one\n%s", right, wrong)
		}

		if got := guess(newBearer(t, s, "default/deployer"), "1234"); !strings.Contains(got, stored.Spec.Hash) {
			t.Errorf("a deployer gets %s, want the hash %s", got, stored.Spec.Hash)
		}
	})
}

// TestVersionsOfKeysConfirmNoGuess checks that nobody can get the version of a password by storing it elsewhere: in
// another key, secret, namespace or cluster.
func TestVersionsOfKeysConfirmNoGuess(t *testing.T) {
	versions := map[string]bool{}

	for range 2 {
		bubble(t, func(t *testing.T, s *Server, c *client.Client) {
			put(t, s, "/v1/namespaces/shop", `{"spec":{}}`, 201)

			for _, id := range [][2]string{{"default", "a"}, {"default", "b"}, {"shop", "a"}} {
				secret := must(client.Of(c, api.Secrets).Put(t.Context(), &api.Secret{
					Meta: api.Meta{Namespace: id[0], Name: id[1]},
					Spec: api.SecretSpec{Data: map[string]string{"pin": "1234", "same": "1234"}},
				}))(t)

				for _, version := range secret.Effective.KeyVersions {
					versions[version] = true
				}
			}
		})
	}

	if len(versions) != 12 {
		t.Errorf("got %d different versions of one value, want 12", len(versions))
	}
}

// TestHashNamesOnlyOwnVersions checks that a hash cannot spell the name of another secret's version, which would
// let a planner compare secrets.
func TestHashNamesOnlyOwnVersions(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		other := put(t, s, "/v1/namespaces/default/secrets/db-prod", `{"spec":{"data":{"pin":"1234"}}}`, 201)
		planner := newBearer(t, s, "default/planner")

		for _, hash := range []string{"prod-" + other.Spec.Hash, strings.Repeat("a", 100)} {
			body := `{"spec":{"hash":"` + hash + `"}}`
			planner.want("PUT /v1/namespaces/default/secrets/db?dry_run=true", body, 422, "spec.hash")
		}
	})
}

// credentialsRecorder is a registry that sends the passwords that it gets to a channel.
type credentialsRecorder chan string

func (r credentialsRecorder) Digest(_ context.Context, _, _, password string) (string, error) {
	r <- password
	return "sha256:" + strings.Repeat("a", 64), nil
}

// TestPlansSendSecretsOnlyToTheirRegistry checks that a planner cannot have a secret sent to its own registry.
func TestPlansSendSecretsOnlyToTheirRegistry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		passwords := make(credentialsRecorder, 10)

		s, stop := run(t, Config{Name: "s1", Registry: passwords})
		defer stop()

		const login = `"username":"u","password":"p"`

		put(t, s, "/v1/namespaces/default/secrets/db", `{"spec":{"data":{`+login+`}}}`, 201)
		put(t, s, "/v1/namespaces/default/secrets/pull", `{"spec":{"data":{`+login+`,"registry":"good.test"}}}`, 201)

		planner := newBearer(t, s, "default/planner")
		for _, tc := range []struct{ secret, registry, want string }{
			{"db", "evil.test", ""},
			{"pull", "evil.test", ""},
			{"pull", "good.test", "p"},
		} {
			body := fmt.Sprintf(`{"spec":{"image":"%s/a:1","pull_secret":%q}}`, tc.registry, tc.secret)
			planner.want("POST /v1/namespaces/default/apps/a/plan", body, 200, "")

			got := ""
			for len(passwords) > 0 {
				got += <-passwords
			}

			if got != tc.want {
				t.Errorf("%s got the password %q of secret %s, want %q", tc.registry, got, tc.secret, tc.want)
			}
		}
	})
}
