package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestTakeover checks for each kind that users declare that the previous Terraform resource cannot
// update or delete an object which its replacement or another state has taken over.
func TestTakeover(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for _, k := range api.Kinds {
			i := k.Info()
			if i.Derived {
				continue
			}

			ns := ""
			if i.Scope == api.Namespaced {
				ns = "default"
			}

			path := client.Path(i, ns, sampleName)
			body := `{"spec":` + sample(i) + `}`
			put := func(query string, want int) api.Meta {
				t.Helper()
				return requestMeta(t, s, "PUT", path+query, body, want)
			}

			first := put("?adopt=true", http.StatusCreated)
			if first.Claim == "" {
				t.Fatalf("%s: a new object has no claim", i.Name)
			}

			put("?replaces=someone.1", http.StatusPreconditionFailed)

			second := put("?replaces="+string(first.Claim), http.StatusOK)
			if !second.Claim.IsRelated(first.Claim) || !second.Claim.IsAheadOf(&first) || second.UID != first.UID ||
				second.Generation != first.Generation+1 {
				t.Errorf("%s: meta before the replacement: %+v, after it: %+v", i.Name, first, second)
			}

			third := put("?adopt=true", http.StatusOK)
			if third.Claim.IsRelated(second.Claim) || !third.Claim.IsAheadOf(&second) {
				t.Errorf("%s: claim before the adoption: %q, after it: %q, want a new lineage",
					i.Name, second.Claim, third.Claim)
			}

			if kept := put("", http.StatusOK); kept.Claim != third.Claim {
				t.Errorf("%s: a normal write changed the claim %s to %s", i.Name, third.Claim, kept.Claim)
			}

			put("?claim="+string(third.Claim), http.StatusOK)

			for _, claim := range []api.Claim{first.Claim, second.Claim, ""} {
				put("?claim="+string(claim), http.StatusPreconditionFailed)
				put("?adopt=true&claim="+string(claim), http.StatusPreconditionFailed)

				if m := requestMeta(t, s, "DELETE", path+"?claim="+string(claim), "", http.StatusOK); m.IsDeleting() {
					t.Errorf("%s: a delete with the previous claim %q was not ignored", i.Name, claim)
				}

				requestMeta(t, s, "GET", path, "", http.StatusOK)
			}

			m := requestMeta(t, s, "DELETE", path+"?claim="+string(third.Claim), "", http.StatusOK)
			code, _ := call(s, system, "GET", path, "")

			stillExists := code == http.StatusOK && !i.TwoStep
			if m.IsDeleting() != i.TwoStep || stillExists {
				t.Errorf("%s: a delete with the current claim was ignored", i.Name)
			}
		}
	})
}

// TestObjectsWithoutClaim checks that a client which does not use claims can delete its objects, and
// that a client which uses claims can delete them too.
func TestObjectsWithoutClaim(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const path, body = "/v1/namespaces/default/configs/web", `{"spec":{"data":{"a":"1"}}}`
		for _, query := range []string{"", "?claim="} {
			if m := requestMeta(t, s, "PUT", path, body, http.StatusCreated); m.Claim != "" {
				t.Errorf("an object that was created without a claim has the claim %s", m.Claim)
			}

			requestMeta(t, s, "DELETE", path+query, "", http.StatusOK)

			if code, _ := call(s, system, "GET", path, ""); code != http.StatusNotFound {
				t.Errorf("a delete with query %q was ignored", query)
			}
		}
	})
}

// TestDestroyReleasesDefaultNamespace checks that the next state finds the namespace without a manager.
func TestDestroyReleasesDefaultNamespace(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const path = "/v1/namespaces/default"

		managed := requestMeta(t, s, "PUT", path+"?adopt=true", `{"spec":{}}`, http.StatusOK)
		requestMeta(t, s, "DELETE", path+"?claim="+string(managed.Claim), "", http.StatusOK)

		if got := requestMeta(t, s, "GET", path, "", http.StatusOK).Claim; got != "" {
			t.Errorf("got the claim %s after the destroy, want none", got)
		}
	})
}

