package provider

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestPlanWarnsOfAppWithoutReadyPods(t *testing.T) {
	for name, test := range map[string]struct {
		replicas, ready int
		want            string
	}{
		"down":     {2, 0, "App shop/web has no ready pod"},
		"degraded": {2, 1, ""},
		"stopped":  {0, 0, ""},
	} {
		app := &api.App{Meta: api.Meta{Namespace: "shop", Name: "web", Generation: 1}}
		app.Effective.Replicas = &test.replicas
		app.Status = api.AppStatus{
			ObservedGeneration: 1,
			Ready:              test.ready,
			Rollout:            api.Rollout{Generation: 1, Phase: api.RolloutComplete},
		}

		if got := api.Deref(findRolloutProblem(app)).summary; got != test.want {
			t.Errorf("%s: got the warning %q, want %q", name, got, test.want)
		}
	}
}

func TestIsolationReplacesMembers(t *testing.T) {
	newApp := func(onIsolation string) *api.App {
		return &api.App{Spec: api.AppSpec{Stateful: &api.Stateful{OnIsolation: onIsolation}}}
	}

	for onIsolation, want := range map[string]bool{api.AutoIsolated: true, api.StopIsolated: false} {
		if got := hasSamePods(change[*api.App]{planned: newApp(onIsolation), previous: newApp("")}); got != want {
			t.Errorf("on_isolation = %q: got the same pods: %v, want %v", onIsolation, got, want)
		}
	}
}
