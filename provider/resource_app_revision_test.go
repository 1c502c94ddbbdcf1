package provider

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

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
