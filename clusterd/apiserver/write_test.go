package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestLifecycleOfEachKind creates, reads, changes, lists and deletes an object of each kind, and
// checks the most important errors.
func TestLifecycleOfEachKind(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for _, k := range api.Kinds {
			i := k.Info()
			if i.Name == api.Contents.Name {
				continue // only the API server writes them: see secret_test.go
			}

			readSpec := sample(i)
			if i.Name == api.Secrets.Name {
				readSpec = `{"hash":"` // secrets are write-only
			}

			ns := ""
			if i.Scope == api.Namespaced {
				ns = "default"
			}

			path := client.Path(i, ns, sampleName)
			collection := client.Path(i, ns, "")
			step := func(name, method, path, body string, want int, has string, header ...string) {
				t.Helper()

				code, got := call(s, system, method, path, body, header...)
				if code != want || !strings.Contains(got, has) {
					t.Fatalf("%s: %s: %d %s, want %d with %s", i.Name, name, code, got, want, has)
				}
			}
			step("read a missing object", "GET", path, "", 404, "not found")
			step("misspelled field", "PUT", path, `{"speck":{}}`, 422, "did you mean spec?")
			step("unknown field in the spec", "PUT", path, `{"spec":{"unknown_field":1}}`, 422, `"spec.unknown_field"`)
			step("wrong kind", "PUT", path, `{"kind":"Other"}`, 422, `"path":"kind"`)
			step("wrong name", "PUT", path, `{"meta":{"name":"other"},"spec":`+sample(i)+`}`, 422, `"path":"meta.name"`)
			step("replace a missing object", "PUT", path, `{"spec":`+sample(i)+`}`, 404, "", "If-Match", "1")
			step("create", "PUT", path, `{"spec":`+sample(i)+`}`, 201, `"generation":1`, "If-None-Match", "*")
			step("create again", "PUT", path, `{"spec":`+sample(i)+`}`, 409,
				"already exists: last written by system:test", "If-None-Match", "*")
			step("write without changes", "PUT", path, `{"spec":`+sample(i)+`}`, 200, `"generation":1`)
			step("read", "GET", path, "", 200, `"spec":`+readSpec)
			step("change labels", "PUT", path, `{"meta":{"labels":{"team":"a"}},"spec":`+sample(i)+`}`, 200,
				`"labels":{"team":"a"}`, "If-Match", "1")
			step("list", "GET", collection+"?label=team=a", "", 200, `"name":"`+sampleName+`"`)
			step("list with another label", "GET", collection+"?label=team=b", "", 200, `"items":[]`)
			step("unknown filter", "GET", collection+"?lable=team=b", "", 400, "did you mean label?")
			step("status with an unknown field", "PUT", path+"/status", `{"status":{"future_field":{"a":1}}}`,
				200, `"status":{"future_field":{"a":1}}`)
			step("replace another generation", "PUT", path, `{"spec":`+sample(i)+`}`, 412, "generation is 1, not 7",
				"If-Match", "7")
			step("unsupported method", "POST", path, "", 405, "")
			step("delete another uid", "DELETE", path+"?uid=other", "", 412, "was deleted and created again")
			step("delete", "DELETE", path, "", 200, `"name":"`+sampleName+`"`)

			if i.TwoStep {
				step("read while deleting", "GET", path, "", 200, `"deleted_at"`)
				step("write while deleting", "PUT", path, `{"spec":`+sample(i)+`}`, 409, "is being deleted")
				step("finalize", "DELETE", path+"?final=true", "", 200, `"name":"`+sampleName+`"`)
			}

			step("read after deletion", "GET", path, "", 404, "not found")
		}
	})
}

// TestRoutesRequireAuthentication checks each route that is not public, and an unknown path.
func TestRoutesRequireAuthentication(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for _, rt := range s.routes() {
			if rt.Public {
				continue
			}

			path := strings.NewReplacer("{namespace}", "default", "{name}", "x").Replace(rt.Path())
			for _, auth := range []string{
				"",
				"Bearer",
				"Bearer x",
				"Basic YTpi",
				"Bearer ct_tabc_" + strings.Repeat("0", 48),
			} {
				r := httptest.NewRequest(rt.Method(), path, nil)
				if auth != "" {
					r.Header.Set("Authorization", auth)
				}

				w := httptest.NewRecorder()
				s.ServeHTTP(w, r)

				if w.Code != 401 || w.Header().Get("WWW-Authenticate") == "" ||
					w.Header().Get("Content-Type") != "application/problem+json" {
					t.Errorf("%s %s with Authorization %q: %d %s, want 401", rt.Method(), path, auth, w.Code, w.Body)
				}
			}
		}

		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest("GET", "/anything/else", nil))

		if w.Code != 401 {
			t.Errorf("unknown path without authentication: %d, want 401", w.Code)
		}
	})
}

