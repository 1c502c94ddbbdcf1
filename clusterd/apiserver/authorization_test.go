package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// allNamespaces is the namespace of an attempt that concerns all of them.
const allNamespaces = "all"

// attempt is a request that requires one right.
type attempt struct {
	kind, ns           string // plural; ns is "" for kinds without a namespace
	verb               api.Verb
	method, path, body string
}

// listAttempts returns a request for each right, and for each way to use it. The requests change nothing,
// because their objects do not exist.
func listAttempts(s *Server) (all []attempt) {
	for _, k := range state.Kinds {
		namespaces := []string{""}
		if k.Namespaced() {
			namespaces = []string{"shop", "other"}
		}

		for _, ns := range namespaces {
			one := "/v1/" + k.Info.Plural + "/none"
			meta := `"meta":{"name":"none"}`
			if ns != "" {
				one = "/v1/namespaces/" + ns + "/" + k.Info.Plural + "/none"
				meta = `"meta":{"name":"none","namespace":"` + ns + `"}`
			}

			ref := fmt.Sprintf(`{"kind":%q,"namespace":%q,"name":"none"}`, k.Info.Name, ns)
			object := `{"kind":"` + k.Info.Name + `",` + meta + `,"spec":{"none":1}}`
			try := func(verb api.Verb, method, path, body string) {
				all = append(all, attempt{k.Info.Plural, ns, verb, method, path, body})
			}
			batch := func(verb api.Verb, op string) { try(verb, "POST", "/v1/batch", `{"writes":[{`+op+`}]}`) }

			if k.Info.Name == api.Namespaces.Name { // reading a namespace requires a right in it, see below
				try(api.VerbWrite, "PUT", one, object)
			} else {
				try(api.VerbRead, "GET", one, "")
				try(
					api.VerbRead,
					"POST",
					"/v1/batch",
					`{"preconditions":[{"uid":"x","ref":`+ref+
						`}],"writes":[{"status":{"kind":"Node","meta":{"name":"none"}}}]}`,
				)
			}

			try(api.VerbPlan, "PUT", one+"?dry_run=true", object)
			try(api.VerbWrite, "PUT", one, object)
			batch(api.VerbWrite, `"put":`+object)
			batch(api.VerbWrite, `"create":`+object)
			try(api.VerbDelete, "DELETE", one, "")
			batch(api.VerbDelete, `"delete":{"ref":`+ref+`}`)

			if k.Info.TwoStep {
				try(api.VerbFinalize, "DELETE", one+"?final=true", "")
				batch(api.VerbFinalize, `"delete":{"final":true,"ref":`+ref+`}`)
			}

			try(api.VerbStatus, "PUT", one+"/status", `{}`)
			batch(api.VerbStatus, `"status":`+strings.Replace(object, `,"spec":{"none":1}`, "", 1))

			for _, part := range k.Info.Parts {
				verb := map[string]api.Verb{
					"intent":  api.VerbWrite,
					"off":     api.VerbWrite,
					"consent": api.VerbWrite,
					"move":    api.VerbMove,
				}[part]
				if verb == "" {
					verb = api.VerbStatus
				}

				if k.Info.Name != api.Namespaces.Name { // a pause requires a right in the namespace, see below
					try(verb, "PUT", one+"/"+part, `{}`)
				}
			}

			try(api.VerbReport, "POST", "/v1/events", `{"subject":`+ref+`,"event":{"reason":"r"}}`)
			list := strings.TrimSuffix(one, "/none")
			try(api.VerbRead, "GET", list, "")

			if !k.Info.Derived {
				try(api.VerbPlan, "POST", one+"/plan", object)
			}

			switch k.Info.Name {
			case api.Pods.Name:
				try(api.VerbRead, "GET", one+"/why", "")
				try(api.VerbRead, "GET", one+"/usage", "")
				try(api.VerbRead, "GET", one+"/drained", "")
				try(api.VerbRead, "GET", "/v1/usage?namespace="+ns, "")
				try(api.VerbRead, "GET", "/v1/usage/history?namespace="+ns, "")
				try(api.VerbLogs, "GET", one+"/logs", "")
				try(api.VerbLogs, "GET", "/v1/namespaces/"+ns+"/routes/none/logs", "")
				try(api.VerbExec, "POST", one+"/exec", "")
				try(api.VerbExec, "POST", one+"/debug", "")
				try(api.VerbExec, "POST", one+"/lease", "")
				try(api.VerbExec, "DELETE", one+"/lease", "")
				try(api.VerbConnect, "POST", one+"/connect", "")
				try(api.VerbConnect, "GET", one+"/gauge", "")
				try(api.VerbMove, "POST", "/v1/rebalance?namespace="+ns, "")
				batch(api.VerbBind, `"bind":{"pod":"none","node":"none","namespace":"`+ns+`"}`)
			case api.Routes.Name:
				try(api.VerbRead, "GET", one+"/edges", "")
				try(api.VerbRead, "GET", one+"/series", "")
				try(api.VerbRead, "GET", one+"/clients", "")
				try(api.VerbStatus, "GET", one+"/ask", "")
			case api.Domains.Name:
				try(api.VerbRead, "GET", one+"/edges", "")
			case api.Services.Name:
				try(api.VerbRead, "GET", one+"/served", "")
				try(api.VerbRead, "GET", one+"/clients", "")
			case api.Apps.Name:
				try(api.VerbRead, "GET", one+"/served", "")
				try(api.VerbRead, "GET", one+"/series", "")
			case api.Configs.Name:
				try(api.VerbRead, "GET", one+"/versions/x", "")
			case api.Nodes.Name:
				try(api.VerbRead, "GET", one+"/images", "")
				try(api.VerbRead, "GET", one+"/series", "")
				try(api.VerbRead, "GET", "/v1/usage/nodes", "")
				try(api.VerbLogs, "GET", one+"/logs", "")
				try(api.VerbLogs, "GET", one+"/profile", "")
				try(api.VerbMaintain, "GET", one+"/maintenance", "")
				try(api.VerbMaintain, "POST", one+"/maintenance", "{}")
				try(api.VerbStatus, "POST", one+"/wake", "{}")
				try(api.VerbStatus, "POST", one+"/lease", "{}")
			case api.Servers.Name:
				try(api.VerbRead, "GET", "/metrics", "")
				try(api.VerbRead, "GET", one+"/metrics", "")
				try(api.VerbLogs, "GET", one+"/logs", "")
				try(api.VerbLogs, "GET", one+"/profile", "")
				try(api.VerbMaintain, "GET", one+"/maintenance", "")
				try(api.VerbMaintain, "POST", one+"/maintenance", "{}")
				try(api.VerbMaintain, "POST", api.ActivatePath, "")
				try(api.VerbSnapshot, "POST", "/v1/snapshot", "{}")
				try(api.VerbRotate, "GET", "/v1/keys", "")
				try(api.VerbRotate, "POST", "/v1/keys/none", "")
			case api.Images.Name:
				try(api.VerbRead, "GET", "/v1/namespaces/"+ns+"/usable-images", "")
				try(api.VerbLoad, "POST", "/v1/namespaces/"+ns+"/images", "")
				try(api.VerbLoad, "POST", "/v1/namespaces/"+ns+"/images/offer", "{}")
				try(api.VerbLoad, "DELETE", "/v1/namespaces/"+ns+"/images", "")
			case api.Namespaces.Name:
				for _, in := range []string{"shop", "other"} {
					all = append(all, attempt{k.Info.Plural, in, api.VerbRead, "GET", "/v1/namespaces/" + in, ""})

					intent := "/v1/namespaces/" + in + "/intent"
					all = append(all, attempt{k.Info.Plural, in, api.VerbPause, "PUT", intent, `{}`})
				}
			}
		}

		if k.Namespaced() {
			all = append(all, attempt{k.Info.Plural, allNamespaces, api.VerbRead, "GET", "/v1/" + k.Info.Plural, ""})
		}
	}

	return append(all,
		attempt{"pods", allNamespaces, api.VerbRead, "GET", "/v1/usage", ""},
		attempt{"apps", allNamespaces, api.VerbRead, "GET", "/v1/demand", ""},
		attempt{"pods", allNamespaces, api.VerbMove, "POST", "/v1/rebalance", ""})
}

