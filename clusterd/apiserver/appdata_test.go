package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// ordinalData gives each member of a stateful app its own volume: data-0, data-1 and so on.
var ordinalData = api.Mount{Volume: "data", Size: "1Gi"}

// formatMounting returns the body of a request for an app with the settings of spec, and mounts at /d0, /d1 and so on.
func formatMounting(t *testing.T, spec api.AppSpec, mounts ...api.Mount) string {
	spec.Image = "a:1"
	spec.Mounts = map[string]api.Mount{}

	for i, mount := range mounts {
		spec.Mounts[fmt.Sprint("/d", i)] = mount
	}

	return string(must(json.Marshal(map[string]any{"spec": spec}))(t))
}

func newStatefulSpec(replicas int) api.AppSpec {
	return api.AppSpec{Stateful: &api.Stateful{}, Replicas: &replicas}
}

// wantWarning checks the summaries of the warnings with a reason in the plan of a write. want is "" for none.
func wantWarning(t *testing.T, c *client.Client, path, body string, reason api.WarningReason, want string) {
	t.Helper()

	var plan api.WritePlan

	mustSucceed(t, c.Call(t.Context(), http.MethodPost, inDefault+path+"/plan", nil, json.RawMessage(body), &plan))

	var summaries []string
	for _, w := range plan.Warnings {
		if w.Reason == reason {
			summaries = append(summaries, w.Summary)
		}
	}

	got := strings.Join(summaries, "; ")
	if !strings.Contains(got, want) || (got == "") != (want == "") || len(plan.Errors) > 0 {
		t.Errorf("%s: got the warnings %q and errors %v, want %q", body, got, plan.Errors, want)
	}
}

// wantPlanError checks the errors in the plan of a write, which may have a query. want is "" for none.
func wantPlanError(t *testing.T, s *Server, path, query, body, want string) {
	t.Helper()

	var plan api.WritePlan

	code, raw := call(s, ann, "POST", inDefault+path+"/plan"+query, body)
	mustSucceed(t, json.Unmarshal([]byte(raw), &plan))

	got := api.Errors(plan.Errors).Error()
	if code != http.StatusOK || !strings.Contains(got, want) || (got == "") != (want == "") {
		t.Errorf("%s: got %d with the errors %q, want %q", body, code, got, want)
	}
}

// wantRefusal checks that both the plan and the write of an object fail.
func wantRefusal(t *testing.T, s *Server, path, body, want string) {
	t.Helper()
	wantPlanError(t, s, path, "", body, want)
	wantResponse(t, s, ann, "PUT", inDefault+path, body, 422, "")
}

func unprotect(t *testing.T, s *Server, path string) {
	t.Helper()
	wantResponse(t, s, ann, "DELETE", inDefault+path+"/protection", "", 200, "")
}

// formatReplaces returns the query of a plan in which an app is deleted first.
func formatReplaces(app string) string { return "?replaces_namespace=default&replaces=" + app }

// makeOrdinalVolume creates the volume data-0 of the app orders, with data.
func makeOrdinalVolume(t *testing.T, s *Server) {
	t.Helper()

	volumes := client.Of(client.InProcess(s.InProcess(system)), api.Volumes)
	v := must(volumes.Create(t.Context(), &api.Volume{
		Meta: api.Meta{Namespace: "default", Name: "data-0", Owner: new(api.Apps.Ref("default", "orders"))},
		Spec: api.VolumeSpec{Size: "1Gi"},
	}))(t)

	v.Status.Data.Size = "1Gi"
	must(volumes.PutPart(t.Context(), v, "data"))(t)
}