// TestErrorsNameFields checks that validation errors have the path of each invalid field and contain
// no values, which may be secret.
func TestErrorsNameFields(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		code, got := call(s, system, "PUT", "/v1/namespaces/default/apps/web",
			`{"spec":{"image":7,"replicsa":3,"health":{"htpp":"/","interval":false},
			"env":{"PASSWORD":["hunter2"]},"ports":"80","sidecars":{"log":{"immage":"x"}}},"meta":{"lables":{}}}`)
		if code != 422 {
			t.Fatalf("got %d %s, want 422", code, got)
		}

		var e api.Error
		if err := json.Unmarshal([]byte(got), &e); err != nil {
			t.Fatal(err)
		}

		if strings.Contains(got, "hunter2") {
			t.Errorf("the response contains a value of the request: %s", got)
		}

		if len(e.Fields) != 1 || e.Fields[0].Path != "meta.lables" {
			t.Errorf("errors outside the spec: %v, want only meta.lables", e.Fields)
		}

		_, got = call(s, system, "PUT", "/v1/namespaces/default/apps/web",
			`{"spec":{"image":7,"replicsa":3,"health":{"htpp":"/","interval":false},
			"env":{"PASSWORD":["hunter2"]},"ports":"80","sidecars":{"log":{"immage":"x"}}}}`)
		e = api.Error{}
		if err := json.Unmarshal([]byte(got), &e); err != nil {
			t.Fatal(err)
		}

		want := []string{
			"spec.image: must be a string, got a number",
			"spec.replicsa: unknown field: did you mean replicas?",
			"spec.health.htpp: unknown field: did you mean http?",
			"spec.health.interval: must be a string, got a boolean",
			"spec.env.PASSWORD: must be a string, got a list",
			"spec.ports: must be an object, got a string",
			"spec.sidecars.log.immage: unknown field: did you mean image?",
		}
		for i, w := range want {
			if i >= len(e.Fields) || e.Fields[i].Error() != w {
				t.Fatalf("errors at fields: %v, want %v", e.Fields, want)
			}
		}

		_, got = call(s, system, "PUT", "/v1/namespaces/default/apps/web",
			`{"spec":{"image":"n:1","cpu":"abc","replicas":-1,"env":{"1A":"hunter2"}}}`)
		if !strings.Contains(got, `"spec.cpu"`) || !strings.Contains(got, `"spec.replicas"`) ||
			!strings.Contains(got, `spec.env`) || strings.Contains(got, "hunter2") {
			t.Errorf("invalid values: got %s, want errors at cpu, replicas and env, without the values", got)
		}

		code, got = call(s, system, "PUT", "/v1/namespaces/nowhere/apps/web", `{"spec":{"image":"n:1"}}`)
		if code != 404 || !strings.Contains(got, "namespace nowhere does not exist") ||
			!strings.Contains(got, "create it first") || !strings.Contains(got, `"meta.namespace"`) {
			t.Errorf("write to a missing namespace: got %d %s, want 404 and how to create it", code, got)
		}

		code, got = call(s, system, "PUT", "/v1/namespaces/default/apps/web",
			`{"spec":{"image":"`+strings.Repeat("x", api.MaxRequest)+`"}}`)
		if code != 413 {
			t.Errorf("spec that is too large: %d %.200s, want 413", code, got)
		}

		code, got = call(s, system, "GET", "/v1/namespaces/default/appps", "")
		if code != 404 || !strings.Contains(got, "did you mean apps?") {
			t.Errorf("misspelled kind in the path: got %d %s, want 404 and a suggestion", code, got)
		}
	})
}