// expandRules is the model for this test. It returns all rights that the rules grant, without wildcards,
// such as "read apps shop".
func expandRules(rules []api.Rule) map[string]bool {
	granted := map[string]bool{}
	expand := func(words []string, all ...string) []string {
		if slices.Contains(words, "*") {
			return append(all, words...)
		}

		return words
	}

	var kinds, verbs []string
	for _, k := range api.Kinds {
		kinds = append(kinds, k.Info().Plural)
		for _, v := range api.VerbsOf(k.Info()) {
			verbs = append(verbs, string(v))
		}
	}

	for _, r := range rules {
		namespaces := expand(r.Namespaces, "shop", "other", allNamespaces, "")
		if len(r.Namespaces) == 0 {
			namespaces = []string{""}
		}

		for _, ns := range namespaces {
			for _, k := range expand(r.Kinds, kinds...) {
				for _, v := range expand(r.Verbs, verbs...) {
					granted[fmt.Sprint(v, " ", k, " ", ns)] = true
					if v == "write" {
						granted[fmt.Sprint("plan ", k, " ", ns)] = true
					}
				}
			}
		}
	}

	for v := range granted { // no rule can grant these
		for _, reserved := range []string{"write contents ", "status tokens ", "write domains ", "status domains "} {
			if strings.HasPrefix(v, reserved) {
				delete(granted, v)
			}
		}
	}

	onlyInAllNamespaces := []string{
		"write endpoints ", "write accessgroups ", "status pods ", "status volumes ",
		"write images ", "status images ", "delete images ",
	}
	for _, v := range onlyInAllNamespaces {
		if !granted[v+allNamespaces] {
			delete(granted, v+"shop")
			delete(granted, v+"other")
		}
	}

	return granted
}