// TestOrdinalsOwnTheirVolumes changes the app orders, and lets other apps try to mount its volumes.
func TestOrdinalsOwnTheirVolumes(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const orders = inDefault + "apps/orders"

		twoMembers := formatMounting(t, newStatefulSpec(2), ordinalData)
		writerOfSecond := formatMounting(t, api.AppSpec{}, api.Mount{Volume: "data-1"})

		wantRefused := func(body string) {
			t.Helper()
			wantWarning(t, c, "apps/cache", body, api.WarnRefusedNow, "default/orders")
			wantResponse(t, s, system, "PUT", inDefault+"apps/cache", body, 422, "belongs to app orders")
		}

		step(t, "an ordinal cannot take the volume of a plain app", func() {
			put(t, s, orders, writerOfSecond, 201)
			wantRefused(twoMembers)
		})

		step(t, "no other app can write to the volume of an ordinal", func() {
			put(t, s, orders, twoMembers, 200)
			wantRefused(twoMembers)
			wantRefused(writerOfSecond)
		})

		step(t, "other apps can read it", func() {
			reader := formatMounting(t, api.AppSpec{}, api.Mount{Volume: "data-1", ReadOnly: new(true)})
			put(t, s, inDefault+"apps/reader", reader, 201)
		})

		step(t, "a number beyond the replicas is no ordinal", func() {
			put(t, s, inDefault+"apps/archive", formatMounting(t, api.AppSpec{}, api.Mount{Volume: "data-2024"}), 201)
		})

		step(t, "an app without replicas keeps its volumes", func() {
			put(t, s, orders, formatMounting(t, newStatefulSpec(0), ordinalData), 200)
			wantRefused(twoMembers)
		})

		step(t, "an app keeps the data that it no longer mounts", func() {
			makeOrdinalVolume(t, s)
			unprotect(t, s, "volumes/data-0")
			put(t, s, orders, formatMounting(t, newStatefulSpec(2), api.Mount{Volume: "files", Size: "1Gi"}), 200)
			wantRefused(twoMembers)
		})

		step(t, "the volumes of a deleted app are free", func() {
			mustSucceed(t, client.Of(c, api.Apps).Delete(t.Context(), "default", "orders", ""))
			put(t, s, inDefault+"apps/renamed", twoMembers, 201)
		})
	})
}

func TestAppStaysWithItsData(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const previousMount = `"/d0" = { volume = "data", size = "1Gi" }`

		twoMembers := formatMounting(t, newStatefulSpec(2), ordinalData)
		otherVolumes := formatMounting(t, newStatefulSpec(2), api.Mount{Volume: "files", Size: "1Gi"})

		makeNamespace(t, c, "default", api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{"/srv"}}})
		makeOrdinalVolume(t, s)

		step(t, "a new app does not start on the data of a deleted one", func() {
			wantRefusal(t, s, "apps/cache", twoMembers, "deleted app orders")
		})

		put(t, s, inDefault+"apps/orders", twoMembers, 201)

		for name, mount := range map[string]api.Mount{
			"a larger size":               {Volume: "data", Size: "2Gi"},
			"the same volume by its name": {Volume: "data-0"},
		} {
			step(t, "the mount may change to "+name, func() {
				wantPlanError(t, s, "apps/orders", "", formatMounting(t, newStatefulSpec(1), mount), "")
			})
		}

		for name, mounts := range map[string][]api.Mount{
			"other volumes for ordinals": {{Volume: "files", Size: "1Gi"}},
			"no size, and so no ordinal": {{Volume: "data"}},
			"a subdirectory":             {{Volume: "data", Size: "1Gi", Path: "db"}},
			"scratch space":              {{Scratch: "1Gi"}},
			"a host directory":           {{Host: "/srv"}},
			"a config":                   {{Config: "settings"}},
			"nothing":                    nil,
		} {
			step(t, "the mount must not change to "+name, func() {
				wantRefusal(t, s, "apps/orders", formatMounting(t, newStatefulSpec(1), mounts...), previousMount)
			})
		}

		step(t, "a renamed app must keep the volume", func() {
			wantPlanError(t, s, "apps/shop", formatReplaces("orders"), otherVolumes, previousMount)
			wantPlanError(t, s, "apps/shop", formatReplaces("orders"), twoMembers, "")
		})

		step(t, "a moved app must keep the namespace", func() {
			makeNamespace(t, c, "shop", api.NamespaceSpec{})

			path := "/v1/namespaces/shop/apps/orders/plan" + formatReplaces("orders")
			wantResponse(t, s, ann, "POST", path, twoMembers, 200, `namespace = \"default\"`)
		})

		step(t, "the app can leave an unprotected volume", func() {
			unprotect(t, s, "volumes/data-0")
			put(t, s, inDefault+"apps/orders", otherVolumes, 200)
		})
	})
}