// requestMeta sends a request as a user and returns the meta of the object in the response.
func requestMeta(t *testing.T, s *Server, method, path, body string, want int) api.Meta {
	t.Helper()

	code, got := call(s, ann, method, path, body)
	if code != want {
		t.Fatalf("%s %s: %d %s, want %d", method, path, code, got, want)
	}

	var o struct{ Meta api.Meta }
	if err := json.Unmarshal([]byte(got), &o); err != nil {
		t.Fatal(err)
	}

	return o.Meta
}

// TestReplacementActsLikeNewObject checks that a replacement with the same spec restarts an app, runs a
// job again and keeps the generated values of a secret.
func TestReplacementActsLikeNewObject(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		replace := func(path, spec string) (before, after string) {
			t.Helper()
			body := `{"spec":` + spec + `}`
			m := requestMeta(t, s, "PUT", path+"?adopt=true", body, http.StatusCreated)
			_, before = call(s, system, "GET", path, "")
			requestMeta(t, s, "PUT", path+"?replaces="+string(m.Claim), body, http.StatusOK)
			_, after = call(s, system, "GET", path, "")

			return before, after
		}

		_, app := replace("/v1/namespaces/default/apps/web", `{"image":"nginx:1"}`)
		if !strings.Contains(app, `"intent":{"restart":"`) {
			t.Errorf("the replacement does not restart the app: %s", app)
		}

		_, job := replace("/v1/namespaces/default/jobs/report", `{"image":"nginx:1"}`)
		if !strings.Contains(job, `"revision":""`) {
			t.Errorf("the replacement does not run the job again: %s", job)
		}

		before, after := replace("/v1/namespaces/default/secrets/db", `{"generate":{"password":{"length":20}}}`)
		if hash := hashPattern.FindString(before); hash == "" || !strings.Contains(after, hash) {
			t.Errorf("the replacement lacks the generated password of the previous secret: %s", after)
		}
	})
}

var hashPattern = regexp.MustCompile(`"hash":"[^"]+"`)

// TestReplacementOfVolumeWithData checks that a volume with data cannot be replaced: its replacement
// would have to be empty. It can be adopted, which keeps the data.
func TestReplacementOfVolumeWithData(t *testing.T) {
	const path = "/v1/namespaces/default/volumes/data"

	for name, c := range map[string]struct{ spec, status string }{
		"local": {`"size":"1Gi"`, `"node":"w1"`},
		"CSI":   {`"size":"1Gi","driver":{"name":"a"}`, `"driver":{"requested":true,"handle":"h","size":"1Gi"}`},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
				body := `{"spec":{` + c.spec + `}}`

				m := requestMeta(t, s, "PUT", path+"?adopt=true", body, http.StatusCreated)
				wantResponse(t, s, system, "PUT", path+"/status", `{"status":{"phase":"bound",`+c.status+`}}`, 200, "")
				wantResponse(t, s, ann, "PUT", path+"?replaces="+string(m.Claim), body, 409, "must start empty")

				if now := requestMeta(t, s, "PUT", path+"?adopt=true", body, http.StatusOK); now.Claim == m.Claim {
					t.Error("the volume was not adopted")
				}
			})
		})
	}
}

