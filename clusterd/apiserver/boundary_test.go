package apiserver

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// newPodOf returns a pod as the controller of a stored app creates it.
func newPodOf(app *api.App, name string) *api.Pod {
	return &api.Pod{
		Meta: api.Meta{Name: name, Namespace: app.Meta.Namespace},
		Spec: api.PodSpec{PodTemplate: app.Effective.PodTemplate, App: app.Meta.Name},
	}
}

// TestBoundsBelowTheDefaults checks that a low bound refuses declared values, and lowers defaults in pods.
func TestBoundsBelowTheDefaults(t *testing.T) {
	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		apps := client.Of(c, api.Apps)
		makeNamespace(t, c, "batch", api.NamespaceSpec{Allow: &api.Allow{MaxPriority: new(10), MaxPIDs: new(99)}})

		app := newSizedApp("batch", "report", 1, "")
		app.Spec.Sidecars = map[string]api.Container{"log": {Image: "log:1"}}
		stored := must(apps.Create(t.Context(), app))(t)

		pod := must(client.Of(c, api.Pods).Create(t.Context(), newPodOf(stored, "report-0")))(t).Spec
		if *pod.Placement.Priority != 10 || *pod.Limits.PIDs != 99 || *pod.Sidecars["log"].Limits.PIDs != 99 {
			t.Errorf("got priority %d, and %d and %d processes, want 10, 99 and 99",
				*pod.Placement.Priority, *pod.Limits.PIDs, *pod.Sidecars["log"].Limits.PIDs)
		}

		app.Spec.Placement = &api.Placement{Priority: new(api.DefaultPriority)}
		_, err := apps.Put(t.Context(), app)
		wantError(t, err, api.Invalid, "allows at most 10, got 50")
	})
}

func TestQuotaLimitsTheMemoryOfNewPods(t *testing.T) {
	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		apps := client.Of(c, api.Apps)
		makeNamespace(t, c, "shop", api.NamespaceSpec{})

		app := newSizedApp("shop", "web", 1, "")
		app.Spec.Sidecars = map[string]api.Container{"log": {Image: "log:1"}}
		app.Spec.Init = []api.Init{{Name: "migrate"}}
		stored := must(apps.Create(t.Context(), app))(t)

		checkNewPod := func(name string, want int64) {
			t.Helper()

			pod := must(client.Of(c, api.Pods).Create(t.Context(), newPodOf(stored, name)))(t)
			for container, spec := range pod.Spec.All() {
				if got := spec.MemoryLimit(); got != want {
					t.Errorf("%s of %s has a limit of %d, want %d", container, name, got, want)
				}
			}
		}

		checkNewPod("before", 0)

		ns := &api.Namespace{Meta: api.Meta{Name: "shop"}, Spec: api.NamespaceSpec{Quota: &api.Quota{}}}

		warnings := must(client.Edit(c, api.Namespaces).Plan(t.Context(), ns, nil))(t).Warnings
		if len(warnings) != 1 || warnings[0].Reason != api.WarnMemoryLimit {
			t.Errorf("the plan of a quota has the warnings %+v, want %s", warnings, api.WarnMemoryLimit)
		}

		makeNamespace(t, c, "shop", ns.Spec)
		checkNewPod("with-quota", 128<<20)

		app.Spec.Limits = &api.Limits{Memory: api.UnlimitedMemory}
		_, err := apps.Put(t.Context(), app)
		wantError(t, err, api.Invalid, "cannot be unlimited")

		makeNamespace(t, c, "shop", api.NamespaceSpec{})
		checkNewPod("after", 0)
	})
}

func TestNamespaceLimitsPlacementAndProcesses(t *testing.T) {
	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		makeNamespace(t, c, "shop", api.NamespaceSpec{
			Allow: &api.Allow{MaxPriority: new(80), MaxPIDs: new(50000), Tolerate: []string{"spot", "gpu=a"}},
		})

		app := newSizedApp("shop", "web", 1, "")
		app.Spec.Limits = &api.Limits{PIDs: new(50000)}
		app.Spec.Placement = &api.Placement{Priority: new(80), Tolerate: []string{"spot", "spot=yes", "gpu=a"}}
		stored := must(client.Of(c, api.Apps).Create(t.Context(), app))(t)

		makeNamespace(t, c, "shop", api.NamespaceSpec{Allow: &api.Allow{Tolerate: []string{"spot", "gpu"}}})

		_, err := client.Of(c, api.Pods).Create(t.Context(), newPodOf(stored, "web-0"))
		wantError(t, err, api.Invalid, "max_priority = 80")
	})
}