func TestAppStaysWithItsHostDirectory(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		host := api.Mount{Host: "/srv/wiki"}

		var elsewhere api.AppSpec
		elsewhere.Placement = &api.Placement{Require: map[string]string{"disk": "ssd"}}

		makeNode(t, c, "w1", "1", "1Gi")
		makeNamespace(t, c, "default", api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{"/srv"}}})
		put(t, s, inDefault+"apps/wiki", formatMounting(t, api.AppSpec{}, host), 201)

		apps := client.Of(client.InProcess(s.InProcess(system)), api.Apps)
		wiki := must(apps.Get(t.Context(), "default", "wiki"))(t)
		wiki.Status.Rollout.HostNodes = []string{"w1"}
		must(apps.PutStatus(t.Context(), wiki))(t)

		wantRefusal(t, s, "apps/wiki", formatMounting(t, api.AppSpec{}, api.Mount{Host: "/srv/new"}), "/srv/wiki")
		wantRefusal(t, s, "apps/wiki", formatMounting(t, elsewhere, host), "of node w1")

		step(t, "a renamed app must select the node, if there is a choice", func() {
			onePod := formatMounting(t, api.AppSpec{}, host)

			wantPlanError(t, s, "apps/docs", formatReplaces("wiki"), onePod, "")
			makeNode(t, c, "w2", "1", "1Gi")
			wantPlanError(t, s, "apps/docs", formatReplaces("wiki"), onePod, "clusterd node label w1 docs=data")
		})

		step(t, "an app on other nodes has other directories", func() {
			put(t, s, inDefault+"apps/blog", formatMounting(t, elsewhere, host), 201)
		})

		step(t, "an unprotected app can leave", func() {
			unprotect(t, s, "apps/wiki")
			put(t, s, inDefault+"apps/wiki", formatMounting(t, elsewhere, api.Mount{Host: "/srv/new"}), 200)
		})
	})
}

func TestHostDirectoryHasOneWriter(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		host := api.Mount{Host: "/srv"}
		onePod := formatMounting(t, api.AppSpec{}, host)
		twoPods := api.AppSpec{Replicas: new(2)}

		for _, name := range []string{"default", "shop"} {
			makeNamespace(t, c, name, api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{"/srv", "/run"}}})
		}

		put(t, s, inDefault+"apps/wiki", onePod, 201)

		wantRefusal(t, s, "apps/wiki", formatMounting(t, twoPods, host), `{ host = "/srv", writers = "node" }`)
		wantResponse(t, s, system, "PUT", inDefault+"apps/blog", onePod, 422, "app/default/wiki")
		wantResponse(t, s, system, "PUT", "/v1/namespaces/shop/apps/blog", onePod, 422, "already has a writer")
		wantPlanError(t, s, "apps/blog", formatReplaces("wiki"), onePod, "")

		for name, body := range map[string]string{
			"reader":    formatMounting(t, twoPods, api.Mount{Host: "/srv", ReadOnly: new(true)}),
			"collector": formatMounting(t, api.AppSpec{PerNode: new(true)}, host),
			"sockets":   formatMounting(t, twoPods, api.Mount{Host: "/run/agent"}),
			"sharer":    formatMounting(t, twoPods, api.Mount{Host: "/srv", Writers: api.WritersNode}),
		} {
			put(t, s, inDefault+"apps/"+name, body, 201)
		}

		step(t, "these do not keep the first app from being created again", func() {
			wantPlanError(t, s, "apps/wiki", formatReplaces("wiki"), onePod, "")
		})
	})
}

func TestJobIsAWriterOfItsHostDirectory(t *testing.T) {
	formatJob := func(mount string) string {
		return `{"spec":{"image":"tool:1","schedule":"@daily","mounts":{"/data":{` + mount + `}}}}`
	}

	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNamespace(t, c, "default", api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{"/srv"}}})
		put(t, s, inDefault+"apps/wiki", formatMounting(t, api.AppSpec{}, api.Mount{Host: "/srv/wiki"}), 201)

		writer := formatJob(`"host":"/srv/wiki"`)
		wantResponse(t, s, system, "PUT", inDefault+"jobs/wiki", writer, 422, "app/default/wiki")
		put(t, s, inDefault+"jobs/reader", formatJob(`"host":"/srv/wiki","read_only":true`), 201)
		put(t, s, inDefault+"jobs/sharer", formatJob(`"host":"/srv/wiki","writers":"node"`), 201)

		step(t, "jobs share a directory with each other, but not with a later app", func() {
			put(t, s, inDefault+"jobs/dump", formatJob(`"host":"/srv/dumps"`), 201)
			put(t, s, inDefault+"jobs/prune", formatJob(`"host":"/srv/dumps"`), 201)

			app := formatMounting(t, api.AppSpec{}, api.Mount{Host: "/srv/dumps"})
			wantResponse(t, s, system, "PUT", inDefault+"apps/dump", app, 422, "job/default/dump")
		})
	})
}

