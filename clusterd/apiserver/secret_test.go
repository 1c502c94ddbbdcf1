package apiserver

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/rotation"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	secretPath = "/v1/namespaces/default/secrets/db"
	cred       = "hunter2-swordfish"
)

// readSecretValues returns the decrypted values of a secret.
func readSecretValues(t *testing.T, s *Server, name string) map[string]string {
	t.Helper()

	snap, err := s.cache.Latest(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	o := snap.Get(state.Secrets.Key("default", name))
	var spec api.SecretSpec
	if o == nil || json.Unmarshal(o.Spec, &spec) != nil {
		t.Fatalf("secret %s does not exist", name)
	}

	_, v, err := admission.ReadContent(s.admission.Begin(snap, state.Caller{}), "default", "secret/"+name, spec.Hash)
	if err != nil || v == nil {
		t.Fatalf("no values of %s: %v", name, err)
	}

	return v
}

// TestSecretIsWriteOnly checks that no response, error or key of the store contains the values of a
// secret in plain text.
func TestSecretIsWriteOnly(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ok := `{"spec":{"data":{"url":"` + cred + `"},"generate":{"key":{"charset":"hex"}}}}`
		for _, tc := range []struct {
			method, path, body string
			want               int
		}{
			{"PUT", secretPath + "?dry_run=true", ok, 201},
			{"PUT", secretPath, ok, 201},
			{"PUT", secretPath, ok, 200},
			{"PUT", secretPath, `{"spec":{"data":{"url":["` + cred + `"]}}}`, 422},
			{"PUT", secretPath, `{"spec":{"binary_data":{"url":"` + cred + `"}}}`, 422},
			{"PUT", secretPath, `{"spec":{"data":"` + cred + `"}}`, 422},
			{"PUT", secretPath, `{"spec":{"data":{"bad key":"` + cred + `"}}}`, 422},
			{"PUT", secretPath, `{"spec":{"data":{"url":"` + cred + `\u0000"}}}`, 422},
			{"PUT", secretPath, `{"spec":{"data":{"url":"` + cred + `"},"datum":{"x":"` + cred + `"}}}`, 422},
			{"PUT", secretPath, `{"spec":{"data":{"url":"` + cred + `"` + "\x01" + `}}}`, 422},
			{"PUT", secretPath, `{"spec":{"data":{"url":"` + cred + `"},"hash":"0123456789abcdef"}}`, 422},
			{
				"POST",
				"/v1/batch",
				`{"writes":[{"put":{"kind":"Secret","meta":{"namespace":"default","name":"two"},"spec":{"data":{"a":"` +
					cred + `"}}}},{"put":{"kind":"App","meta":{"namespace":"default","name":"x"},"spec":{}}}]}`,
				422,
			},
			{
				"POST",
				"/v1/batch",
				`{"writes":[{"put":{"kind":"Secret","meta":{"namespace":"default","name":"two"},"spec":{"data":{"a":"` +
					cred + `"}}}}]}`,
				200,
			},
			{"GET", secretPath, "", 200},
			{"GET", "/v1/secrets", "", 200},
			{"GET", "/v1/contents", "", 200},
			{"GET", "/v1/events", "", 200},
			{"DELETE", "/v1/namespaces/default/secrets/two", "", 200},
		} {
			code, got := call(s, system, tc.method, tc.path, tc.body)
			if code != tc.want || strings.Contains(got, cred) {
				t.Errorf("%s %s: %d %s, want %d and no value", tc.method, tc.path, code, got, tc.want)
			}
		}

		v := readSecretValues(t, s, "db")
		if v["url"] != cred || len(v["key"]) != 32 {
			t.Fatalf("got the values %v, want the declared url and a key of 32 characters", v)
		}

		snap, err := s.cache.Latest(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		snap.Each(state.Root, "", func(o *state.Object) bool {
			if strings.Contains(string(o.Value)+string(o.Body), cred) || strings.Contains(string(o.Value), v["key"]) {
				t.Errorf("%s contains a secret value in plain text", o.Key)
			}

			return true
		})
		put(t, s, "/v1/servers/s1", `{"spec":{"address":"10.0.0.1:7443"}}`, 201)

		for _, who := range []state.Identity{
			system,
			{Role: state.RoleUser, Name: "ada"},
			{Role: state.RoleServer, Name: "s1"},
		} {
			hash := must(client.Of(c, api.Secrets).Get(t.Context(), "default", "db"))(t).Spec.Hash
			code, got := call(s, who, "GET", secretPath+"/versions/"+hash, "")
			if code != 403 || strings.Contains(got, cred) {
				t.Errorf("%s reads a version: got %d %s, want 403 without the value", who, code, got)
			}
		}
	})
}

