package volume

import (
	"fmt"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRestoreTestNeedsABackup(t *testing.T) {
	var v api.Volume
	if err := requestRestoreTest(&v); err == nil || v.Status.Intent.RestoreTest != "" {
		t.Errorf("without a backup: got %v and %+v, want an error and no request", err, v.Status.Intent)
	}

	v.Status.Backup.LastGood.ID = "aaaaaaaa"
	if err := requestRestoreTest(&v); err != nil || v.Status.Intent.RestoreTest == "" {
		t.Errorf("with a backup: got %v and %+v, want a request", err, v.Status.Intent)
	}
}

func TestRestoreNamesTheOtherOrdinalsThatRun(t *testing.T) {
	app := &api.App{Meta: api.Meta{Name: "db"}}
	app.Effective.Replicas = new(3)
	app.Effective.Mounts = map[string]api.Mount{"/data": {Volume: "data", Size: "1Gi"}}

	var pods []*api.Pod

	for i, phase := range []api.Phase{api.PhaseRunning, api.PhaseRunning, api.PhaseFailed} {
		pod := &api.Pod{Meta: api.Meta{Name: fmt.Sprint("db-", i), Owner: new(api.Apps.Ref("", "db"))}}
		pod.Spec.Ordinal = &i
		pod.Spec.VolumeIDs = map[string]string{api.VolumeOfOrdinal("data", i): "id"}
		pod.Status.Phase = phase
		pods = append(pods, pod)
	}

	for volume, want := range map[string][]string{"data-0": {"db-1"}, "other": nil} {
		if got := listOtherMembers(volume, []*api.App{app}, pods); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", volume, got, want)
		}
	}
}