func TestSpreadPodsDoNotLeaveTheirFiles(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		host := api.Mount{Host: "/srv", Writers: api.WritersNode}

		makeNamespace(t, c, "default", api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{"/srv", "/run"}}})

		spread := api.AppSpec{Replicas: new(2)}
		for _, placement := range []api.Placement{{Spread: "zone"}, {OnePer: "node"}} {
			spread.Placement = &placement
			wantRefusal(t, s, "apps/wiki", formatMounting(t, spread, host), "stateful = {}")
		}

		members, disposable, single := spread, spread, spread
		members.Stateful = &api.Stateful{}
		disposable.DeletionProtection = new(false)
		single.Replicas = new(1)

		for name, body := range map[string]string{
			"members":    formatMounting(t, members, host),
			"disposable": formatMounting(t, disposable, host),
			"single":     formatMounting(t, single, host),
			"reader":     formatMounting(t, spread, api.Mount{Host: "/srv", ReadOnly: new(true)}),
			"sockets":    formatMounting(t, spread, api.Mount{Host: "/run/agent"}),
		} {
			put(t, s, inDefault+"apps/"+name, body, 201)
		}

		wantRefusal(t, s, "apps/single", formatMounting(t, spread, host), "deletion_protection = false")
		wantRefusal(t, s, "apps/disposable", formatMounting(t, spread, host), "deletion_protection = false")
	})
}

func TestPlanWarnsOfHostDirectories(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		host := api.Mount{Host: "/srv"}
		onePod := formatMounting(t, api.AppSpec{}, host)

		makeNode(t, c, "w1", "1", "1Gi")
		makeNode(t, c, "w2", "1", "1Gi")

		step(t, "a new app could start on the node without its data", func() {
			wantWarning(t, c, "apps/wiki", onePod, api.WarnOtherData, "any of 2 nodes")
		})

		step(t, "a per_node app wants the directory of each node", func() {
			collector := formatMounting(t, api.AppSpec{PerNode: new(true)}, host)
			wantWarning(t, c, "apps/logs", collector, api.WarnOtherData, "")
		})
	})
}

// TestPlanWarnsOfSplitBackups checks for apps with two volumes whose backups would be of different moments.
func TestPlanWarnsOfSplitBackups(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const withBackups = `{"spec":{"size":"1Gi","backup":{"to":"s3:https://s3.example.com/b","secret":{"name":"backup"}}}}`

		mountDataAnd := func(second api.Mount) string {
			return formatMounting(t, api.AppSpec{}, api.Mount{Volume: "data"}, second)
		}

		put(t, s, inDefault+"secrets/backup", `{"spec":{"data":{"RESTIC_PASSWORD":"x"}}}`, 201)
		put(t, s, inDefault+"volumes/data", withBackups, 201)
		put(t, s, inDefault+"volumes/log", withBackups, 201)
		put(t, s, inDefault+"volumes/cache", exclusiveVolume, 201)

		step(t, "both volumes have backups", func() {
			wantWarning(t, c, "apps/db", mountDataAnd(api.Mount{Volume: "log"}), api.WarnSplitBackup, "data, log")
		})

		step(t, "both mounts are of one volume", func() {
			wantWarning(t, c, "apps/db", mountDataAnd(api.Mount{Volume: "data", Path: "log"}), api.WarnSplitBackup, "")
		})

		step(t, "only one volume has backups", func() {
			wantWarning(t, c, "apps/db", mountDataAnd(api.Mount{Volume: "cache"}), api.WarnSplitBackup, "")
		})

		step(t, "the second volume gets backups later", func() {
			put(t, s, inDefault+"apps/db", mountDataAnd(api.Mount{Volume: "cache"}), 201)
			wantWarning(t, c, "volumes/cache", withBackups, api.WarnSplitBackup, "app db")
		})
	})
}

