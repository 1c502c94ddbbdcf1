package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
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
			put(t, s, orders, formatMounting(t, newStatefulSpec(2), api.Mount{Volume: "files", Size: "1Gi"}), 200)
			wantRefused(twoMembers)
		})

		step(t, "the volumes of a deleted app are free", func() {
			mustSucceed(t, client.Of(c, api.Apps).Delete(t.Context(), "default", "orders", ""))
			put(t, s, inDefault+"apps/renamed", twoMembers, 201)
		})
	})
}

func TestPlanWarnsOfOtherData(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		twoMembers := formatMounting(t, newStatefulSpec(2), ordinalData)
		makeOrdinalVolume(t, s)

		step(t, "a new app would start on the data of a deleted one", func() {
			wantWarning(t, c, "apps/cache", twoMembers, api.WarnOtherData, "deleted app orders")
		})

		put(t, s, inDefault+"apps/orders", twoMembers, 201)

		const keepsData, losesData = "", "volume data-0"

		for name, change := range map[string]struct {
			mount api.Mount
			want  string
		}{
			"a larger size":               {api.Mount{Volume: "data", Size: "2Gi"}, keepsData},
			"the same volume by its name": {api.Mount{Volume: "data-0"}, keepsData},
			"other volumes for ordinals":  {api.Mount{Volume: "files", Size: "1Gi"}, losesData},
			"no size, and so no ordinal":  {api.Mount{Volume: "data"}, losesData},
			"a subdirectory":              {api.Mount{Volume: "data", Size: "1Gi", Path: "db"}, losesData},
			"scratch space":               {api.Mount{Scratch: "1Gi"}, losesData},
			"a host directory":            {api.Mount{Host: "/srv"}, losesData},
			"a config":                    {api.Mount{Config: "settings"}, losesData},
		} {
			step(t, "the mount changes to "+name, func() {
				changed := formatMounting(t, newStatefulSpec(1), change.mount)
				wantWarning(t, c, "apps/orders", changed, api.WarnOtherData, change.want)
			})
		}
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

		makeNamespace(t, c, "default", api.NamespaceSpec{Allow: &api.Allow{HostPaths: []string{"/srv"}}})
		put(t, s, inDefault+"apps/wiki", onePod, 201)

		step(t, "a second replica or app would write to the same directory", func() {
			twoPods := formatMounting(t, api.AppSpec{Replicas: new(2)}, host)
			wantWarning(t, c, "apps/wiki", twoPods, api.WarnSecondWriter, "Several pods")
			wantWarning(t, c, "apps/blog", onePod, api.WarnSecondWriter, "App wiki")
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

// ListVolumes gives the images named store a VOLUME.
func (*fakeRegistry) ListVolumes(_ context.Context, reference, _, _ string) ([]string, error) {
	if strings.HasPrefix(reference, "store:") {
		return []string{"/var/data"}, nil
	}

	return nil, nil
}

func TestPlanWarnsOfUnmountedVolumes(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		useFakeRegistry(s, map[string]string{"store:1": fakeDigest(1), "store:2": fakeDigest(2)})

		wantUnmounted := func(spec, path string) {
			t.Helper()
			wantWarning(t, c, "apps/db", `{"spec":`+spec+`}`, api.WarnUnmountedData, path)
		}

		step(t, "no mount covers the VOLUME of a container", func() {
			wantUnmounted(`{"image":"store:1"}`, "/var/data")
			wantUnmounted(`{"image":"a:1","sidecars":{"s":{"image":"store:1"}}}`, "/var/data")
			wantUnmounted(`{"image":"store:1","mounts":{"/var/data/a":{"volume":"v"}}}`, "/var/data")
		})

		step(t, "a mount of any kind covers it", func() {
			wantUnmounted(`{"image":"store:1","mounts":{"/var":{"volume":"v"}}}`, "")
			wantUnmounted(`{"image":"store:1","mounts":{"/var/data":{"scratch":"1Gi"}}}`, "")
		})

		step(t, "an existing app is warned again only if its mounts or image change", func() {
			put(t, s, inDefault+"apps/db", `{"spec":{"image":"store:1"}}`, 201)
			wantUnmounted(`{"image":"store:1","replicas":2}`, "")
			wantUnmounted(`{"image":"store:1","mounts":{"/tmp":{"scratch":"1Gi"}}}`, "/var/data")
			wantUnmounted(`{"image":"store:2"}`, "/var/data")
		})
	})
}
