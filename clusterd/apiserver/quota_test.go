package apiserver

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func newSizedApp(ns, name string, replicas int, cpu api.CPU) *api.App {
	return &api.App{
		Meta: api.Meta{Name: name, Namespace: ns},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{Image: "nginx:1", CPU: cpu}},
			Replicas:    &replicas,
		},
	}
}

// fieldMessages returns the messages of an error by field path.
func fieldMessages(err error) map[string]string {
	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		return nil
	}

	out := map[string]string{}
	for _, f := range e.Fields {
		out[f.Path] = f.Message
	}

	return out
}

// TestQuotaRefusesGrowth checks that writes can only use more of a resource if the quota allows it,
// and that a quota below the current use does not prevent other changes.
func TestQuotaRefusesGrowth(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		apps := client.Of(c, api.Apps)
		jobs := client.Of(c, api.Jobs)
		makeNamespace(t, c, "shop", api.NamespaceSpec{Quota: &api.Quota{CPU: "4", Replicas: new(10)}})
		must(apps.Create(ctx, newSizedApp("shop", "web", 7, "400m")))(t)
		_, err := apps.Create(ctx, newSizedApp("shop", "api", 5, "500m"))
		wantCode(t, err, api.Conflict)
		fields := fieldMessages(err)
		const want = "5 pods with 500m cpu request 2.5, but namespace shop has only 1.2 of 4 cpu left: " +
			"request less, or raise quota.cpu of the namespace"
		// Both resources that exceed the quota are reported at the same field.
		e, _ := errors.AsType[*api.Error](err)
		if len(e.Fields) != 2 || e.Fields[0].Path != "spec.replicas" || e.Fields[0].Message != want ||
			!strings.HasPrefix(fields["spec.replicas"],
				"requests 5 pods, but namespace shop has only 3 of 10 pods left") {
			t.Errorf("got %v, want errors about cpu and pods at spec.replicas", err)
		}

		must(apps.Create(ctx, newSizedApp("shop", "api", 2, "500m")))(t)
		job := &api.Job{
			Meta: api.Meta{Name: "migrate", Namespace: "shop"},
			Spec: api.JobSpec{Completions: new(8), Parallelism: new(2)},
		}
		job.Spec.Image = "migrate:1"

		_, err = jobs.Create(ctx, job)
		if f := fieldMessages(err); !strings.HasPrefix(f["spec.parallelism"], "requests 2 pods") {
			t.Errorf("got %v, want an error at spec.parallelism", err)
		}

		job.Spec.Parallelism = new(1)
		must(jobs.Create(ctx, job))(t)

		// A quota below the current use only refuses changes that use more.
		makeNamespace(t, c, "shop", api.NamespaceSpec{Quota: &api.Quota{CPU: "1", Replicas: new(3)}})
		web := newSizedApp("shop", "web", 7, "400m")
		web.Spec.Env = map[string]string{"A": "1"}
		must(apps.Put(ctx, web))(t)
		must(apps.Put(ctx, newSizedApp("shop", "web", 6, "400m")))(t)

		_, err = apps.Put(ctx, newSizedApp("shop", "web", 7, "100m")) // more pods with less cpu
		if f := fieldMessages(err); len(f) != 1 || !strings.HasPrefix(f["spec.replicas"], "requests 7 pods") {
			t.Errorf("got %v, want only an error about 7 pods", err)
		}

		// A namespace without a quota is not limited.
		must(apps.Create(ctx, newSizedApp("default", "web", 5000, "1")))(t)

		// The writes of a batch are added up.
		makeNamespace(t, c, "tiny", api.NamespaceSpec{Quota: &api.Quota{Replicas: new(3)}})
		a := newSizedApp("tiny", "a", 2, "")
		b := newSizedApp("tiny", "b", 2, "")
		a.Kind = "App"
		b.Kind = "App"

		_, err = c.Batch(ctx, []api.BatchWrite{{Create: state.Marshal(a)}, {Create: state.Marshal(b)}})
		f := fieldMessages(err)
		if !strings.HasPrefix(f["writes[1].spec.replicas"],
			"requests 2 pods, but namespace tiny has only 1 of 3 pods left") {
			t.Errorf("got %v, want an error about the second write", err)
		}
	})
}