// TestUsersCannotBypassAdmissionWithPods checks that a user who may write pods decides neither their policy nor
// their charge.
func TestUsersCannotBypassAdmissionWithPods(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		pods := client.Of(client.InProcess(s.InProcess(ann)), api.Pods)
		makeNamespace(t, c, "shop", api.NamespaceSpec{Allow: &api.Allow{Root: new(false)}})

		var writers sync.WaitGroup
		for i := range 8 { // concurrent writes may be planned more than once
			writers.Go(func() {
				pod := &api.Pod{Meta: api.Meta{Name: fmt.Sprint("own-", i), Namespace: "shop"}}
				pod.Spec.Image = "nginx:1"
				pod.Spec.Policy = api.PodPolicy{Metadata: true}

				for _, write := range []string{"create", "update"} {
					pod.Spec.Args = []string{write}

					got, err := pods.Put(t.Context(), pod)
					if want := (api.PodPolicy{ForbidsRoot: true}); err != nil || got.Spec.Policy != want {
						t.Errorf("%s: got %+v (%v), want the policy %+v", write, got, err, want)
					}
				}
			})
		}

		writers.Wait()
		makeNamespace(t, c, "shop", api.NamespaceSpec{Quota: &api.Quota{}})

		for _, name := range []string{"own-0", "new"} {
			pod := &api.Pod{Meta: api.Meta{Name: name, Namespace: "shop"}}
			pod.Spec.Container = api.Container{Image: "nginx:1", Memory: "1Ti"}

			_, err := pods.Put(t.Context(), pod)
			wantError(t, err, api.Invalid, "only the cluster writes its pods")
		}
	})
}

// TestPodsOfAnEarlierSpecAreCharged checks that declaring less frees no quota while the large pods still run.
func TestPodsOfAnEarlierSpecAreCharged(t *testing.T) {
	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		ctx := t.Context()
		apps := client.Of(c, api.Apps)
		pods := client.Of(c, api.Pods)
		makeNamespace(t, c, "shop", api.NamespaceSpec{Quota: &api.Quota{CPU: "4"}})

		large := must(apps.Create(ctx, newSizedApp("shop", "web", 1, "4")))(t)
		pod := must(pods.Create(ctx, newPodOf(large, "web-0")))(t)
		must(apps.Put(ctx, newSizedApp("shop", "web", 1, "10m")))(t)

		_, err := apps.Create(ctx, newSizedApp("shop", "api", 1, "3"))
		wantError(t, err, api.Conflict, "raise quota.cpu")

		pod.Status.Phase = api.PhaseSucceeded
		must(pods.PutStatus(ctx, pod))(t)
		must(apps.Create(ctx, newSizedApp("shop", "api", 1, "3")))(t)
	})
}

// TestStoredBytesAreCharged checks the ways to fill the store that no single spec shows.
func TestStoredBytesAreCharged(t *testing.T) {
	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		ctx := t.Context()
		makeNamespace(t, c, "shop", api.NamespaceSpec{Quota: &api.Quota{ObjectBytes: "100Ki", Objects: new(5)}})

		putVersion := func(text string) error {
			_, err := client.Of(c, api.Secrets).Put(ctx, &api.Secret{
				Meta: api.Meta{Name: "db", Namespace: "shop"},
				Spec: api.SecretSpec{Data: map[string]string{"key": strings.Repeat(text, 30<<10)}},
			})

			return err
		}
		mustSucceed(t, putVersion("a"))
		mustSucceed(t, putVersion("b"))
		wantError(t, putVersion("c"), api.Conflict, "raise quota.object_bytes")
		mustSucceed(t, putVersion("a")) // that version is still stored

		apps := client.Of(c, api.Apps)
		app := newSizedApp("shop", "web", 0, "")
		must(apps.Put(ctx, app))(t)

		app.Meta.Labels = map[string]string{}
		for i := range 1000 {
			app.Meta.Labels[fmt.Sprint("l", i)] = strings.Repeat("x", 60)
		}

		_, err := apps.Put(ctx, app)
		wantError(t, err, api.Conflict, "raise quota.object_bytes")

		must(apps.Put(ctx, newSizedApp("shop", "fifth", 0, "")))(t)

		_, err = apps.Put(ctx, newSizedApp("shop", "sixth", 0, ""))
		wantError(t, err, api.Conflict, "raise quota.objects")
	})
}

// TestQuotaHasDefaults checks that concurrent writers cannot exceed a limit that the quota does not set.
func TestQuotaHasDefaults(t *testing.T) {
	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		services := client.Of(c, api.Services)
		makeNamespace(t, c, "default", api.NamespaceSpec{Quota: &api.Quota{}})

		var writers sync.WaitGroup
		for i := range 30 {
			writers.Go(func() {
				_, err := services.Create(t.Context(), newService(fmt.Sprint("s", i), 31000+i))
				if err != nil && !strings.Contains(err.Error(), "raise quota.node_ports") {
					t.Error(err)
				}
			})
		}

		writers.Wait()

		if all, _, err := services.List(t.Context(), "default", nil); len(all) != 20 {
			t.Errorf("got %d services with a node port (%v), want 20", len(all), err)
		}
	})
}