// TestReplacementNotes checks that notes need the permission to write, leave the object alone, exist side by
// side, and end with their time, the claim and the object.
func TestReplacementNotes(t *testing.T) {
	testkit.SkipIfRacing(t, "it sends one request at a time")

	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path, body = "/v1/namespaces/default/configs/web", `{"spec":{"data":{"a":"1"}}}`

		configs := client.Edit(c, api.Configs)
		m := requestMeta(t, s, "PUT", path+"?adopt=true", body, http.StatusCreated)

		note := func(fingerprints ...string) {
			t.Helper()

			for _, f := range fingerprints {
				err := configs.NoteReplacement(
					t.Context(),
					"default",
					"web",
					api.Replacement{Claim: m.Claim, Fingerprint: f},
				)
				if err != nil {
					t.Fatal(err)
				}
			}
		}
		wantNotes := func(when, want string) {
			t.Helper()

			got := ""
			for _, n := range must(configs.ListReplacements(t.Context(), "default", "web"))(t) {
				got += n.Fingerprint
			}

			if got != want {
				t.Errorf("%s: got the notes %q, want %q", when, got, want)
			}
		}

		planner := must(createToken(s, "planner", []api.Rule{rule("default", "configs", "read plan")}))(t)
		forged := fmt.Sprintf(`{"claim":%q,"fingerprint":"x"}`, m.Claim)

		if w := (attempt{method: "POST", path: path + "/replacements", body: forged}).send(s, planner); w.Code != 403 {
			t.Errorf("a note with the permissions to read and plan: got %d %s, want 403", w.Code, w.Body)
		}

		wantResponse(t, s, ann, "POST", path+"/replacements", `{"claim":"other.1","fingerprint":"x"}`, 412, "")

		note("a", "b", "a")
		wantNotes("two plans", "ba")

		if now := requestMeta(t, s, "GET", path, "", http.StatusOK); now.Revision != m.Revision {
			t.Errorf("notes changed the revision from %d to %d", m.Revision, now.Revision)
		}

		time.Sleep(api.ReplacementTTL - time.Hour)
		note("c")
		wantNotes("within a week", "bac")
		time.Sleep(2 * time.Hour)
		wantNotes("after a week", "c")

		note("1", "2", "3", "4", "5", "6", "7", "8")
		wantNotes("too many", "12345678")

		m = requestMeta(t, s, "PUT", path+"?replaces="+string(m.Claim), body, http.StatusOK)
		wantNotes("after the takeover", "")

		note("d")
		requestMeta(t, s, "DELETE", path+"?claim="+string(m.Claim), "", http.StatusOK)
		wantResponse(t, s, ann, "GET", path, "", http.StatusNotFound, "")
		requestMeta(t, s, "PUT", path, body, http.StatusCreated)
		wantNotes("a new object", "")
	})
}

// TestNamespaceWithObjects checks which objects keep a namespace from being deleted, and what overrides that.
func TestNamespaceWithObjects(t *testing.T) {
	const (
		path   = "/v1/namespaces/shop"
		config = `{"spec":{"data":{"a":"1"}}}`
		volume = `{"spec":{"size":"1Gi","deletion_protection":false}}`
		ofApp  = `{"meta":{"owner":{"kind":"App","namespace":"shop","name":"db"}},` +
			`"spec":{"size":"1Gi","deletion_protection":false}}`
	)

	for name, test := range map[string]struct {
		spec, query  string
		by           state.Identity
		object, body string
		refusal      string
	}{
		"config":            {"", "", ann, "/configs/web", config, "still contains config web"},
		"volume of a user":  {"", "", ann, "/volumes/data", volume, string(api.BlockedNotEmpty)},
		"claimed volume":    {"", "", system, "/volumes/data-0?adopt=true", ofApp, "volume data-0"},
		"volume of an app":  {"", "", system, "/volumes/data-0", ofApp, ""},
		"force":             {"", "?force=true", ann, "/configs/web", config, ""},
		"force_destroy":     {`"force_destroy":true`, "", ann, "/configs/web", config, ""},
		"protected, forced": {"", "?force=true", ann, "/volumes/data", `{"spec":{"size":"1Gi"}}`, "is protected"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
				requestMeta(t, s, "PUT", path, `{"spec":{`+test.spec+`}}`, http.StatusCreated)
				wantResponse(t, s, test.by, "PUT", path+test.object, test.body, http.StatusCreated, "")

				want := http.StatusOK
				if test.refusal != "" {
					want = http.StatusConflict
				}

				wantResponse(t, s, ann, "DELETE", path+test.query, "", want, test.refusal)
			})
		})
	}
}
