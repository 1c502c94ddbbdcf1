package restorecheck

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const secretOutput = "jane@example.com"

var copyTime = time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)

// newCopyState returns a copy in staging, whose attempt the real plans have brought to a step.
func newCopyState(t *testing.T, step api.CopyStep) copyState {
	s := copyState{
		Volume:    &api.Volume{Meta: api.Meta{Namespace: "staging", Name: "db", UID: "copy", Generation: 1}},
		Namespace: &api.Namespace{Meta: api.Meta{Name: "staging"}},
		Node:      &api.Node{Meta: api.Meta{Name: "w2"}, Status: api.NodeStatus{BootID: "first"}},
		Source:    &api.Volume{Meta: api.Meta{Namespace: "prod", Name: "data", UID: "source"}},
	}
	s.Volume.Effective.From = &api.VolumeFrom{BackupOf: "prod/data"}
	s.Source.Status.Backup.LastGood = api.BackupInfo{ID: "abcdef12", UsedBytes: 100 << 20}
	s.Source.Effective = api.VolumeSpec{
		Size:   "1Gi",
		Backup: &api.Backup{},
		Share:  &api.VolumeShare{With: []string{"staging"}, Anonymize: &api.RestoreCheck{Image: "app:1"}},
	}

	for range 10 {
		if s.Volume.Status.Attempt.Step == step {
			return s
		}

		p := planCopy(s, copyTime)
		s.Volume.Status.Attempt = p.attempt

		if p.putVolume != nil {
			s.Restored = p.putVolume
			s.Restored.Meta.UID = "temporary"
			s.Restored.Status.Data.Size = p.putVolume.Spec.Size
		}

		if p.createJob != nil {
			s.Job = newEndedJob(api.RunSucceeded)
		}
	}

	t.Fatalf("the attempt has not reached %s: %+v", step, s.Volume.Status.Attempt)

	return s
}

func newEndedJob(phase api.RunPhase) *api.Job {
	return &api.Job{Status: api.JobStatus{Runs: []api.Run{{Name: "r", Phase: phase, Message: secretOutput}}}}
}

