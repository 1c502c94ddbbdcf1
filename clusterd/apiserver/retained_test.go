package apiserver

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	generatesPassword = `{"spec":{"generate":{"password":{}}}}`
	retainedPath      = "/v1/namespaces/default/contents/retained-db"
)

func TestGeneratedValuesOutliveTheirSecret(t *testing.T) {
	remove := func(t *testing.T, s *Server) { wantResponse(t, s, system, "DELETE", secretPath, "", 200, "") }

	for name, test := range map[string]struct {
		between func(*testing.T, *Server)
		isKept  bool
	}{
		"deleted": {remove, true},
		"key removed": {func(t *testing.T, s *Server) {
			put(t, s, secretPath, `{"spec":{"generate":{"other":{}}}}`, 200)
		}, true},
		"key missing in the next secret": {func(t *testing.T, s *Server) {
			remove(t, s)
			put(t, s, secretPath, `{"spec":{"data":{"url":"x"}}}`, 201)
			remove(t, s)
		}, true},
		"keys rotated": {func(t *testing.T, s *Server) {
			remove(t, s)
			wantResponse(t, s, system, "POST", "/v1/keys/secrets?forget=true", "", 200, "")
		}, true},
		"version raised": {func(t *testing.T, s *Server) {
			remove(t, s)
			put(t, s, secretPath, `{"spec":{"generate":{"password":{"version":1}}}}`, 201)
			remove(t, s)
		}, false},
		"discarded": {func(t *testing.T, s *Server) {
			remove(t, s)
			newBearer(t, s, "default/planner").want("DELETE "+retainedPath, "", 403, "")
			newBearer(t, s, "default/deployer").want("DELETE "+retainedPath, "", 200, "")
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
				put(t, s, secretPath, generatesPassword, 201)
				before := readSecretValues(t, s, "db")["password"]

				test.between(t, s)

				must(s.cache.Latest(t.Context()))(t).Each(state.Root, "", func(o *state.Object) bool {
					if strings.Contains(string(o.Value), before) {
						t.Errorf("%s has the value in plain text", o.Key)
					}

					return true
				})
				call(s, system, "PUT", secretPath, generatesPassword)

				after := readSecretValues(t, s, "db")["password"]
				if (after == before) != test.isKept || len(after) != 32 {
					t.Errorf("got %q after %q, want the same: %t", after, before, test.isKept)
				}
			})
		})
	}
}

func TestOnlyItsVersionRotatesAGeneratedValue(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		generate := func(settings string) string { return `{"spec":{"generate":{"password":{` + settings + `}}}}` }

		first := put(t, s, secretPath, generatesPassword, 201)
		wantResponse(t, s, system, "PUT", secretPath, generate(`"length":40`), 422, "version = 1")
		wantResponse(t, s, system, "PUT", secretPath, generate(`"charset":"hex"`), 422, "{ length = 32, charset")

		kept := put(t, s, secretPath, generate(`"length":32,"charset":"alnum"`), 200)
		if kept.Spec.Hash != first.Spec.Hash {
			t.Error("the settings that the refusal prints have changed the value")
		}

		wantResponse(t, s, system, "DELETE", secretPath, "", 200, "")
		wantResponse(t, s, system, "PUT", secretPath, generate(`"length":40`), 422, "version = 1")
		put(t, s, secretPath, generate(`"length":40,"version":1`), 201)

		if got := readSecretValues(t, s, "db")["password"]; len(got) != 40 {
			t.Errorf("got %q, want a new value with 40 characters", got)
		}
	})
}

func TestSetValuesOutliveAManagedSecret(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		recreate := func() map[string]string {
			wantResponse(t, s, system, "DELETE", secretPath, "", 200, "")
			put(t, s, secretPath+"?adopt=true", `{"spec":{}}`, 201)
			wantResponse(t, s, system, "GET", retainedPath, "", 404, "")

			return readSecretValues(t, s, "db")
		}

		put(t, s, secretPath+"?adopt=true", `{"spec":{"data":{"token":"declared"}}}`, 201)

		if got := recreate(); len(got) != 0 {
			t.Errorf("got %v, want none of the values that the configuration had", got)
		}

		deployer := newBearer(t, s, "default/deployer")
		deployer.want("PUT "+secretPath, `{"spec":{"data":{"token":"set"},"binary_data":{"jks":"AA=="}}}`, 200, "")

		for range 2 {
			if got, want := recreate(), (map[string]string{"token": "set", "jks": "AA=="}); !maps.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
		}
	})
}