// TestSpecIsStoredVerbatim checks that the spec is returned exactly as it was written, that the
// effective spec with its defaults is computed by the write, and that writes of spec and status do
// not affect each other.
func TestSpecIsStoredVerbatim(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const path = "/v1/namespaces/default/apps/web"

		spec := `{"ports":{"http":"80"},"image":"a/b:1","command":["sh","-c","a < b && c > d"],"update":{"surge":0}}`
		code, got := call(s, system, "PUT", path, `{"spec": `+strings.ReplaceAll(spec, `,"image"`, `, "image"`)+`}`)
		if code != 201 || !strings.Contains(got, `"spec":`+spec) {
			t.Fatalf("response to the write: %d %s, want the spec %s", code, got, spec)
		}

		if !strings.Contains(got, `"effective":{`) || !strings.Contains(got, `"deadline":"5m"`) ||
			!strings.Contains(got, `a < b && c > d`) {
			t.Errorf("the response has no effective spec with defaults: %s", got)
		}

		_, read := call(s, system, "GET", path, "")
		if read != got {
			t.Errorf("GET returned\n%s, PUT returned\n%s", read, got)
		}

		code, got = call(
			s,
			system,
			"PUT",
			path,
			`{"spec":{"update":{"surge":0},"command":["sh","-c","a < b && c > d"],"image":"a/b:1","ports":{"http":"80"}}}`,
		)
		if code != 200 || !strings.Contains(got, `"generation":1`) {
			t.Errorf("a write that only reorders keys: %d %s, want generation 1", code, got)
		}

		_, got = call(s, system, "PUT", path+"/status", `{"status":{"ready":2},"spec":{"image":"other"}}`)
		if !strings.Contains(got, `"spec":`+spec) || !strings.Contains(got, `"generation":1`) {
			t.Errorf("a status write changed the spec: %s", got)
		}

		_, got = call(s, system, "PUT", path, `{"spec":{"image":"a/b:2"},"status":{"ready":9}}`)
		if !strings.Contains(got, `"status":{"ready":2}`) || !strings.Contains(got, `"generation":2`) {
			t.Errorf("a spec write changed the status: %s", got)
		}
	})
}

// TestStatusParts checks that nodes cannot write the health in their status, and that a write of one
// part preserves the other.
func TestStatusParts(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		call(s, system, "PUT", "/v1/nodes/w1", `{}`)
		node := state.Identity{Role: state.RoleNode, Name: "w1"}

		code, got := call(s, node, "PUT", "/v1/nodes/w1/status",
			`{"status":{"address":"10.0.0.1","health":{"verdict":"ready"}}}`)
		if code != 200 || strings.Contains(got, "verdict") {
			t.Errorf("status write of a node: got %d %s, want 200 and no health", code, got)
		}

		code, got = call(s, node, "PUT", "/v1/nodes/w1/health", `{"status":{"health":{"verdict":"ready"}}}`)
		if code != 403 {
			t.Errorf("a node writes its own health: %d %s, want 403", code, got)
		}

		_, got = call(s, system, "PUT", "/v1/nodes/w1/health",
			`{"status":{"address":"overwritten","health":{"verdict":"ready"}}}`)
		if !strings.Contains(got, `"address":"10.0.0.1"`) || !strings.Contains(got, `"verdict":"ready"`) {
			t.Errorf("after a write of the health: got %s, want the new health and the old address", got)
		}

		_, got = call(s, node, "PUT", "/v1/nodes/w1/status",
			`{"status":{"address":"10.0.0.2","health":{"verdict":"dead"}}}`)
		if !strings.Contains(got, `"address":"10.0.0.2"`) || !strings.Contains(got, `"verdict":"ready"`) {
			t.Errorf("after a write of the status: got %s, want the new address and the old health", got)
		}
	})
}

// TestNodePermissions checks that nodes can write only the status of themselves and their pods.
func TestNodePermissions(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		for _, n := range []string{"w1", "w2"} {
			makeNode(t, c, n, "2", "1Gi")
			makePod(t, c, "on-"+n, "100m", "16Mi")
			bindPod(t, c, "on-"+n, n)
		}

		node := state.Identity{Role: state.RoleNode, Name: "w1"}
		for _, tc := range []struct {
			method, path, body string
			want               int
		}{
			{"GET", "/v1/pods?node=w1", "", 200},
			{"GET", "/v1/endpoints", "", 200},
			{"GET", "/v1/nodes", "", 200},
			{"GET", "/v1/tokens", "", 403},
			{"PUT", "/v1/namespaces/default/pods/on-w1/status", `{"status":{"phase":"starting"}}`, 200},
			{"PUT", "/v1/namespaces/default/pods/on-w2/status", `{"status":{"phase":"starting"}}`, 403},
			{"PUT", "/v1/nodes/w1/status", `{"status":{"address":"10.0.0.1"}}`, 200},
			{"PUT", "/v1/nodes/w2/status", `{"status":{"address":"10.0.0.1"}}`, 403},
			{"PUT", "/v1/nodes/w1", `{"spec":{"cordoned":true}}`, 403},
			{"PUT", "/v1/namespaces/default/apps/x", `{"spec":{"image":"x:1"}}`, 403},
			{"DELETE", "/v1/namespaces/default/pods/on-w1", "", 403},
			{"DELETE", "/v1/namespaces/default/pods/on-w1?final=true", "", 403},
			{
				"POST",
				"/v1/batch",
				`{"writes":[{"bind":{"namespace":"default","pod":"on-w1","uid":"","node":"w1"}}]}`,
				403,
			},
			{"POST", "/v1/batch", `{"writes":[{"put":{"kind":"Namespace","meta":{"name":"mine"}}}]}`, 403},
			{
				"POST",
				"/v1/batch",
				`{"writes":[{"delete":{"ref":{"kind":"Pod","namespace":"default","name":"on-w1"}}}]}`,
				403,
			},
			{"GET", "/v1/nodes/w1/objects", "", 200},
			{"GET", "/v1/nodes/w2/objects", "", 403},
			{
				"POST",
				"/v1/events",
				`{"subject":{"kind":"Node","name":"w1"},"event":{"reason":"booted","message":"up"}}`,
				202,
			},
			{"GET", "/v1/namespaces/default/pods/on-w2/logs", "", 403},
			{"POST", "/v1/images", "", 403},
		} {
			if code, got := call(s, node, tc.method, tc.path, tc.body); code != tc.want {
				t.Errorf("%s %s: %d %s, want %d", tc.method, tc.path, code, got, tc.want)
			}
		}
	})
}