// TestSecretUpdates checks that data replaces all values, that a hash keeps or restores the values of
// its version, and that generated values stay until their settings change.
func TestSecretUpdates(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		one := put(t, s, secretPath, `{"spec":{"data":{"a":"1","b":"2"},"generate":{"key":{}}}}`, 201)
		v1 := readSecretValues(t, s, "db")
		same := put(t, s, secretPath, `{"spec":{"data":{"b":"2","a":"1"},"generate":{"key":{}}}}`, 200)
		if same.Spec.Hash != one.Spec.Hash || same.Meta.Generation != 1 {
			t.Errorf("same values: got generation %d, hash %s, want no change", same.Meta.Generation, same.Spec.Hash)
		}

		back := put(t, s, secretPath, `{"spec":`+string(state.Marshal(one.Spec))+`}`, 200)
		if back.Meta.Generation != 1 {
			t.Errorf("writing the spec that was read: generation %d, want 1", back.Meta.Generation)
		}

		two := put(t, s, secretPath, `{"spec":{"data":{"a":"3"},"generate":{"key":{}}}}`, 200)
		v2 := readSecretValues(t, s, "db")
		if _, b := v2["b"]; b || v2["a"] != "3" || v2["key"] != v1["key"] || two.Meta.Generation != 2 {
			t.Errorf("after new data: %v, before: %v; want only the new data and the generated value", v2, v1)
		}

		put(t, s, secretPath, `{"spec":{"hash":"`+two.Spec.Hash+`","generate":{"key":{"version":1}}}}`, 200)

		v3 := readSecretValues(t, s, "db")
		if v3["a"] != "3" || v3["key"] == v1["key"] || len(v3["key"]) != 32 {
			t.Errorf("after a change of generate: %v, want another generated value and the same data", v3)
		}

		put(t, s, secretPath, `{"spec":`+string(state.Marshal(one.Spec))+`}`, 200)

		if v := readSecretValues(t, s, "db"); v["a"] != "1" || v["b"] != "2" || v["key"] != v1["key"] {
			t.Errorf("restored %v, want %v", v, v1)
		}

		put(t, s, secretPath, `{"spec":{"hash":"ffffffffffffffff"}}`, 422)
		put(t, s, secretPath, `{"spec":{"keys":["a"]}}`, 422)
	})
}

// TestBinarySecret checks that binary data is part of the version like text, and is kept and restored with
// it.
func TestBinarySecret(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		one := put(t, s, secretPath, `{"spec":{"data":{"a":"1"},"binary_data":{"jks":"/u3+7Q=="}}}`, 201)
		if one.Spec.BinaryData != nil {
			t.Errorf("the response has binary data: %v", one.Spec.BinaryData)
		}

		same := put(t, s, secretPath, `{"spec":{"data":{"a":"1"},"binary_data":{"jks":"/u3+7Q=="}}}`, 200)
		text := put(t, s, secretPath, `{"spec":{"data":{"a":"1","jks":"/u3+7Q=="}}}`, 200)
		if same.Spec.Hash != one.Spec.Hash || text.Spec.Hash == one.Spec.Hash {
			t.Errorf("got hash %s, again %s, as text %s, want only the last to differ",
				one.Spec.Hash, same.Spec.Hash, text.Spec.Hash)
		}

		restored := put(t, s, secretPath, `{"spec":{"hash":"`+one.Spec.Hash+`"}}`, 200)
		v := readSecretValues(t, s, "db")
		if restored.Spec.Hash != one.Spec.Hash || v["jks"] != "/u3+7Q==" || v["a"] != "1" {
			t.Errorf("restored %s with %v, want %s", restored.Spec.Hash, v, one.Spec.Hash)
		}

		call(s, system, "PUT", "/v1/namespaces/default/configs/web",
			`{"spec":{"data":{"a":"1"},"binary_data":{"jks":"/u3+7Q=="}}}`)
		hash := api.ConfigSpec{
			Data:       map[string]string{"a": "1"},
			BinaryData: map[string]string{"jks": "/u3+7Q=="},
		}.Hash("config/web")

		code, got := call(s, system, "GET", "/v1/namespaces/default/configs/web/versions/"+hash, "")
		if want := `"data":{"a":"1"},"binary_data":{"jks":"/u3+7Q=="}`; code != 200 || !strings.Contains(got, want) {
			t.Errorf("the version of a config: %d %s, want %s", code, got, want)
		}
	})
}

