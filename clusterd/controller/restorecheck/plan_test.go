package restorecheck

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestComputePlan(t *testing.T) {
	created := time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)

	start := func(s *state) {
		s.Volume.Status.RestoreTest = api.RestoreTestStatus{Running: "test", Snapshot: "abcdef12", StartedAt: created}
	}
	restore := func(s *state) {
		start(s)
		s.Restored = newVolume(s.Volume, 600<<20)
		s.Restored.Effective = s.Restored.Spec
	}
	overflow := func(size api.Memory, generation int64) func(*state) {
		return func(s *state) {
			restore(s)
			s.Restored.Meta.Generation = generation
			s.Restored.Effective.Size = size
			s.Restored.Status.Backup.Restore = api.BackupRun{
				Generation: 1,
				Reason:     api.ReasonRestoreFailed,
				TooSmall:   true,
			}
		}
	}
	check := func(phase api.RunPhase) func(*state) {
		return func(s *state) {
			restore(s)
			s.Restored.Status.Data.Size = "1Gi"

			if phase != "" {
				s.Job = &api.Job{Status: api.JobStatus{Runs: []api.Run{{Name: "r", Phase: phase, Message: "exit 1"}}}}
			}
		}
	}

	for name, tc := range map[string]struct {
		change func(*state)
		after  time.Duration
		want   string
	}{
		"not due":            {func(*state) {}, time.Hour, "idle"},
		"due":                {func(*state) {}, 13 * time.Hour, "running"},
		"due without backup": {func(s *state) { s.Volume.Status.Backup = api.BackupStatus{} }, 13 * time.Hour, "idle"},
		"due during a prune": {
			func(s *state) { s.Volume.Status.Backup.Run.Step = api.StepPruning }, 13 * time.Hour, "idle",
		},
		"requested":           {func(s *state) { s.Volume.Status.Intent.RestoreTest = "x" }, 0, "running"},
		"started":             {start, 0, "put a volume of 388Mi"},
		"many files":          {func(s *state) { start(s); s.Volume.Status.Data.InodesPercent = 90 }, 0, "put a volume of 4Gi"},
		"too small":           {overflow("600Mi", 1), 0, "put a volume of 1200Mi"},
		"just enlarged":       {overflow("1200Mi", 2), 0, "running"},
		"nearly the original": {overflow("3Gi", 1), 0, "put a volume of 4Gi"},
		"original too small":  {overflow("4Gi", 1), 0, "failed: backup abcdef12 was not restored"},
		"restoring":           {restore, 0, "running"},
		"restoring for a day": {restore, 25 * time.Hour, "failed: it did not end"},
		"restore failed": {func(s *state) {
			restore(s)
			s.Restored.Status.Backup.Restore = api.BackupRun{Reason: api.ReasonRestoreFailed, Message: "damaged"}
		}, 0, "failed: backup abcdef12 was not restored: damaged"},
		"restored":               {check(""), 0, "create the job"},
		"restored without check": {func(s *state) { check("")(s); s.Volume.Effective.Backup.Check = nil }, 0, "passed"},
		"checking":               {check(api.RunRunning), 0, "running"},
		"check succeeded":        {check(api.RunSucceeded), 0, "passed"},
		"check failed":           {check(api.RunFailed), 0, "failed: the check of backup abcdef12 has failed: exit 1"},
	} {
		t.Run(name, func(t *testing.T) {
			v := &api.Volume{Meta: api.Meta{Namespace: "shop", Name: "data", CreatedAt: created}}
			v.Effective.Backup = &api.Backup{RestoreTest: "@daily", Check: &api.RestoreCheck{Image: "check:1"}}
			v.Effective.Size = "4Gi"
			v.Status.Backup.LastGood = api.BackupInfo{ID: "abcdef12", UsedBytes: 80 << 20}

			s := state{Volume: v}
			tc.change(&s)

			if got := describe(computePlan(s, created.Add(tc.after))); !strings.HasPrefix(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

func describe(p plan) string {
	switch {
	case p.putVolume != nil:
		return "put a volume of " + string(p.putVolume.Spec.Size)
	case p.createJob != nil:
		return "create the job"
	case p.status.Running != "":
		return "running"
	case p.status.Failed:
		return "failed: " + p.status.Message
	case !p.status.PassedAt.IsZero():
		return "passed"
	}

	return "idle"
}