// createToken creates a role with these rules and a token for it, and returns the token.
func createToken(s *Server, name string, rules []api.Rule) (string, error) {
	u := pki.UserToken{ID: name, Secret: pki.NewUserToken().Secret}
	for _, o := range []struct {
		path string
		spec any
	}{
		{"/v1/roles/" + name, api.RoleSpec{Rules: nameRules(rules)}},
		{"/v1/tokens/" + name, api.TokenSpec{Roles: []string{name}, Hash: u.Hash()}},
	} {
		body, err := json.Marshal(map[string]any{"spec": o.spec})
		if err != nil {
			return "", err
		}

		if code, got := call(s, system, "PUT", o.path, string(body)); code >= 300 {
			return "", fmt.Errorf("PUT %s: got %d %s, want success", o.path, code, got)
		}
	}

	return u.Reveal(), nil
}

// nameRules returns the rules with names, as roles need them.
func nameRules(rules []api.Rule) map[string]api.Rule {
	out := map[string]api.Rule{}
	for i, r := range rules {
		out[fmt.Sprint("r", i)] = r
	}

	return out
}

func (a attempt) send(s *Server, token string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(a.method, a.path, strings.NewReader(a.body))
	r.Header.Set("Authorization", "Bearer "+token)
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)

	return w
}

// checkAttempts sends each attempt with the token, and compares the result with its rules. It returns
// the differences, and how many attempts should be allowed and denied.
func checkAttempts(
	s *Server, token string, rules []api.Rule, attempts []attempt,
) (wrong []string, allowed, denied int) {
	granted := expandRules(rules)
	for _, a := range attempts {
		want := granted[fmt.Sprint(a.verb, " ", a.kind, " ", a.ns)]
		w := a.send(s, token)
		if got := w.Code != http.StatusForbidden; got != want {
			wrong = append(wrong, fmt.Sprintf("%s %s in namespace %q with %s %s %s: got %d %s, want it allowed: %v",
				a.verb, a.kind, a.ns, a.method, a.path, a.body, w.Code, w.Body, want))
		}

		if want {
			allowed++
		} else {
			denied++
		}
	}

	return wrong, allowed, denied
}