func TestPlanCopy(t *testing.T) {
	const (
		none        = api.CopyStep("")
		waiting     = api.CopyStepWaiting
		restoring   = api.CopyStepRestoring
		anonymizing = api.CopyStepAnonymizing
		released    = api.CopyStepReleased
		failed      = api.CopyStepFailed
	)

	failRestore := func(s *copyState) {
		s.Restored = newCopyVolume(*s, s.Volume.Status.Attempt, 1<<30)
		s.Restored.Effective = s.Restored.Spec
		s.Restored.Meta.CreatedAt = copyTime
		s.Restored.Status.Backup.Restore = api.BackupRun{
			Reason:    api.ReasonRestoreFailed,
			Message:   secretOutput,
			StartedAt: copyTime.Add(retryPeriod),
			EndedAt:   copyTime.Add(time.Hour),
		}
	}
	restoreOlder := func(age time.Duration) func(*copyState) {
		return func(s *copyState) {
			s.Volume.Effective.From.At = "abcdef11"
			s.Source.Meta.WrittenAt = copyTime.Add(-2 * time.Hour)
			s.Source.Status.Backup.LastGood.Time = copyTime
			s.Restored = newCopyVolume(*s, s.Volume.Status.Attempt, 1<<30)
			s.Restored.Status.Data = api.VolumeData{Size: "1Gi", Restored: api.BackupInfo{Time: copyTime.Add(-age)}}
		}
	}
	restoreNewest := func(at string, changed time.Duration) func(*copyState) {
		return func(s *copyState) {
			restoreOlder(time.Hour)(s)
			s.Volume.Effective.From.At = at
			s.Source.Status.Backup.LastGood = s.Restored.Status.Data.Restored
			s.Source.Meta.WrittenAt = copyTime.Add(changed)
		}
	}
	refresh := func(s *copyState) {
		s.Volume.Status.DataID = "next"
		s.Volume.Status.RestoreFrom = s.Volume.Effective.From
	}
	changeCommand := func(s *copyState) { s.Source.Effective.Share.Anonymize.Image = "app:2" }
	shareWhole := func(allData *bool) func(*copyState) {
		return func(s *copyState) {
			s.Source.Effective.Share = &api.VolumeShare{With: []string{"staging"}, AllData: allData}
		}
	}
	failJob := func(s *copyState) { s.Job = newEndedJob(api.RunFailed) }

	for name, tc := range map[string]struct {
		from   api.CopyStep
		change func(*copyState)
		want   api.CopyStep
		isNew  bool // the plan starts another attempt
	}{
		"no node":     {none, func(s *copyState) { s.Node = nil }, waiting, true},
		"no backup":   {none, func(s *copyState) { s.Source.Status.Backup = api.BackupStatus{} }, waiting, true},
		"queue":       {none, func(s *copyState) { s.Anonymizing = maxAnonymizing }, waiting, true},
		"no command":  {none, shareWhole(new(true)), released, true},
		"no decision": {none, shareWhole(nil), failed, false}, // as earlier builds have stored it
		"bad backup":  {restoring, failRestore, failed, false},
		"running":     {anonymizing, func(s *copyState) { s.Job = newEndedJob(api.RunRunning) }, anonymizing, false},
		"bad command": {anonymizing, failJob, failed, false},

		"older backup":               {restoring, restoreOlder(time.Hour), anonymizing, false},
		"backup before the command":  {restoring, restoreOlder(3 * time.Hour), failed, false},
		"newest before the command":  {restoring, restoreNewest("abcdef11", -time.Minute), failed, false},
		"latest before the command":  {restoring, restoreNewest("latest", -time.Minute), failed, false},
		"resized during the restore": {restoring, restoreNewest("latest", time.Second), anonymizing, false},

		"first error": {restoring, func(s *copyState) {
			failRestore(s)
			s.Restored.Status.Backup.Restore.StartedAt = copyTime
		}, restoring, false},
		"last try runs": {restoring, func(s *copyState) {
			failRestore(s)
			s.Restored.Status.Backup.Restore.Step = api.StepRestoring
		}, restoring, false},
		"pruned meanwhile": {restoring, func(s *copyState) {
			failRestore(s)
			s.Source.Status.Backup.Run = api.BackupRun{StartedAt: copyTime, EndedAt: copyTime.Add(time.Hour)}
		}, restoring, false},
		"dead node": {
			anonymizing, func(s *copyState) { failJob(s); s.Node.Status.Health.Verdict = api.VerdictDead },
			anonymizing, false,
		},
		"power cut":      {released, func(s *copyState) { s.Node.Status.BootID = "second" }, restoring, true},
		"refresh":        {released, refresh, restoring, true},
		"new command":    {released, changeCommand, restoring, true},
		"revoked":        {released, func(s *copyState) { s.Source.Effective.Share = nil }, failed, true},
		"restored again": {released, func(s *copyState) { s.Restored.Status.DataID = "original" }, failed, false},
		"deleted files":  {released, func(s *copyState) { s.Restored = nil }, failed, false},
		"too small": {released, func(s *copyState) {
			s.Volume.Status.Backup.Restore.Request = s.Volume.Status.Attempt.Name
			s.Volume.Status.Backup.Restore.Reason = api.ReasonRestoreFailed
		}, failed, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newCopyState(t, tc.from)
			tc.change(&s)

			p := planCopy(s, copyTime.Add(time.Minute))

			isNew := p.attempt.Name != s.Volume.Status.Attempt.Name
			if p.attempt.Step != tc.want || isNew != tc.isNew {
				t.Errorf("got %+v, want the step %s, and a new attempt: %t", p.attempt, tc.want, tc.isNew)
			}

			if strings.Contains(p.attempt.Message, secretOutput) {
				t.Errorf("the copy gets the message %q, which is only for the owner", p.attempt.Message)
			}
		})
	}
}

