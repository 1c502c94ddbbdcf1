package apiserver

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// addUnknownFields adds an unknown field to each JSON object in raw, except for the maps with the
// given keys, whose keys are names and not fields.
func addUnknownFields(t *testing.T, raw string, maps ...string) string {
	t.Helper()

	var v any
	if err := json.Unmarshal([]byte(raw), &v); err != nil {
		t.Fatal(err)
	}

	var extend func(v any)
	extend = func(v any) {
		switch v := v.(type) {
		case []any:
			for _, e := range v {
				extend(e)
			}
		case map[string]any:
			for k, e := range v {
				if !slices.Contains(maps, k) {
					extend(e)
				}
			}

			v["later"] = map[string]any{"it": []any{1, "is"}}
		}
	}
	extend(v)

	return string(must(json.Marshal(v))(t))
}

// TestNewerMachines checks requests of agents and joining servers that have a newer version than this
// server. Unknown fields are ignored on all routes that machines use, and kept in a status. They are
// errors in requests of users, and in preconditions and specs of any caller.
func TestNewerMachines(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ca := useTestCA(t, s)
		s.members.Issuer = testIssuer{ca}
		makeNode(t, c, "w1", "2", "1Gi")
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi"})
		makePodWithMounts(t, c, "web", map[string]api.Mount{"/d": {Volume: "data"}})
		bindPod(t, c, "web", "w1")
		tok := pki.NewJoinToken(ca.Pin())
		must(client.Of(c, api.Tokens).Create(t.Context(), &api.Token{
			Meta: api.Meta{Name: tok.ID},
			Spec: api.TokenSpec{Role: api.RoleNode, Hash: tok.Hash()},
		}))(t)
		csr := string(must(signingRequest())(t))
		encode := func(v any) string { return string(must(json.Marshal(v))(t)) }

		join := encode(pki.JoinRequest{
			ID:      tok.ID,
			Secret:  tok.Secret,
			Name:    "w2",
			Address: "10.0.0.2",
			CSR:     csr,
			Labels:  map[string]string{"zone": "a"},
		})
		const pod = `{"kind":"Pod","meta":{"name":"web","namespace":"default"},` +
			`"status":{"phase":"running","containers":{"main":{"state":"running"}}}}`
		covered := []string{"/v1/batch", "/v1/renew"} // tested below
		for _, tc := range []struct {
			method, route, path, body string
			want, wantUser            int
		}{
			// callers are not authenticated yet
			{"POST", "/v1/join", "/v1/join", addUnknownFields(t, join, "labels"), 200, 200},
			{
				"POST",
				"/v1/events",
				"/v1/events",
				addUnknownFields(t, `{"subject":{"kind":"Node","name":"w1"},"event":{"reason":"r","message":"m"}}`),
				202,
				422,
			},
			{"POST", "/v1/nodes/{name}/wake", "/v1/nodes/w1/wake", addUnknownFields(t, `{"services":[]}`), 204, 422},
			{
				"PUT",
				"/v1/namespaces/{namespace}/images/{name}/copy",
				"/v1/namespaces/default/images/web/copy",
				addUnknownFields(t, `{"present":true}`),
				204,
				403,
			},
			{
				"PUT",
				"/v1/nodes/{name}/status",
				"/v1/nodes/w1/status",
				addUnknownFields(t,
					`{"kind":"Node","meta":{"name":"w1"},"status":{"address":"10.0.0.1","allocatable":{"cpu":"2"}}}`),
				200,
				422,
			},
			{
				"PUT",
				"/v1/nodes/{name}/volumes",
				"/v1/nodes/w1/volumes",
				addUnknownFields(t, `{"status":{"volumes":{"orphaned":[{"id":"a"}]}}}`),
				200,
				422,
			},
			{
				"PUT",
				httpapi.PodPath + "/status",
				"/v1/namespaces/default/pods/web/status",
				addUnknownFields(t, pod, "containers"),
				200,
				422,
			},
			{
				"PUT",
				"/v1/namespaces/{namespace}/volumes/{name}/data",
				"/v1/namespaces/default/volumes/data/data",
				addUnknownFields(t, `{"status":{"data":{"size":"1Gi"}}}`),
				200,
				422,
			},
		} {
			covered = append(covered, tc.route)
			for who, want := range map[state.Identity]int{
				{Role: state.RoleNode, Name: "w1"}:  tc.want,
				{Role: state.RoleUser, Name: "ada"}: tc.wantUser,
			} {
				code, got := call(s, who, tc.method, tc.path, tc.body)
				hasOtherReason := code == 422 && !strings.Contains(got, "unknown field")
				if code != want || hasOtherReason {
					t.Errorf("%s: %s %s %s: got %d %s, want %d", who, tc.method, tc.path, tc.body, code, got, want)
				}
			}
		}

		// Only the key of the certificate counts, with which w2 has joined.
		cert := must(ca.Issue([]byte(csr), pki.ID{Role: pki.Node, Name: "w2"}))(t)
		body := addUnknownFields(t, encode(pki.RenewRequest{CSR: string(must(signingRequest())(t))}))
		renewal := httptest.NewRequest(http.MethodPost, "/v1/renew", strings.NewReader(body))
		renewal.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{parseCertificate(t, string(cert))}}

		renewed := httptest.NewRecorder()
		s.ServeHTTP(renewed, renewal)

		if renewed.Code != http.StatusOK {
			t.Errorf("renewal with %s: got %d %s, want 200", body, renewed.Code, renewed.Body)
		}

		for _, kept := range []struct{ path, want string }{
			{"/v1/nodes/w1", `"address":"10.0.0.1"`},
			{"/v1/namespaces/default/pods/web", `"phase":"running"`},
			{"/v1/namespaces/default/volumes/data", `"size":"1Gi"`},
		} {
			_, got := call(s, system, "GET", kept.path, "")
			_, status, _ := strings.Cut(got, `"status":`)
			if !strings.Contains(status, kept.want) || !strings.Contains(status, `"later"`) {
				t.Errorf("%s: got %s, want a status with %s and the unknown field", kept.path, got, kept.want)
			}
		}

		if must(client.Of(c, api.Nodes).Get(t.Context(), "", "w2"))(t).Meta.Labels["zone"] != "a" {
			t.Error("known fields of a body with unknown fields were lost")
		}

		for _, tc := range []struct {
			who        state.Identity
			path, body string
			want       int
		}{
			{
				state.Identity{Role: state.RoleNode, Name: "w1"},
				"/v1/batch",
				`{"writes":[{"status":` + addUnknownFields(t, pod, "containers") + `}]}`,
				200,
			},
			{
				state.Identity{Role: state.RoleUser, Name: "ada"},
				"/v1/batch",
				`{"writes":[{"status":` + addUnknownFields(t, pod, "containers") + `}]}`,
				422,
			},
			{
				state.Identity{Role: state.RoleNode, Name: "w1"},
				"/v1/batch",
				`{"writes":[{"status":` + pod + `,"later":1}]}`,
				422,
			},
			{
				state.Identity{Role: state.RoleNode, Name: "w1"},
				"/v1/batch",
				`{"preconditions":[{"ref":{"kind":"Node","name":"w1"},"later":1}],"writes":[{"status":` + pod + `}]}`,
				422,
			},
			{
				system,
				"/v1/batch",
				`{"writes":[{"put":{"kind":"Namespace","meta":{"name":"shop"},"spec":{"later":1}}}]}`,
				422,
			},
		} {
			code, got := call(s, tc.who, "POST", tc.path, tc.body)
			hasOtherReason := code == 422 && !strings.Contains(got, `later","message":"`+"unknown field")
			if code != tc.want || hasOtherReason {
				t.Errorf("%s: %s: got %d %s, want %d", tc.who, tc.body, code, got, tc.want)
			}
		}

		for _, rt := range s.routes() {
			forMachines := rt.Permission == api.VerbJoin || rt.Permission == api.VerbReport || rt.Routine
			// machines write only some statuses; controllers and users write the others
			if rt.Kind != nil && rt.Operation == "status" {
				_, part, _ := strings.Cut(rt.Path(), "{name}/")
				machineParts := map[*state.Kind]string{
					state.Nodes:   "status",
					state.Pods:    "status",
					state.Volumes: "data",
				}
				forMachines = machineParts[rt.Kind] == part
			}

			if forMachines && rt.In != nil && !slices.Contains(covered, rt.Path()) {
				t.Errorf("machines use %s %s: add a test case with an unknown field", rt.Method(), rt.Path())
			}
		}
	})
}

