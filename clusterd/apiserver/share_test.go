package apiserver

import (
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const copyOfProduction = `{"spec":{"size":"1Gi","from":{"backup_of":"prod/db"}}}`

// shareProduction declares the volume prod/db with backups and a share, which is JSON.
func shareProduction(t *testing.T, s *Server, c *client.Client, share string) {
	t.Helper()

	makeNamespace(t, c, "prod", api.NamespaceSpec{Backup: &testBackup})

	for path, body := range map[string]string{
		"secrets/backup": `{"spec":{"data":{"RESTIC_PASSWORD":"hunter2"}}}`,
		"volumes/db":     `{"spec":{"size":"1Gi","share":` + share + `}}`,
	} {
		if code, got := call(s, system, "PUT", "/v1/namespaces/prod/"+path, body); code >= 300 {
			t.Fatalf("put %s: %s", path, got)
		}
	}
}

func TestOnlyNamedNamespacesAndPreviewsMayCopy(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		shareProduction(t, s, c, `{"with":["staging","shop-pr-*","shop-qa"],"all_data":true}`)

		template := api.NamespaceSpec{Quota: &api.Quota{Storage: "9Gi"}, Previews: &api.Previews{}}
		makeNamespace(t, c, "shop", template)
		makeNamespace(t, c, "shop-pr", template)

		for _, tc := range []struct {
			namespace, previewOf string
			code                 int
			want                 string
		}{
			{"staging", "", 201, ""},
			{"shop-pr-7", "shop-pr", 201, ""},
			{"other", "", 422, `add \"other\" to share.with`},
			{"shop-pr-legacy", "", 422, "share.with"},
			{"shop-pr-8", "shop", 422, `add \"shop-*\"`},
			{"shop-qa", "shop", 422, `add \"shop-*\"`},
		} {
			makeNamespace(t, c, tc.namespace, api.NamespaceSpec{PreviewOf: tc.previewOf})
			wantResponse(t, s, system, "PUT", "/v1/namespaces/"+tc.namespace+"/volumes/db", copyOfProduction,
				tc.code, tc.want)
		}

		wantResponse(t, s, system, "PUT", "/v1/namespaces/prod/volumes/old", copyOfProduction, 422, "own namespace")
		wantResponse(t, s, system, "PUT", backedUpPath,
			`{"spec":{"size":"1Gi","share":{"with":["a"],"all_data":true}}}`, 422, "needs backups")
		wantResponse(t, s, system, "PUT", "/v1/namespaces/prod/volumes/db",
			`{"spec":{"size":"1Gi","share":{"with":["a"]}}}`, 422, "all_data = true")
		wantResponse(t, s, system, "PUT", "/v1/namespaces/prod/volumes/db",
			`{"spec":{"size":"1Gi","share":{"with":["a"],"all_data":false}}}`, 422, "all_data = true")
	})
}

func TestCopyGetsKeysAndDataOnlyUnderTheCurrentTerms(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const (
			keys       = backedUpPath + "/repository?for=restore"
			plain      = `{"with":["default"],"all_data":true}`
			anonymized = `{"with":["default"],"anonymize":{"image":"app:1","command":["anonymize"]}}`
		)

		shareProduction(t, s, c, plain)

		spec := api.VolumeSpec{Size: "1Gi", From: &api.VolumeFrom{BackupOf: "prod/db"}}
		agent := bindToFirstNode(t, c, spec)

		setAttempt := func(by state.Identity, name string, step api.CopyStep, code int) {
			t.Helper()

			v := must(client.Of(c, api.Volumes).Get(t.Context(), "default", "data"))(t)
			source := must(client.Of(c, api.Volumes).Get(t.Context(), "prod", "db"))(t)

			wantResponse(t, s, by, "PUT", backedUpPath+"/attempt",
				fmt.Sprintf(`{"status":{"attempt":{"name":%q,"step":%q,"terms":%q,"generation":%d}}}`,
					name, step, api.HashCopyTerms(v, source, ""), v.Meta.Generation), code, "")
		}
		report := func(attempt string, code int, want string) {
			t.Helper()
			wantResponse(t, s, agent, "PUT", backedUpPath+"/data",
				`{"status":{"data":{"size":"1Gi","new":true,"restored":{"id":"b"},"attempt":"`+attempt+`"}}}`,
				code, want)
		}

		wantResponse(t, s, agent, "GET", keys, "", 409, "clusterd upgrade")

		node := must(client.Of(c, api.Nodes).Get(t.Context(), "", "w1"))(t)
		node.Status.AddedFields = wire.AddedFields
		must(client.Of(c, api.Nodes).PutStatus(t.Context(), node))(t)

		wantResponse(t, s, agent, "GET", keys, "", 409, "is released")
		setAttempt(agent, "first", api.CopyStepReleased, 403)
		setAttempt(system, "first", api.CopyStepReleased, 200)
		wantResponse(t, s, agent, "GET", keys, "", 200, "hunter2")
		wantResponse(t, s, agent, "GET", backedUpPath+"/repository?for=backup", "", 409, "no volume data with backups")

		t.Log("the owner changes the share while the node restores")
		shareProduction(t, s, c, `{"with":["other"],"all_data":true}`)
		wantResponse(t, s, agent, "GET", keys, "", 409, "share.with")
		report("first", 409, "share.with")

		shareProduction(t, s, c, anonymized)
		report("first", 409, "is released")

		t.Log("the receiver hides where the data is from")
		wantResponse(t, s, system, "PUT", backedUpPath, `{"spec":{"size":"1Gi"}}`, 200, "")
		report("first", 409, "earlier attempt")
		wantResponse(t, s, system, "PUT", backedUpPath, copyOfProduction, 200, "")

		setAttempt(system, "second", api.CopyStepAnonymizing, 200)
		report("second", 409, "is released")

		setAttempt(system, "second", api.CopyStepReleased, 200)
		wantResponse(t, s, agent, "GET", keys, "", 409, "only the anonymized files")
		report("first", 409, "earlier attempt")
		report("second", 200, "")
	})
}