func TestOwnerGetsOnlyTheMarkedLinesOfAFailedCommand(t *testing.T) {
	s := newCopyState(t, api.CopyStepAnonymizing)
	s.Job = newEndedJob(api.RunFailed)
	s.Job.Status.Runs[0].Cause = &api.Cause{Log: []string{"5550123", "copy_failed: lacks users.phone."}}

	p := planCopy(s, copyTime)
	if got := p.event.Message; !strings.Contains(got, ": lacks users.phone. ") || strings.Contains(got, "5550123") {
		t.Errorf("got the event %q, want the column and no row", got)
	}

	if strings.Contains(p.attempt.Message, "phone") {
		t.Errorf("the copy gets the message %q, which is only for the owner", p.attempt.Message)
	}
}

func TestCopyWaitsForABackupThatFollowsTheCommand(t *testing.T) {
	s := newCopyState(t, "")
	s.Source.Meta.WrittenAt = copyTime

	first := planCopy(s, copyTime)
	if first.attempt.Step != api.CopyStepWaiting || first.backup == "" {
		t.Fatalf("got %+v, want to request a backup, and to wait", first)
	}

	s.Volume.Status.Attempt = first.attempt
	s.Source.Status.Intent.Backup = first.backup

	if p := planCopy(s, copyTime); p.attempt.Step != api.CopyStepWaiting || p.backup != "" {
		t.Errorf("got %+v, want to wait without a second request", p)
	}

	late := planCopy(s, copyTime.Add(maxDuration+time.Second)).attempt
	if late.Step != api.CopyStepFailed || !strings.Contains(late.Message, "a new backup") {
		t.Errorf("got %+v after a day, want a failure that names the missing backup", late)
	}

	s.Source.Status.Backup.LastGood = api.BackupInfo{ID: "abcdef13", Time: copyTime.Add(time.Second)}

	if p := planCopy(s, copyTime); p.attempt.Step != api.CopyStepRestoring || p.backup != "" {
		t.Errorf("got %+v, want to restore the new backup", p)
	}
}

func TestCopyIsAnonymizedInTheNamespaceOfItsSource(t *testing.T) {
	volume := planCopy(newCopyState(t, api.CopyStepRestoring), copyTime).putVolume
	job := planCopy(newCopyState(t, api.CopyStepAnonymizing), copyTime).createJob

	if volume.Meta.Namespace != "prod" || volume.Spec.Node != "w2" || volume.Spec.Size != "620Mi" {
		t.Errorf("got the volume %+v, want 620Mi in prod on the node of the copy", volume)
	}

	if to := job.Spec.Access.To; job.Meta.Namespace != "prod" || to == nil || len(to) > 0 {
		t.Errorf("got the job %+v, want one in prod without a network", job)
	}
}

func TestCopyWaitsOnlyForQuotaThatOthersFree(t *testing.T) {
	s := newCopyState(t, api.CopyStepRestoring)
	p := planCopy(s, copyTime)

	for _, tc := range []struct {
		code          api.Code
		isQuotaShared bool
		want          api.CopyStep
	}{
		{api.Conflict, true, api.CopyStepRestoring},
		{api.Conflict, false, api.CopyStepFailed},
		{api.Denied, true, api.CopyStepFailed},
	} {
		if got := p.planRefusal(s, &api.Error{Code: tc.code}, tc.isQuotaShared).attempt; got.Step != tc.want {
			t.Errorf("%+v: got %+v", tc, got)
		}
	}
}

func TestAttemptCountsOnceWithAndWithoutItsVolume(t *testing.T) {
	s := newCopyState(t, api.CopyStepRestoring)
	temporary := planCopy(s, copyTime).putVolume

	for _, volumes := range [][]*api.Volume{{s.Volume}, {s.Volume, temporary}, {temporary}} {
		if got := countAnonymizing(volumes, api.Volumes.Ref("prod", "data")); got != 1 {
			t.Errorf("got %d attempts with %d volumes, want 1", got, len(volumes))
		}
	}
}