// TestQuotaOfElasticPods checks that the pods of an app with per_node use the quota when they are
// created.
func TestQuotaOfElasticPods(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		pods := client.Of(c, api.Pods)
		makeNamespace(t, c, "shop", api.NamespaceSpec{Quota: &api.Quota{Replicas: new(2)}})
		agent := &api.App{
			Meta: api.Meta{Name: "agent", Namespace: "shop"},
			Spec: api.AppSpec{
				PodTemplate: api.PodTemplate{Container: api.Container{Image: "a:1"}},
				PerNode:     new(true),
			},
		}
		must(client.Of(c, api.Apps).Create(ctx, agent))(t)
		pod := func(name string) *api.Pod {
			p := &api.Pod{Meta: api.Meta{Name: name, Namespace: "shop"}, Spec: api.PodSpec{App: "agent"}}
			p.Spec.Container = api.Container{Image: "a:1", CPU: "100m", Memory: "64Mi"}

			return p
		}
		first := must(pods.Create(ctx, pod("agent-0")))(t)
		must(pods.Create(ctx, pod("agent-1")))(t)

		_, err := pods.Create(ctx, pod("agent-2"))
		f := fieldMessages(err)
		if !api.Is(err, api.Conflict) ||
			!strings.HasPrefix(f[api.QuotaPath], "requests 3 pods, but namespace shop has only 2 of 2 pods left") {
			t.Errorf("got %v, want a conflict about the third pod", err)
		}

		_, err = client.Of(c, api.Apps).Create(ctx, newSizedApp("shop", "web", 1, ""))
		wantCode(t, err, api.Conflict)
		first.Status.Phase = api.PhaseFailed // ended pods do not use the quota
		must(pods.PutStatus(ctx, first))(t)
		must(pods.Create(ctx, pod("agent-2")))(t)
	})
}

// TestRacingWritersNeverExceedQuota checks that concurrent writers cannot exceed a quota together.
func TestRacingWritersNeverExceedQuota(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNamespace(t, c, "shop", api.NamespaceSpec{Quota: &api.Quota{CPU: "5", Replicas: new(20)}})
		makeNamespace(t, c, "bank", api.NamespaceSpec{Quota: &api.Quota{CPU: "5"}})

		var all sync.WaitGroup
		var mu sync.Mutex
		refused := 0
		for writer := range 12 {
			all.Go(func() {
				apps := client.Of(client.InProcess(s.InProcess(system)), api.Apps)
				for n := range 6 {
					_, err := apps.Put(t.Context(),
						newSizedApp("shop", fmt.Sprintf("app-%d", (writer+n)%15), 1+(writer*n)%4, "250m"))
					mu.Lock()
					if api.Is(err, api.Conflict) {
						refused++
					} else if err != nil {
						t.Error(err)
					}

					mu.Unlock()
				}
			})
		}

		all.Wait()

		sum := func(ns string) (total api.Charge) {
			apps, _, err := client.Of(c, api.Apps).List(t.Context(), ns, nil)
			if err != nil {
				t.Fatal(err)
			}

			for _, a := range apps {
				total = total.Plus(a.Effective.Charge())
			}

			return total
		}

		got := sum("shop")
		if got[api.QuotaCPU] > 5000 || got[api.QuotaReplicas] > 20 || got[api.QuotaReplicas] < 10 || refused == 0 {
			t.Errorf("apps use %+v of 5 cpu and 20 pods, and %d writes were refused", got, refused)
		}

		// The use of one namespace does not count for another.
		must(client.Of(c, api.Apps).Create(t.Context(), newSizedApp("bank", "web", 20, "250m")))(t)
	})
}