func TestRetainedValuesAreBounded(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		generate := func(prefix string) string {
			spec := api.SecretSpec{Generate: map[string]api.Generate{}}
			for i := range api.MaxContentKeys * 2 / 3 {
				spec.Generate[fmt.Sprint(prefix, i)] = api.Generate{}
			}

			return `{"spec":` + string(state.Marshal(spec)) + `}`
		}

		put(t, s, secretPath, generate("a"), 201)
		put(t, s, secretPath, `{"spec":{}}`, 200)
		wantResponse(t, s, system, "PUT", secretPath, generate("b"), 422, "clusterd delete content retained-db")

		// The secret and its two versions leave room for another one with its version. Retained values take only bytes.
		makeNamespace(t, c, "default", api.NamespaceSpec{Quota: &api.Quota{Objects: new(5)}})
		put(t, s, secretPath+"2", generatesPassword, 201)

		retained := must(client.Of(c, api.Contents).Get(t.Context(), "default", "retained-db"))(t)
		if got := api.ChargeOf(retained, 0)[api.QuotaObjectBytes]; got < retained.Spec.Size.Bytes() {
			t.Errorf("the retained values are charged %d bytes, want at least %s", got, retained.Spec.Size)
		}

		version := api.ContentName("secret/db", put(t, s, secretPath, `{"spec":{}}`, 200).Spec.Hash)
		newBearer(t, s, "default/deployer").want("DELETE /v1/namespaces/default/contents/"+version, "", 403, "")
	})
}

func TestPasswordOfBackupsIsNotGenerated(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		wantResponse(t, s, system, "PUT", secretPath, `{"spec":{"generate":{"RESTIC_PASSWORD":{}}}}`, 422, "data_wo")
	})
}

func TestNodeGetsTheEarlierPasswordsOfARepository(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const secrets = "/v1/namespaces/default/secrets/"

		agent := bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", Backup: &testBackup})
		write := func(name, password string) {
			call(s, system, "PUT", secrets+name, `{"spec":{"data":{"RESTIC_PASSWORD":"`+password+`"}}}`)
		}
		declare := func(to, secret string) {
			backup := fmt.Sprintf(`{"to":%q,"secret":{"name":%q}}`, to, secret)
			put(t, s, backedUpPath, `{"spec":{"size":"1Gi","backup":`+backup+`}}`, 200)
		}
		fetch := func() []string {
			var access api.BackupAccess

			code, body := call(s, agent, "GET", backedUpPath+"/repository?for=backup", "")
			if code != 200 || json.Unmarshal([]byte(body), &access) != nil {
				t.Fatalf("got %d %s, want the access", code, body)
			}

			return access.EarlierPasswords
		}
		want := func(change string, passwords ...string) {
			if got := fetch(); !slices.Equal(got, passwords) {
				t.Errorf("%s: got %q, want %q", change, got, passwords)
			}
		}
		reportBackup := func(id string) {
			status := `{"status":{"backup":{"last_good":{"id":"` + id + `"}}}}`
			wantResponse(t, s, agent, "PUT", backedUpPath+"/backup", status, 200, "")
		}

		write("backup", "first")
		fetch()
		reportBackup("11111111")
		write("backup", "second")
		want("edit", "first")

		wantResponse(t, s, system, "DELETE", secrets+"backup", "", 200, "")
		write("backup", "third")
		want("replacement", "second", "first")

		write("other", "fourth")
		declare(testBackup.To, "other")
		want("other secret", "third", "second", "first")
		reportBackup("22222222")

		declare("s3:https://s3.test/other", "backup")
		want("other repository")

		declare(testBackup.To, "backup")

		for i := range 40 {
			write("backup", fmt.Sprint("typo", i))
			fetch()
		}

		if got := fetch(); !slices.Contains(got, "fourth") || len(got) > 16 {
			t.Errorf("got %q, want at most 16 with the one that has worked", got)
		}
	})
}