// editStored replaces text in the value of a key, as another version would have written it.
func editStored(t *testing.T, s *Server, key, old, replacement string) {
	t.Helper()

	value := string(must(s.store.Get(t.Context(), key))(t).Value)
	if !strings.Contains(value, old) {
		t.Fatalf("%s is %s, want it to contain %s", key, value, old)
	}

	edited := []byte(strings.ReplaceAll(value, old, replacement))
	must(s.store.Commit(t.Context(), store.Txn{Then: []store.Op{store.Put(key, edited)}}))(t)
	synctest.Wait()
}

func TestAFieldNeedsAllServers(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = "/v1/namespaces/shop"

		older := &api.Server{Meta: api.Meta{Name: "s2"}, Spec: api.ServerSpec{Address: "10.0.0.2:7443"}}
		must(client.Of(c, api.Servers).Create(t.Context(), older))(t)
		mustSucceed(t, admission.RegisterFields(t.Context(), s.store, "s2"))
		editStored(t, s, state.Root+".fields/s2", `"devices":`, `"other":`)

		wantResponse(t, s, system, "PUT", path, `{"spec":{"quota":{"devices":0}}}`, 422, "spec.quota.devices")
		wantResponse(t, s, system, "PUT", path, `{"spec":{"quota":{"objects":9}}}`, 201, "")

		mustSucceed(t, admission.RegisterFields(t.Context(), s.store, "s2"))
		synctest.Wait()
		wantResponse(t, s, system, "PUT", path, `{"spec":{"quota":{"devices":0}}}`, 200, "")

		// Now s2 is a later version, and has written one of its fields.
		editStored(t, s, state.Root+".fields/s2", `"devices":`, `"later":null,"devices":`)
		editStored(t, s, state.Namespaces.Key("", "shop"), `"devices":`, `"later":1,"devices":`)

		want := "namespace/shop has the field spec.quota.later"
		if err := s.prepareCluster(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the start of a server: got %v, want %q", err, want)
		}

		// Only the pods of an unfinished release still have the field.
		editStored(t, s, state.Namespaces.Key("", "shop"), `"later":1,`, "")

		app := &api.App{Meta: api.Meta{Namespace: "shop", Name: "web"}}
		app.Spec.Image = "a:2"
		app = must(client.Of(c, api.Apps).Put(t.Context(), app))(t)
		app.Status.History = []api.Rollout{{Phase: api.RolloutComplete, Spec: []byte(`{"image":"a:1","later":1}`)}}
		must(client.Of(c, api.Apps).PutStatus(t.Context(), app))(t)

		want = "app/shop/web has the field spec.later in its last healthy release"
		if err := s.prepareCluster(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the start of a server during a release: got %v, want %q", err, want)
		}
	})
}