// ListVolumes gives the images named store two VOLUME paths with data, and two without.
func (*fakeRegistry) ListVolumes(_ context.Context, reference, _, _ string) ([]string, error) {
	if strings.HasPrefix(reference, "store:") {
		return []string{"/sys/fs/cgroup", "/tmp", "/var/data", "/var/log"}, nil
	}

	// https://github.com/docker-library/postgres/blob/master/18/trixie/Dockerfile
	if strings.HasPrefix(reference, "postgres:18") {
		return []string{"/var/lib/postgresql"}, nil
	}

	return nil, nil
}

func TestPostgres18NeedsAMountOnlyForItsData(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		useFakeRegistry(s, map[string]string{"postgres:18": fakeDigest(1)})

		withPGData := func(dir string) string {
			return `{"spec":{"image":"postgres:18","stateful":{},"env":{"PGDATA":"` + dir + `"},
				"mounts":{"/var/lib/postgresql/data":{"volume":"db","size":"1Gi"}}}}`
		}

		put(t, s, inDefault+"apps/db", withPGData("/var/lib/postgresql/data/pgdata"), 201)

		for _, dir := range []string{"", "/var/lib/postgresql/18/docker", "/var/lib/postgresql/data/../18"} {
			wantRefusal(t, s, "apps/db", withPGData(dir), "/var/lib/postgresql (VOLUME)")
		}
	})
}

func TestImageVolumesNeedMounts(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const db = inDefault + "apps/db"

		toBody := func(spec string) string { return `{"spec":` + spec + `}` }

		// Without a registry the paths are unknown, as they were for earlier versions.
		put(t, s, db, toBody(`{"image":"store:1@`+fakeDigest(1)+`"}`), 201)
		useFakeRegistry(s, map[string]string{"store:1": fakeDigest(1), "store:2": fakeDigest(2)})

		step(t, "one refusal has the lines for all paths", func() {
			wantRefusal(t, s, "apps/new", toBody(`{"image":"store:1"}`), `
  stateful = {}
  mounts = {
    "/var/data" = { volume = "new-data", size = "1Gi", from_image = true }
    "/var/log" = { volume = "new-data2", size = "1Gi", from_image = true }
  }
`)
		})

		for _, spec := range []string{
			`{"image":"store:1","pull":"always"}`,
			`{"image":"a:1","sidecars":{"s":{"image":"store:1"}}}`,
			`{"image":"store:1","mounts":{"/var/data/a":{"volume":"v"}}}`,
		} {
			wantRefusal(t, s, "apps/new", toBody(spec), `"/var/data" = { scratch = "1Gi" }`)
		}

		step(t, "several replicas get advice that keeps one set of files", func() {
			several := toBody(`{"image":"store:1","replicas":2}`)

			for _, want := range []string{
				"remove replicas and add:\n\n  stateful = {}",
				"would give each its own data",
				`"/var/log" = { volume = clusterd_volume.cms-data2.name, from_image = true }`,
				`
  resource "clusterd_volume" "cms-data2" {
    namespace = "default"
    name      = "cms-data2"
    size      = "1Gi"
    writers   = "node"
  }
`,
			} {
				wantRefusal(t, s, "apps/cms", several, want)
			}

			put(t, s, inDefault+"volumes/cms-data", toBody(`{"size":"1Gi","writers":"node"}`), 201)
			put(t, s, inDefault+"volumes/cms-data2", toBody(`{"size":"1Gi","writers":"node"}`), 201)
			put(t, s, inDefault+"apps/cms", toBody(`{"image":"store:1","replicas":2,"mounts":{
				"/var/data":{"volume":"cms-data","from_image":true},
				"/var/log":{"volume":"cms-data2","from_image":true}}}`), 201)
		})

		step(t, "a mount of any kind covers the paths, and must stay", func() {
			put(t, s, inDefault+"apps/new", toBody(`{"image":"store:1","mounts":{"/var":{"scratch":"1Gi"}}}`), 201)
			wantRefusal(t, s, "apps/new", toBody(`{"image":"store:1"}`), "/var/data")
		})

		step(t, "an app with the fault can change until it gets another image, or is created again", func() {
			scaled := toBody(`{"image":"store:1@` + fakeDigest(1) + `","replicas":2}`)

			put(t, s, db, scaled, 200)
			wantPlanError(t, s, "apps/db", formatReplaces("db"), scaled, "/var/data")
			wantRefusal(t, s, "apps/db", toBody(`{"image":"store:2"}`), "/var/data")
		})
	})
}