// TestQuotaMatchesObjects checks with random writes and deletions that a write is accepted exactly
// if the existing apps leave enough of the quota.
func TestQuotaMatchesObjects(t *testing.T) {
	testkit.SkipIfRacing(t, "it sends one request at a time")

	rapid.Check(t, func(rt *rapid.T) {
		wrong := ""
		bubble(t, func(t *testing.T, s *Server, c *client.Client) {
			const quota = 12
			makeNamespace(t, c, "shop", api.NamespaceSpec{Quota: &api.Quota{Replicas: new(quota)}})

			apps := client.Of(c, api.Apps)
			have := map[string]int{}
			for range rapid.IntRange(1, 15).Draw(rt, "steps") {
				name := rapid.SampledFrom([]string{"a", "b", "c", "d"}).Draw(rt, "name")
				n := rapid.IntRange(-1, 8).Draw(rt, "replicas")

				others := 0
				for at, m := range have {
					if at != name {
						others += m
					}
				}

				if n < 0 {
					if _, exists := have[name]; !exists {
						continue
					}

					a := must(apps.Get(t.Context(), "shop", name))(t)

					mustSucceed(t, apps.Delete(t.Context(), "shop", name, ""))
					mustSucceed(t, apps.Finalize(t.Context(), "shop", name, a.Meta.UID))

					delete(have, name)
					continue
				}

				_, err := apps.Put(t.Context(), newSizedApp("shop", name, n, ""))
				if fits := n <= have[name] || others+n <= quota; fits != (err == nil) {
					wrong = fmt.Sprintf("app %s with %d replicas in addition to %v: %v", name, n, have, err)
					return
				}

				if err == nil {
					have[name] = n
				}
			}
		})

		if wrong != "" {
			rt.Fatal(wrong)
		}
	})
}

// TestNamespaceDefaults checks that the defaults of a namespace apply when an app is written, and
// that changing them does not change existing apps.
func TestNamespaceDefaults(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		apps := client.Of(c, api.Apps)
		makeNamespace(t, c, "shop", api.NamespaceSpec{Defaults: &api.Defaults{CPU: "250m", Memory: "96Mi"}})
		a := newSizedApp("shop", "web", 1, "")

		a.Spec.Sidecars = map[string]api.Container{"log": {Image: "l:1", Memory: "32Mi"}}
		got := must(apps.Create(ctx, a))(t)
		e := got.Effective
		if e.CPU != "250m" || e.Memory != "96Mi" || e.Limits.Memory != "96Mi" || e.Sidecars["log"].CPU != "250m" ||
			e.Sidecars["log"].Memory != "32Mi" {
			t.Errorf("got the effective spec %+v, want the defaults where nothing is declared", e)
		}

		if got.Spec.CPU != "" || got.Spec.Sidecars["log"].CPU != "" {
			t.Errorf("defaults were written to the spec: %+v", got.Spec)
		}

		makeNamespace(t, c, "shop", api.NamespaceSpec{Defaults: &api.Defaults{CPU: "1"}})

		if got := must(apps.Get(ctx, "shop", "web"))(t); got.Effective.CPU != "250m" {
			t.Error("changed defaults of the namespace changed an existing app")
		}
	})
}

// TestDeletionProtection checks that an app can only be deleted without deletion_protection.
func TestDeletionProtection(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		apps := client.Of(c, api.Apps)
		a := newApp("web")
		a.Spec.DeletionProtection = new(true)
		must(apps.Create(ctx, a))(t)

		wantError(t, apps.Delete(ctx, "default", "web", ""), api.Conflict, "set deletion_protection = false first")

		a.Spec.DeletionProtection = nil
		must(apps.Put(ctx, a))(t)

		if err := apps.Delete(ctx, "default", "web", ""); err != nil {
			t.Error(err)
		}
	})
}