func TestAWriteKeepsTheDefaultsOfAnEarlierVersion(t *testing.T) {
	const check = `"image":"a:1","ports":{"http":"80"},"health":{"tcp":true}`

	for _, tc := range []struct {
		kind                           *state.Kind
		spec, change, current, earlier string
	}{
		{state.Apps, check, `"replicas":2`, `"timeout":"1s"`, `"timeout":"7s"`},
		{state.Apps, check, `"replicas":2`, `"cpu":"100m"`, `"cpu":"70m"`},
		{state.Jobs, `"image":"a:1"`, `"retries":1`, `"pull":"if_absent"`, `"pull":"always"`},
		{state.Jobs, `"image":"a:1"`, `"retries":1`, `"cpu":"100m"`, `"cpu":"70m"`},
		{state.Routes, `"hosts":["a.test"]`, `"service":"b"`, `"http":"redirect"`, `"http":"allow"`},
		{state.Volumes, `"size":"1Gi"`, `"deletion_protection":false`, `"writers":"pod"`, `"writers":"node"`},
	} {
		kind := tc.kind

		t.Run(kind.Info.Name+" "+tc.earlier, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
				path := client.Path(kind.Info, "default", "a")

				first := tc.spec
				if kind == state.Routes {
					first += `,"service":"a"`
				}

				wantResponse(t, s, system, "PUT", path, `{"spec":{`+first+`}}`, 201, tc.current)
				editStored(t, s, kind.Key("default", "a"), tc.current, tc.earlier)
				wantResponse(t, s, system, "PUT", path, `{"spec":{`+tc.spec+`,`+tc.change+`}}`, 200, tc.earlier)
			})
		})
	}
}