// TestNodesReadOnlyContentsOfTheirPods checks that a node can read exactly the versions of configs and
// secrets that its pods use, until these have ended.
func TestNodesReadOnlyContentsOfTheirPods(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		secret := put(t, s, secretPath, `{"spec":{"data":{"url":"new"}}}`, 201)
		old := secret.Spec.Hash
		secret = put(t, s, secretPath, `{"spec":{"data":{"url":"`+cred+`"}}}`, 200)
		call(s, system, "PUT", "/v1/namespaces/default/configs/web", `{"spec":{"data":{"level":"debug"}}}`)
		config := api.ConfigSpec{Data: map[string]string{"level": "debug"}}.Hash("config/web")

		for _, n := range []string{"w1", "w2"} {
			makeNode(t, c, n, "2", "1Gi")
		}

		p := &api.Pod{Meta: api.Meta{Namespace: "default", Name: "user"}}
		p.Spec.Container = api.Container{Image: "nginx:1"}
		p.Spec.Contents = map[string]string{"secret/db": secret.Spec.Hash, "config/web": config}
		p = must(client.Of(c, api.Pods).Create(t.Context(), p))(t)
		node := func(name string) state.Identity { return state.Identity{Role: state.RoleNode, Name: name} }
		checkRead := func(caller state.Identity, path string, want int, has string) {
			t.Helper()

			code, got := call(s, caller, "GET", "/v1/namespaces/default/"+path, "")
			leaksValue := code != 200 && strings.Contains(got, cred)
			if code != want || !strings.Contains(got, has) || leaksValue {
				t.Errorf("%s reads %s: %d %s, want %d with %q", caller, path, code, got, want, has)
			}
		}
		current := "secrets/db/versions/" + secret.Spec.Hash
		checkRead(node("w1"), current, 403, "no pod on the node uses this version")
		bindPod(t, c, "user", "w1")
		checkRead(node("w1"), current, 200, cred)
		checkRead(node("w1"), "configs/web/versions/"+config, 200, "debug")
		checkRead(node("w1"), "secrets/db/versions/"+old, 403, "no pod on the node uses this version")
		checkRead(node("w1"), "secrets/other/versions/"+secret.Spec.Hash, 403, "no pod on the node uses this version")
		checkRead(node("w1"), "configs/db/versions/"+secret.Spec.Hash, 403, "no pod on the node uses this version")
		checkRead(node("w1"), "secrets/db", 403, "may not read")
		checkRead(node("w1"), "contents/"+api.ContentName("secret/db", secret.Spec.Hash), 403, "may not read")
		checkRead(node("w2"), current, 403, "no pod on the node uses this version")
		checkRead(node("w2"), "configs/web/versions/"+config, 403, "no pod on the node uses this version")
		checkRead(state.Identity{Role: state.RoleUser, Name: "ada"}, "configs/web/versions/"+config, 200, "debug")
		p.Status.Phase = api.PhaseSucceeded
		must(client.Of(c, api.Pods).PutStatus(t.Context(), p))(t)
		checkRead(node("w1"), current, 403, "no pod on the node uses this version")

		for _, path := range []string{
			"/v1/namespaces/default/contents/x",
			"/v1/namespaces/default/contents/" + api.ContentName("secret/db", old),
		} {
			if code, _ := call(s, system, "PUT", path, `{"spec":{"of":"secret/db","hash":"x"}}`); code != 403 {
				t.Errorf("direct write of a version: got %d, want 403", code)
			}
		}

		if code, _ := call(s, node("w1"), "POST", "/v1/keys/secrets", ""); code != 403 {
			t.Errorf("a node rotates keys: got %d, want 403", code)
		}
	})
}

func TestLengthOfASecretIsNotRevealed(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		var hash string

		measure := func(password string, code int) api.Memory {
			hash = put(t, s, secretPath, `{"spec":{"data":{"a":"`+password+`"}}}`, code).Spec.Hash
			name := api.ContentName("secret/db", hash)

			return must(client.Of(c, api.Contents).Get(t.Context(), "default", name))(t).Spec.Size
		}

		if short, long := measure("1234", 201), measure(strings.Repeat("x", 2000), 200); short != long {
			t.Errorf("got the sizes %s and %s, want equal ones", short, long)
		}

		// Only the sum with the stored value exceeds the limit.
		added := `{"spec":{"hash":"` + hash + `","data":{"b":"` + strings.Repeat("x", api.MaxContent-1000) + `"}}}`
		newBearer(t, s, "default/planner").want("PUT "+secretPath+"?dry_run=true", added, 200, "")
	})
}