// TestPodPhaseNeverGoesBack checks that an agent which reconnects cannot report a stopped or lost pod
// as running.
func TestPodPhaseNeverGoesBack(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "2", "1Gi")
		makePod(t, c, "p", "100m", "16Mi")
		bindPod(t, c, "p", "w1")

		put := func(phase string) int {
			code, _ := call(s, state.Identity{Role: state.RoleNode, Name: "w1"}, "PUT",
				"/v1/namespaces/default/pods/p/status", `{"status":{"phase":"`+phase+`"}}`)

			return code
		}
		for _, tc := range []struct {
			phase string
			want  int
		}{
			{"running", 200}, {"starting", 409}, {"stopping", 200}, {"running", 409}, {"lost", 200}, {"running", 409},
			{"failed", 409}, {"lost", 200},
		} {
			if code := put(tc.phase); code != tc.want {
				t.Errorf("write of phase %s: %d, want %d", tc.phase, code, tc.want)
			}
		}
	})
}

// TestRepeatedRequestReturnsFirstResult checks that a system request with the same request ID gets the
// same response, until the object was written again.
func TestRepeatedRequestReturnsFirstResult(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const path = "/v1/namespaces/default/apps/web"
		create := func() (int, string) {
			return call(
				s, system, "PUT", path, `{"spec":{"image":"n:1"}}`, "If-None-Match", "*", api.HeaderRequestID, "r1",
			)
		}

		_, first := create()
		code, repeated := create()
		if code != 200 || repeated != first {
			t.Errorf("repeated create: got %d %s, want 200 %s", code, repeated, first)
		}

		call(s, system, "PUT", path+"/status", `{"status":{"ready":1}}`, api.HeaderRequestID, "s1")

		if code, got := create(); code != 200 || !strings.Contains(got, `"generation":1`) {
			t.Errorf("repeated create after a status write: got %d %s, want 200 and generation 1", code, got)
		}

		replace := func() int {
			code, _ := call(
				s, system, "PUT", path, `{"spec":{"image":"n:2"}}`, "If-Match", "1", api.HeaderRequestID, "r2",
			)

			return code
		}
		if first, repeated := replace(), replace(); first != 200 || repeated != 200 {
			t.Errorf("replace: %d, repeated: %d, want 200", first, repeated)
		}

		if code, _ := create(); code != 409 {
			t.Errorf("repeated create after a replace: %d, want 409", code)
		}
	})
}

// TestStaleWriteDoesNotRecreate checks that a write of an object that was read before its deletion
// neither creates it again nor changes a new object of the same name.
func TestStaleWriteDoesNotRecreate(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		services := client.Of(c, api.Services)
		svc := must(services.Create(ctx, newService("web", 0)))(t)
		if err := services.Delete(ctx, "default", "web", svc.Meta.UID); err != nil {
			t.Fatal(err)
		}

		_, err := services.Put(ctx, svc)
		wantCode(t, err, api.NotFound)

		created := must(services.Create(ctx, svc))(t) // an explicit create ignores the previous UID
		if created.Meta.UID == svc.Meta.UID {
			t.Error("the new object has the UID of the deleted one")
		}

		_, err = services.Put(ctx, svc)
		wantCode(t, err, api.Precondition)
		_, err = services.PutStatus(ctx, svc)
		wantCode(t, err, api.Precondition)
		wantCode(t, services.Delete(ctx, "default", "web", svc.Meta.UID), api.Precondition)
	})
}

