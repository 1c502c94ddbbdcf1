package apiserver

import (
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/volumes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/changes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/idempotency"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/migration"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

// frozenRecord has the type of the values below a prefix. It is nil if another test decodes them.
type frozenRecord struct {
	prefix string
	value  reflect.Type
}

// frozenRecords has all keys that hold no object. The first entry with a matching prefix applies.
var frozenRecords = []frozenRecord{
	{"/c/.alloc/network", reflect.TypeFor[struct{}]()},
	{"/c/.alloc/", reflect.TypeFor[api.Ref]()},
	{"/c/.guard/", reflect.TypeFor[struct{}]()},
	{"/c/.idempotency/", reflect.TypeFor[idempotency.Record]()},
	{"/c/.level", reflect.TypeFor[state.Level]()},
	{"/c/.problems/", reflect.TypeFor[api.RecordedProblem]()},
	{"/c/.removed/", reflect.TypeFor[RemovedError]()},
	{"/c/.replacements/", reflect.TypeFor[[]api.Replacement]()},
	{"/c/.reserved/", reflect.TypeFor[[]string]()},
	{"/c/.trimmed", reflect.TypeFor[time.Time]()},
	{"/c/.fence", nil},       // package leadership
	{"/c/.fields/", nil},     // package frozen
	{"/c/.identities/", nil}, // package membership
	{"/c/.keys", nil},        // checkFrozenSealedValues
	{"/c/.sealed/", nil},     // checkFrozenSealedValues
	{"/changes/", nil},       // checkFrozenChanges

	// Builds before 99eab551 have left these notes, which nothing needs.
	{"/c/.deployer", nil},
	{"/c/.done/", nil},
}

func TestFrozenStoreDecodes(t *testing.T) {
	frozen.Each(t, frozen.Snapshot, func(t *testing.T, a *frozen.Archive) {
		for _, e := range listMigratedEntries(t, a, "") {
			plural, _, _ := strings.Cut(strings.TrimPrefix(e.Key, state.Root), "/")
			if kind := state.Kinds[plural]; kind != nil {
				decodeFrozenObject(t, kind, e)
				continue
			}

			hasKey := func(r frozenRecord) bool { return strings.HasPrefix(e.Key, r.prefix) }

			i := slices.IndexFunc(frozenRecords, hasKey)
			if i < 0 {
				t.Errorf("the stored key %s belongs to no kind, and is not in frozenRecords", e.Key)
			} else if value := frozenRecords[i].value; value != nil {
				frozen.DecodeInto(t, e.Key, e.Value, reflect.New(value).Interface())
			}
		}
	})
}

// listMigratedEntries returns the entries of an archive with a prefix, as a server stores them at its start.
func listMigratedEntries(t *testing.T, a *frozen.Archive, prefix string) (entries []store.Entry) {
	for _, e := range a.ListEntries(t, prefix) {
		entries = append(entries, store.Entry(e))
	}

	return must(migration.UpgradeAll(entries))(t)
}

func decodeFrozenObject(t *testing.T, kind *state.Kind, e store.Entry) {
	t.Helper()

	o := kind.New()
	frozen.DecodeInto(t, e.Key, e.Value, o)

	if want := kind.Key(o.GetMeta().Namespace, o.GetMeta().Name); e.Key != want {
		t.Errorf("%s is stored at %s, but is searched at %s", o.Ref(), e.Key, want)
	}

	// A rollout has the spec for a rollback as bytes, which the decoder does not look into.
	if app, isApp := o.(*api.App); isApp {
		for _, rollout := range append(app.Status.History, app.Status.Rollout) {
			if rollout.Spec != nil {
				frozen.Decode[api.AppSpec](t, e.Key+", spec of a rollout", rollout.Spec)
			}
		}
	}
}

func TestFrozenStoreIsServed(t *testing.T) {
	frozen.Each(t, frozen.Snapshot, func(t *testing.T, a *frozen.Archive) {
		synctest.Test(t, func(t *testing.T) {
			a.SleepUntilSaved(t)

			stored := NewMemoryStore()
			frozen.FillStore(t, a, stored.Commit)

			s, stop := run(t, Config{
				Name:          "s1",
				Store:         stored,
				Keys:          must(keys.Parse(a.Read(t, "server/keys.json")))(t),
				ClusterExists: true,
			})
			defer s.Close()
			defer stop()

			objects := listFrozenObjects(t, a, s)

			checkFrozenTokens(t, a, s)
			checkFrozenSealedValues(t, s)
			checkFrozenChanges(t, a, s)

			if a.IsComplete {
				checkFrozenSecrets(t, s)
				checkFrozenBackupPassword(t, s)
				checkFrozenJoinToken(t, a, s)
			}

			checkFrozenConfigVersions(t, s)
			checkFrozenSpecsAreKept(t, s, objects)
		})
	})
}

// listFrozenObjects returns the objects of the archive as the server has them. The test fails if one is missing.
func listFrozenObjects(t *testing.T, a *frozen.Archive, s *Server) (objects []*state.Object) {
	snap := must(s.cache.Latest(t.Context()))(t)

	for _, e := range listMigratedEntries(t, a, state.Root) {
		if strings.HasPrefix(e.Key, state.Root+".") {
			continue
		}

		if o := snap.Get(e.Key); o != nil && o.Kind != nil {
			objects = append(objects, o)
		} else {
			t.Errorf("the server does not have %s", e.Key)
		}
	}

	return objects
}

func checkFrozenTokens(t *testing.T, a *frozen.Archive, s *Server) {
	type request struct {
		token, path string
		want        int
	}

	admin := strings.TrimSpace(string(a.Read(t, "server/admin.token")))
	requests := []request{{admin, "/v1/servers", http.StatusOK}, {admin, "/v1/tokens", http.StatusOK}}

	if a.IsComplete {
		ci := "ct_ci_" + strings.Repeat("a", 48)
		monitoring := "ct_monitoring_" + strings.Repeat("b", 48)

		requests = append(requests,
			request{ci, "/v1/namespaces/shop/secrets", http.StatusOK},
			request{ci, "/v1/namespaces/fields/apps", http.StatusForbidden},
			request{monitoring, "/v1/nodes", http.StatusOK},
			request{monitoring, "/v1/namespaces/shop/apps", http.StatusForbidden},
		)
	}

	for _, r := range requests {
		if got := sendRequest(s, nil, r.token, http.MethodGet, r.path); got.Code != r.want {
			t.Errorf("GET %s with the token %.13s: got %d %s, want %d", r.path, r.token, got.Code, got.Body, r.want)
		}
	}
}

// checkFrozenJoinToken makes the comparisons of a join: the machine's of the CA, and the server's of the secret.
func checkFrozenJoinToken(t *testing.T, a *frozen.Archive, s *Server) {
	token := must(pki.ParseJoinToken(strings.TrimSpace(string(a.Read(t, "join-token")))))(t)
	if got := must(pki.ReadPin(a.Read(t, "server/ca.crt")))(t); got != token.Pin {
		t.Errorf("the CA has the pin %s, want %s as in the join token", got, token.Pin)
	}

	stored := must(client.Of(client.InProcess(s.InProcess(system)), api.Tokens).Get(t.Context(), "", token.ID))(t)
	if !stored.Spec.Joins() || !pki.HashMatches(stored.Spec.Hash, token.Secret) {
		t.Errorf("the join token does not match %+v", stored.Spec)
	}
}

// checkFrozenSealedValues decrypts the values of all secrets, and the keys of routes.
func checkFrozenSealedValues(t *testing.T, s *Server) {
	snap := must(s.cache.Latest(t.Context()))(t)
	set := must(s.keyring.Open(snap.Get(keyring.Key)))(t)

	for _, e := range must(s.store.List(t.Context(), store.Range{Prefix: keyring.SealedPrefix}))(t).Entries {
		name := strings.TrimPrefix(e.Key, keyring.SealedPrefix)
		plain := must(set.Secrets.Open(name, e.Value))(t)

		switch {
		case name == ".route-ca":
			want := frozen.Decode[api.KeyPair](t, e.Key, plain)
			if got := must(s.Vault(0).ReadAuthority(t.Context()))(t); got != want {
				t.Errorf("the CA of routes is\n%s\nwant the stored one:\n%s", got.Chain, want.Chain)
			}
		case strings.HasPrefix(name, ".certificates/"):
			want := frozen.Decode[routecert.Record](t, e.Key, plain)
			namespace, id, _ := strings.Cut(strings.TrimPrefix(name, ".certificates/"), "/")

			if got := must(s.Vault(0).ReadRecord(t.Context(), namespace, id))(t); got.Pair != want.Pair {
				t.Errorf("%s: the certificate is\n%s\nwant the stored one:\n%s", e.Key, got.Pair.Chain, want.Pair.Chain)
			}
		case strings.HasPrefix(name, ".acme/"), name == ".quic-reset":
			frozen.Decode[string](t, e.Key, plain)
		default:
			frozen.Decode[map[string]string](t, e.Key, plain)
		}
	}
}

func checkFrozenSecrets(t *testing.T, s *Server) {
	values := must(s.Vault(0).ReadSecret(t.Context(), "shop", "db"))(t)
	if values["url"] != "postgres://shop@db/shop" || len(values["password"]) != 40 {
		t.Errorf("secret shop/db has %v, want its url, and a generated password of 40 characters", values)
	}
}

// checkFrozenBackupPassword requires that the password of a repository outlasts the first change of its secret, also
// if the build of the archive has retained none.
func checkFrozenBackupPassword(t *testing.T, s *Server) {
	t.Helper()

	txn := s.admission.Begin(must(s.cache.Latest(t.Context()))(t), state.SystemCaller("test"))

	got := must(volumes.ListEarlierPasswords(txn, "shop", "/srv/frozen/backup/shop/orders", "changed"))(t)
	if want := []string{"a-test-password"}; !slices.Equal(got, want) {
		t.Errorf("the retained passwords of volume shop/orders are %q, want %q", got, want)
	}
}

// checkFrozenConfigVersions computes the hash of each config, and the versions of its keys, which refs contain.
func checkFrozenConfigVersions(t *testing.T, s *Server) {
	snap := must(s.cache.Latest(t.Context()))(t)

	for _, config := range state.ViewAll(snap, api.Configs) {
		of := "config/" + config.Meta.Name
		key := state.Contents.Key(config.Meta.Namespace, api.ContentName(of, config.Status.Hash))

		got := config.Spec.Content(of)
		want := api.Deref(state.View[*api.Content](snap.Get(key))).Spec

		if got.Hash != want.Hash || !slices.Equal(got.KeyVersions, want.KeyVersions) {
			t.Errorf("%s has the hash %s and the key versions %v, want the stored %s and %v",
				config.Ref(), got.Hash, got.KeyVersions, want.Hash, want.KeyVersions)
		}
	}
}

// checkFrozenChanges compares the stored records of changes with those that the server lists.
func checkFrozenChanges(t *testing.T, a *frozen.Archive, s *Server) {
	var listed struct{ Items []map[string]any }

	_, body := call(s, system, http.MethodGet, "/v1/changes?limit=1000", "")
	mustSucceed(t, json.Unmarshal([]byte(body), &listed))

	for _, e := range a.ListEntries(t, changes.Prefix) {
		var shared map[string]any

		var record struct{ Changes []map[string]any }

		mustSucceed(t, json.Unmarshal(e.Value, &shared))
		mustSucceed(t, json.Unmarshal(e.Value, &record))
		delete(shared, "changes")

		for _, want := range record.Changes {
			maps.Copy(want, shared)
			want["revision"] = float64(e.Revision)
			want["object"] = want["ref"]
			delete(want, "ref")

			isWanted := func(got map[string]any) bool { return reflect.DeepEqual(got, want) }
			if !slices.ContainsFunc(listed.Items, isWanted) {
				t.Errorf("the list of changes lacks %v", want)
			}
		}
	}
}

// checkFrozenSpecsAreKept writes each declared spec again. Admission must accept it, and compute the stored defaults
// and hashes. Otherwise the next apply would fail, or replace pods.
func checkFrozenSpecsAreKept(t *testing.T, s *Server, objects []*state.Object) {
	for _, o := range objects {
		// A basic auth with a key still works, and the changelog has the step for its next change.
		if o.Kind.Info.Derived || strings.Contains(string(o.Spec), `"basic_secret":"users/ann"`) {
			continue
		}

		sent := state.Marshal(state.Envelope{Kind: o.Kind.Info.Name, Meta: *o.Meta, Spec: o.Spec})
		path := client.Path(o.Kind.Info, o.Meta.Namespace, o.Meta.Name)

		code, body := call(s, system, http.MethodPut, path, string(sent))
		if code != http.StatusOK {
			t.Errorf("write the stored spec of %s: got %d %s, want 200", o.Ref(), code, body)
			continue
		}

		before, after := o.Kind.New(), o.Kind.New()
		mustSucceed(t, json.Unmarshal(o.Body, before))
		mustSucceed(t, json.Unmarshal([]byte(body), after))

		got, want := state.Section(after, "Effective"), state.Section(before, "Effective")
		if string(got) != string(want) || after.GetMeta().Generation != o.Meta.Generation {
			t.Errorf("a write of the stored spec changes %s to generation %d:\n%s\nwant generation %d:\n%s",
				o.Ref(), after.GetMeta().Generation, got, o.Meta.Generation, want)
		}
	}
}