func TestUnreadImagesAreLeftToNodes(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		apps := client.Of(c, api.Apps)

		write := func(spec string, code int, want ...string) *api.App {
			t.Helper()
			put(t, s, inDefault+"apps/db", `{"spec":`+spec+`}`, code)

			app, err := apps.Get(t.Context(), "default", "db")
			if err != nil {
				t.Fatal(err)
			}

			var got []string
			for _, check := range api.ListVolumeChecks(app) {
				got = append(got, check.Container+" "+check.Image+" "+check.Within)
			}

			if !slices.Equal(got, want) {
				t.Errorf("%s: got the checks %q, want %q", spec, got, want)
			}

			return app
		}

		write(`{"image":"a:1"}`, 201, "main a:1 /")
		app := write(`{"image":"a:1","mounts":{"/d":{"scratch":"1Gi"}}}`, 200, "main a:1 /")

		step(t, "a healthy pod ends the check", func() {
			status := fmt.Sprintf(`{"status":{"rollout":{"generation":%d,"healthy":1}}}`, app.Meta.Generation)

			wantResponse(t, s, system, "PUT", inDefault+"apps/db/status", status, 200, "")
			write(`{"image":"a:1","mounts":{"/d":{"scratch":"2Gi"}}}`, 200)
		})

		step(t, "only what a change puts at risk is checked", func() {
			write(`{"image":"a:1","mounts":{"/other":{"scratch":"1Gi"}}}`, 200, "main a:1 /d")
			write(`{"image":"a:1","mounts":{"/other":{"scratch":"1Gi"}},"sidecars":{"s":{"image":"a:1"}}}`, 200,
				"main a:1 /d", "s a:1 /")
		})

		step(t, "an image that the servers have read is not", func() {
			useFakeRegistry(s, map[string]string{"c:1": fakeDigest(1)})
			write(`{"image":"c:1"}`, 200)
		})
	})
}

func TestAppKeepsItsGeneratedPassword(t *testing.T) {
	const (
		orders = inDefault + "apps/orders"
		start  = `{"spec":{"image":"a:1","stateful":{},"mounts":{"/d":{"volume":"data","size":"1Gi"}`
	)

	for name, uses := range map[string]string{
		"variable": `},"secrets":{"PW":"%s/password"}`,
		"file":     `},"files":{"/pw":{"secret":"%s/password"}}`,
		"mount":    `,"/pw":{"secret":"%s"}}`,
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
				use := func(secret string) string { return start + fmt.Sprintf(uses, secret) + "}}" }

				for _, secret := range []string{"first", "db", "renamed", "other"} {
					put(t, s, inDefault+"secrets/"+secret, generatesPassword, 201)
				}

				step(t, "an app without data may change it", func() {
					put(t, s, orders, use("first"), 201)
					put(t, s, orders, use("db"), 200)
				})

				makeOrdinalVolume(t, s)

				step(t, "an app with data may not, even if the previous secret is gone", func() {
					wantResponse(t, s, ann, "PUT", orders, use("renamed"), 422, `name = \"db\"`)
					wantResponse(t, s, system, "DELETE", inDefault+"secrets/db", "", 200, "")
					unprotect(t, s, "volumes/data-0")
					wantResponse(t, s, ann, "PUT", orders, use("renamed"), 422, "version = 1")
				})

				step(t, "a raised version rotates it, which the plan cannot know yet", func() {
					wantPlanError(t, s, "apps/orders", "", use("renamed"), "")
					put(t, s, inDefault+"secrets/renamed", `{"spec":{"generate":{"password":{"version":1}}}}`, 200)
					put(t, s, orders, use("renamed"), 200)
					put(t, s, orders, use("first"), 200)
				})

				step(t, "a client may move to the password of another database", func() {
					volumes := client.Of(client.InProcess(s.InProcess(system)), api.Volumes)

					put(t, s, inDefault+"volumes/other", `{"spec":{"size":"1Gi"}}`, 201)
					put(t, s, inDefault+"apps/other", `{"spec":{"image":"a:1","mounts":{"/d":{"volume":"other"}},`+
						`"secrets":{"PW":"other/password"}}}`, 201)

					v := must(volumes.Get(t.Context(), "default", "other"))(t)
					v.Status.Data.Size = "1Gi"
					must(volumes.PutPart(t.Context(), v, "data"))(t)

					put(t, s, orders, use("other"), 200)
				})
			})
		})
	}
}