// TestPodNeedsItsContents checks that a pod cannot be created if a version that it uses no longer
// exists. It could never start.
func TestPodNeedsItsContents(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		p := &api.Pod{Meta: api.Meta{Namespace: "default", Name: "late"}}
		p.Spec.Container = api.Container{Image: "nginx:1"}
		p.Spec.Contents = map[string]string{"secret/db": "0123456789abcdef"}

		_, err := client.Of(c, api.Pods).Create(t.Context(), p)
		if !api.Is(err, api.Precondition) || !strings.Contains(err.Error(), "no longer exists") {
			t.Errorf("got %v, want an error about the missing version", err)
		}
	})
}

// TestRotateKeys checks that after a rotation all values can be decrypted with only the new key, and
// that their hashes are unchanged.
func TestRotateKeys(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		before := map[string]string{}
		for _, name := range []string{"a", "b", "c"} {
			before[name] = put(
				t, s, "/v1/namespaces/default/secrets/"+name, `{"spec":{"data":{"k":"`+name+`-value"}}}`, 201,
			).Spec.Hash
		}

		var r api.Keys
		for i, query := range []string{"", "?forget=true"} {
			code, got := call(s, system, "POST", "/v1/keys/secrets"+query, "")
			if code != 200 || json.Unmarshal([]byte(got), &r) != nil || r.Reencrypted != 3 {
				t.Fatalf("rotation %d: got %d %s, want 200 and 3 re-encrypted versions", i, code, got)
			}
		}

		snap := must(s.cache.Latest(t.Context()))(t)

		set, err := s.keyring.Open(snap.Get(keyring.Key))
		if err != nil {
			t.Fatal(err)
		}

		current := set.Secrets.CurrentID()
		if len(r.Removed) != 2 || !slices.Equal(r.Secrets, []string{current}) || slices.Contains(r.Removed, current) {
			t.Errorf(
				"got removed keys %v and remaining %v, want two removed and only %s",
				r.Removed,
				r.Secrets,
				current,
			)
		}

		for name, hash := range before {
			if v := readSecretValues(t, s, name); v["k"] != name+"-value" {
				t.Errorf("secret %s has the values %v, want those from before the rotation", name, v)
			}

			o := put(t, s, "/v1/namespaces/default/secrets/"+name, `{"spec":{"data":{"k":"`+name+`-value"}}}`, 200)
			if o.Spec.Hash != hash || o.Meta.Generation != 1 {
				t.Errorf("the same values of %s have another hash after a rotation", name)
			}
		}

		snap = must(s.cache.Latest(t.Context()))(t)
		for _, key := range rotation.ListSealedKeys(snap) {
			if keys.KeyIDOf(snap.Get(key).Value) != current {
				t.Errorf("%s is encrypted with an old key", key)
			}
		}
	})
}

// TestAddedValues checks which values a write keeps, and that a secret may have none.
func TestAddedValues(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		write := func(spec api.SecretSpec) (*api.Secret, error) {
			secret := &api.Secret{Meta: api.Meta{Namespace: "default", Name: "db"}, Spec: spec}
			return client.Of(c, api.Secrets).Put(t.Context(), secret)
		}

		hash := must(write(api.SecretSpec{}))(t).Spec.Hash
		hash = must(write(api.SecretSpec{Hash: hash, Data: map[string]string{"a": "1", "b": "2"}}))(t).Spec.Hash
		must(write(api.SecretSpec{Hash: hash, BinaryData: map[string]string{"b": "AA=="}}))(t)

		secret := must(write(api.SecretSpec{Generate: map[string]api.Generate{"c": {}}}))(t)
		if got := strings.Join(secret.Effective.Keys, ","); got != "a,b,c" || secret.Spec.Keys != nil {
			t.Errorf("got the keys %s, and %v in the spec, want a,b,c only in effective", got, secret.Spec.Keys)
		}

		if values := readSecretValues(t, s, "db"); values["a"] != "1" || values["b"] != "AA==" {
			t.Errorf("got the values %v, want those of both writes", values)
		}

		large := strings.Repeat("x", api.MaxContent*2/3)
		hash = must(write(api.SecretSpec{Data: map[string]string{"a": large}}))(t).Spec.Hash

		_, err := write(api.SecretSpec{Hash: hash, Data: map[string]string{"b": large}})
		wantError(t, err, api.Invalid, "all values together must have at most")

		secret = must(write(api.SecretSpec{Data: map[string]string{}, Generate: map[string]api.Generate{"c": {}}}))(t)
		if got := strings.Join(secret.Effective.Keys, ","); got != "c" {
			t.Errorf("got the keys %s after a write with empty data, want only the generated c", got)
		}
	})
}