func TestDefaultRolesGetNewRightsUnlessChanged(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		roles := client.Of(c, api.Roles)
		hasJobs := func(name string) bool {
			return strings.Contains(
				string(state.Marshal(must(roles.Get(t.Context(), "", name))(t).Effective)),
				`"jobs"`,
			)
		}

		planner := must(roles.Get(t.Context(), "", api.Planner))(t)
		planner.Spec.Description = "ours"
		must(roles.Put(t.Context(), planner))(t)

		for _, name := range []string{api.Deployer, api.Planner} {
			editStored(t, s, state.Roles.Key("", name), `"jobs",`, "")
		}

		mustSucceed(t, s.prepareCluster(t.Context()))

		if !hasJobs(api.Deployer) || hasJobs(api.Planner) {
			t.Errorf("jobs in deployer: %t, in planner: %t; want only in the unchanged deployer",
				hasJobs(api.Deployer), hasJobs(api.Planner))
		}

		// An older server takes nothing away.
		editStored(t, s, state.Roles.Key("", api.Deployer), `"jobs",`, `"jobs","widgets",`)
		mustSucceed(t, s.prepareCluster(t.Context()))
		wantResponse(t, s, system, "GET", "/v1/roles/"+api.Deployer, "", 200, "widgets")
	})
}

func TestFieldIsRefusedUntilAllNodesKnowIt(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const (
			plain   = `{"spec":{"image":"web:1","mounts":{"/d":{"host":"/srv/a"}}}}`
			mounts  = `"mounts":{"/d":{"host":"/srv/a","writers":"node"}}`
			shared  = `{"spec":{"image":"web:1",` + mounts + `}}`
			sidecar = `{"spec":{"image":"web:1","sidecars":{"a":{"image":"log:1",` + mounts + `}}}}`
			older   = `{"status":{"version":"0.1.0"}}`
			refusal = "node w1 (version 0.1.0) does not know the field Mount.writers"
		)

		makeNamespace(t, c, "default", api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{"/srv"}}})
		makeNode(t, c, "w1", "2", "1Gi")
		put(t, s, "/v1/nodes/w1/status", older, 200)
		put(t, s, inDefault+"apps/web", plain, 201)

		wantResponse(t, s, system, "PUT", inDefault+"apps/web", shared, 422, refusal)
		wantResponse(t, s, system, "PUT", inDefault+"jobs/mend", sidecar, 422, refusal)

		put(t, s, "/v1/nodes/w1/status", `{"status":{"version":"0.1.1","added_fields":["Mount.writers"]}}`, 200)
		put(t, s, inDefault+"apps/web", shared, 200)

		step(t, "an app with the field can still be scaled beside an older node", func() {
			put(t, s, "/v1/nodes/w1/status", older, 200)
			put(t, s, inDefault+"apps/web", `{"spec":{"replicas":2,"image":"web:1",`+mounts+`}}`, 200)
		})
	})
}