func rule(namespaces, kinds, verbs string) api.Rule {
	return api.Rule{Namespaces: strings.Fields(namespaces), Kinds: strings.Fields(kinds), Verbs: strings.Fields(verbs)}
}

// TestAuthorizationTable checks typical roles with every kind, verb and namespace.
func TestAuthorizationTable(t *testing.T) {
	for name, rules := range map[string][]api.Rule{
		"auditor":    {rule("*", "*", "read")},
		"everything": {rule("*", "*", "*")},
		"shop":       {rule("shop", "*", "*")},
		"deployer": {
			rule("shop", "apps services configs secrets", "read write delete"),
			rule("shop", "pods", "read logs"),
		},
		"planner":     {rule("*", "apps jobs", "plan")},
		"writer":      {rule("shop other", "apps", "write")},
		"operator":    {rule("", "*", "*")},
		"nodes":       {rule("", "nodes servers", "read write status")},
		"daemon logs": {rule("", "nodes servers", "logs")},
		"pod logs":    {rule("*", "pods", "logs")},
		"backup":      {rule("", "servers", "snapshot")},
		"shell":       {rule("shop", "pods", "exec connect")},
		"loader":      {rule("shop", "images", "load")},
		"mover":       {rule("shop", "pods", "move")},
		"agentlike":   {rule("*", "pods", "bind status finalize report")},
		"rotator":     {rule("", "servers", "rotate")},
		"rebooter":    {rule("", "nodes", "maintain")},
		"tokens":      {rule("", "tokens roles", "*")},
		"itself":      {rule("shop", "namespaces", "read")},
		"namespaces":  {rule("", "namespaces", "*")},
		"with others": {rule("shop", "apps", "read"), rule("other", "apps", "write"), rule("", "nodes", "read")},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "everything" && name != "deployer" {
				testkit.SkipIfRacing(t, "two other roles run the same code")
			}

			bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
				put(t, s, "/v1/namespaces/shop", `{}`, 201)
				put(t, s, "/v1/namespaces/other", `{}`, 201)

				token, err := createToken(s, "ci", rules)
				if err != nil {
					t.Fatal(err)
				}

				wrong, allowed, denied := checkAttempts(s, token, rules, listAttempts(s))
				for _, w := range wrong {
					t.Error(w)
				}

				lacksDenials := denied == 0 && name != "everything"
				if allowed == 0 || lacksDenials {
					t.Errorf("%d attempts are allowed and %d are denied, want some of each", allowed, denied)
				}
			})
		})
	}
}

// TestRandomRoles checks random roles with random attempts.
func TestRandomRoles(t *testing.T) {
	testkit.SkipIfRacing(t, "it sends one request at a time")

	draw := func(t *rapid.T, label string, minimum int, of ...string) []string {
		return rapid.SliceOfNDistinct(rapid.SampledFrom(of), minimum, 3, rapid.ID).Draw(t, label)
	}
	s := startTLS(t, Config{}).Server
	put(t, s, "/v1/namespaces/shop", `{}`, 201)
	put(t, s, "/v1/namespaces/other", `{}`, 201)
	all := listAttempts(s)
	rapid.Check(t, func(t *rapid.T) {
		var rules []api.Rule
		for range rapid.IntRange(1, 3).Draw(t, "rules") {
			rules = append(rules, api.Rule{
				Namespaces: draw(t, "namespaces", 0, "shop", "other", "*"),
				Kinds: draw(t, "kinds", 1,
					"apps", "pods", "secrets", "namespaces", "nodes", "tokens", "images", "*"),
				Verbs: draw(
					t, "verbs", 1, "read", "plan", "write", "delete", "status", "logs", "exec", "move", "load", "*",
				),
			})
		}

		if err := (api.RoleSpec{Rules: nameRules(rules)}).Validate(); err != nil {
			t.Skip(err)
		}

		token, err := createToken(s, "any", rules)
		if err != nil {
			t.Fatal(err)
		}

		wrong, _, _ := checkAttempts(s, token, rules,
			rapid.SliceOfN(rapid.SampledFrom(all), 20, 20).Draw(t, "attempts"))
		for _, w := range wrong {
			t.Error(w)
		}
	})
}