func TestDryRunChangesNothing(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		code, got := call(s, system, "PUT", "/v1/namespaces/default/apps/web?dry_run=true", `{"spec":{"image":"n:1"}}`)
		if code != 201 || !strings.Contains(got, `"effective"`) {
			t.Errorf("dry run of a create: got %d %s, want 201 and the effective spec", code, got)
		}

		code, _ = call(s, system, "GET", "/v1/namespaces/default/apps/web", "")
		if code != 404 {
			t.Errorf("the app after a dry run: %d, want 404", code)
		}
	})
}

// TestConcurrentReplaces checks that exactly one of many concurrent replaces of a generation succeeds.
func TestConcurrentReplaces(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		apps := client.Of(c, api.Apps)
		must(apps.Create(ctx, newApp("web")))(t)

		for gen := int64(1); gen < 10; gen++ {
			var mu sync.Mutex
			succeeded := 0
			var wg sync.WaitGroup
			for i := range 8 {
				wg.Go(func() {
					a := newApp("web")
					a.Spec.Image = fmt.Sprintf("nginx:%d-%d", gen, i)
					_, err := apps.Replace(ctx, a, gen)
					mu.Lock()
					defer mu.Unlock()

					if err == nil {
						succeeded++
					} else if !api.Is(err, api.Precondition) {
						t.Error(err)
					}
				})
			}

			wg.Wait()

			if succeeded != 1 {
				t.Fatalf("%d replaces of generation %d succeeded, want 1", succeeded, gen)
			}
		}

		// Writes without a precondition and status writes all succeed, because the server retries them.
		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() {
				a := newApp("web")
				a.Spec.Image = fmt.Sprintf("nginx:x-%d", i)
				if _, err := apps.Put(ctx, a); err != nil {
					t.Error(err)
				}
			})
			wg.Go(func() {
				a := newApp("web")
				a.Status.Ready = i
				if _, err := apps.PutStatus(ctx, a); err != nil {
					t.Error(err)
				}
			})
		}

		wg.Wait()
	})
}

// TestNamespaceDeletion checks that a namespace that is being deleted accepts no new objects, and is
// removed only when it is empty.
func TestNamespaceDeletion(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := context.WithoutCancel(t.Context())
		namespaces := client.Of(c, api.Namespaces)
		apps := client.Of(c, api.Apps)
		shop := &api.Namespace{Meta: api.Meta{Name: "shop"}, Spec: api.NamespaceSpec{ForceDestroy: new(true)}}
		must(namespaces.Create(ctx, shop))(t)
		a := newApp("web")
		a.Meta.Namespace = "shop"
		must(apps.Create(ctx, a))(t)
		wantCode(t, namespaces.Finalize(ctx, "", "shop", ""), api.Conflict)

		if err := namespaces.Delete(ctx, "", "shop", ""); err != nil {
			t.Fatal(err)
		}

		b := newApp("late")
		b.Meta.Namespace = "shop"
		_, err := apps.Create(ctx, b)
		wantCode(t, err, api.Conflict)
		err = namespaces.Finalize(ctx, "", "shop", "")
		wantError(t, err, api.Conflict, "app/shop/web still exists")

		wantCode(t, apps.Finalize(ctx, "shop", "web", ""), api.Conflict)

		if err := apps.Delete(ctx, "shop", "web", ""); err != nil {
			t.Fatal(err)
		}

		if err := apps.Finalize(ctx, "shop", "web", ""); err != nil {
			t.Fatal(err)
		}

		if err := namespaces.Finalize(ctx, "", "shop", ""); err != nil {
			t.Fatal(err)
		}

		_, err = apps.Create(ctx, b)
		wantCode(t, err, api.NotFound)
		wantCode(t, namespaces.Delete(ctx, "", "default", ""), api.Conflict)
	})
}

// TestNamesCannotSelectOtherKeys checks that names in paths cannot select the store keys of other
// objects.
func TestNamesCannotSelectOtherKeys(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for _, path := range []string{
			"/v1/namespaces/default/apps/..%2f..%2ftokens%2fx", "/v1/nodes/.alloc", "/v1/tokens/a%2Fb",
			"/v1/namespaces/%2e%2e/apps/x", "/v1/namespaces/a%20b/apps/x",
		} {
			for _, m := range []string{"GET", "DELETE", "PUT"} {
				if code, got := call(s, system, m, path, `{}`); code < 300 || code >= 500 {
					t.Errorf("%s %s: %d %s, want a client error or a redirect", m, path, code, got)
				}
			}
		}
	})
}