// TestErrorsOfHostileSpecsAreSmall checks that the server does not repeat a long key for each mistake below it.
func TestErrorsOfHostileSpecsAreSmall(t *testing.T) {
	key := strings.Repeat("k", 16<<10)

	var variables []string
	for i := range 1000 {
		variables = append(variables, fmt.Sprintf(`"%d": ""`, i))
	}

	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for name, container := range map[string]string{
			"wrong types":    `{"args": [` + strings.Repeat("0,", 999) + `0]}`,
			"unknown fields": `{` + strings.Join(variables, ",") + `}`,
			"invalid values": `{"env": {` + strings.Join(variables, ",") + `}}`,
		} {
			body := `{"spec": {"image": "a:1", "sidecars": {"` + key + `": ` + container + `}}}`

			code, got := call(s, ann, "PUT", "/v1/namespaces/default/jobs/a", body)
			if code != int(api.Invalid) || len(got) > 256<<10 {
				t.Errorf("%s: got %d with %d bytes, want 422 with at most 256 KiB", name, code, len(got))
			}
		}
	})
}

// TestLongListsAreNotDecoded checks that a batch cannot take a hundred times its size in memory.
func TestLongListsAreNotDecoded(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		body := `{"preconditions": [` + strings.Repeat("{},", 100_000) + `{}]}`
		wantResponse(t, s, ann, "POST", "/v1/batch", body, 413, "JSON tokens")
	})
}

// TestIntentsAreBounded checks that a team cannot store in a status what its quota refuses in a spec.
func TestIntentsAreBounded(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const base = "/v1/namespaces/default/"
		put(t, s, base+"jobs/a", `{"spec": {"image": "a:1"}}`, 201)
		put(t, s, base+"apps/a", `{"spec": {"image": "a:1"}}`, 201)

		zeros := strings.Repeat("0", 9<<10)
		for path, intent := range map[string]string{
			"jobs/a": `{"cancel": ["` + zeros + `"]}`,
			"apps/a": `{"restart": "2030-01-01T00:00:00.` + zeros + `Z"}`,
		} {
			wantResponse(t, s, ann, "PUT", base+path+"/intent", `{"status": {"intent": `+intent+`}}`, 422, "intent")
		}

		// Clients send the whole status.
		body := `{"status": {"message": "` + zeros + `", "intent": {"run": "now"}}}`
		wantResponse(t, s, ann, "PUT", base+"jobs/a/intent", body, 200, `"run":"now"`)
	})
}

func TestContainersOfAPodAreBounded(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for _, containers := range []string{
			`"init": [` + repeatEntry(17, `{"name": "c#"}`) + `]`,
			`"sidecars": {` + repeatEntry(17, `"c#": {"image": "a:1"}`) + `}`,
		} {
			body := `{"spec": {"image": "a:1", ` + containers + `}}`
			wantResponse(t, s, ann, "PUT", "/v1/namespaces/default/apps/a", body, 422, "at most 16 containers, got 17")
		}
	})
}

// TestPodsOfALargerSpecNeedQuota checks the pods that an app gets after its rollout has failed.
func TestPodsOfALargerSpecNeedQuota(t *testing.T) {
	for resource, enlarge := range map[string]func(*api.AppSpec){
		"memory":       func(s *api.AppSpec) { s.Memory = "1Gi" },
		"storage":      func(s *api.AppSpec) { s.Mounts = map[string]api.Mount{"/s": {Scratch: "1Gi"}} },
		"object_bytes": func(s *api.AppSpec) { s.Args = []string{strings.Repeat("x", 40<<10)} },
	} {
		t.Run(resource, func(t *testing.T) {
			bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
				ctx := t.Context()
				apps := client.Of(c, api.Apps)
				pods := client.Of(c, api.Pods)
				quota := &api.Quota{Memory: "2Gi", Storage: "2Gi", ObjectBytes: "100Ki"}
				makeNamespace(t, c, "shop", api.NamespaceSpec{Quota: quota})

				app := newSizedApp("shop", "web", 1, "")
				enlarge(&app.Spec)
				large := must(apps.Create(ctx, app))(t)
				small := must(apps.Put(ctx, newSizedApp("shop", "web", 5, "")))(t)

				must(pods.Create(ctx, newPodOf(large, "web-0")))(t)
				must(pods.Create(ctx, newPodOf(large, "web-1")))(t)

				_, err := pods.Create(ctx, newPodOf(large, "web-2"))
				wantError(t, err, api.Conflict, "raise quota."+resource)

				for i := range 3 { // the rollout can always continue
					must(pods.Create(ctx, newPodOf(small, fmt.Sprint("web-new-", i))))(t)
				}
			})
		})
	}
}
