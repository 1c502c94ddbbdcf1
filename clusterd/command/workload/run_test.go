package workload

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRunGivesNoReplicaItsOwnData(t *testing.T) {
	refusal := &api.Error{Code: api.Invalid, Fields: []api.FieldError{{Unmounted: "/data"}}}

	for replicas, want := range map[int]bool{1: true, 3: false} {
		app, _, err := runOptions{replicas: replicas}.build("default", "redis:7", nil)
		if err != nil {
			t.Fatal(err)
		}

		if got := mountImageVolume(app, refusal); got != want || (len(app.Spec.Mounts) > 0) != want {
			t.Errorf("%d replicas: got %t with the mounts %v, want a volume: %t", replicas, got, app.Spec.Mounts, want)
		}
	}
}