func TestCopyExpiresWithItsPreview(t *testing.T) {
	const (
		path    = "/v1/namespaces/shop-pr-7"
		members = `"image":"db:1","stateful":{},"replicas":2,"mounts":{"/d":{"volume":"db","size":"1Gi"}},` +
			`"deletion_protection":true`
		replicated = `{"spec":{` + members + `,"health":{"primary":{"exec":["true"]}}}}`
		sharded    = `{"spec":{` + members + `}}`
		web        = `{"spec":{"image":"a:1","deletion_protection":true}}`
		own        = `{"spec":{"size":"1Gi"}}`
	)

	for name, tc := range map[string]struct {
		objects map[string]string // beside the copy db-0
		holder  string
	}{
		"only the copy": {nil, ""},
		"replicas":      {map[string]string{"apps/db": replicated, "volumes/db-1": own}, ""},
		"shards":        {map[string]string{"apps/db": sharded, "volumes/db-1": own}, "volume db-1"},
		"other data":    {map[string]string{"apps/db": replicated, "volumes/files": own}, "volume files"},
		"other app":     {map[string]string{"apps/web": web}, "app web"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, c *client.Client) {
				shareProduction(t, s, c, `{"with":["shop-pr-*"],"all_data":true}`)
				makeNamespace(t, c, "shop-pr",
					api.NamespaceSpec{Quota: &api.Quota{Storage: "9Gi"}, Previews: &api.Previews{}})
				makeNamespace(t, c, "shop-pr-7", api.NamespaceSpec{PreviewOf: "shop-pr"})
				put(t, s, path+"/volumes/db-0", copyOfProduction, 201)

				for object, body := range tc.objects {
					put(t, s, path+"/"+object, body, 201)
				}

				t.Log("the data stays a copy without from")
				put(t, s, path+"/volumes/db-0/data", `{"status":{"data":{"size":"1Gi"}}}`, 200)
				put(t, s, path+"/volumes/db-0", own, 200)

				user := must(createToken(s, "ops", []api.Rule{rule("*", "namespaces", "delete")}))(t)
				if w := (attempt{method: "DELETE", path: path + "?force=true"}).send(s, user); w.Code != 409 {
					t.Errorf("a user got %d %s, want the protection to hold", w.Code, w.Body)
				}

				if tc.holder != "" {
					wantResponse(t, s, system, "DELETE", path+"?force=true", "", 409, "deleted: "+tc.holder+" is")
					wantResponse(t, s, system, "DELETE", path+"/volumes/db-0", "", 409, "is protected")

					return
				}

				wantResponse(t, s, system, "DELETE", path+"?force=true", "", 200, "")
				wantResponse(t, s, system, "DELETE", path+"/volumes/db-0", "", 200, "")
			})
		})
	}
}

func TestStatusNamesWhatHoldsAnExpiredNamespace(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNamespace(t, c, "trial", api.NamespaceSpec{ExpiresAfter: "1m"})
		put(t, s, "/v1/namespaces/trial/status", `{"status":{"reason":"expiry_blocked","message":"has a volume"}}`, 200)

		wantResponse(t, s, system, "GET", "/v1/status", "", 200, "it has a volume")
		wantResponse(t, s, system, "GET", "/v1/status?namespace=trial", "", 200, "expiry_blocked")
		wantResponse(t, s, system, "GET", "/v1/status?namespace=default", "", 200, `"problems":[]`)
	})
}
