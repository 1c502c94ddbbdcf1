package explain

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestJobThatStoppedSucceeding checks the state and the causes of an hourly job for several histories.
func TestJobThatStoppedSucceeding(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2026, 1, 1, hour, 0, 0, 0, time.UTC) }
	run := func(hour int, phase api.RunPhase) api.Run {
		return api.Run{Name: at(hour).Format("sync-15"), Phase: phase, ScheduledFor: at(hour), StartedAt: at(hour)}
	}
	running := func(hour int) api.Run { return run(hour, api.RunRunning) }
	succeeded := func(hour int, after time.Duration) api.Run {
		r := run(hour, api.RunSucceeded)
		r.EndedAt = r.StartedAt.Add(after)

		return r
	}
	skipped := func(from, to int, reason api.Reason) api.Run {
		r := run(from, api.RunSkipped)
		r.Reason = reason
		r.Until = at(to)
		r.Ticks = to - from + 1

		return r
	}
	cancelled := func(hour int, reason api.Reason) api.Run {
		r := run(hour, api.RunCancelled)
		r.Reason = reason

		return r
	}

	failed := run(4, api.RunFailed)
	failed.Cause = &api.Cause{Reason: api.ReasonExited, Message: "main exited with code 2"}
	quick := succeeded(1, time.Minute)
	slow := succeeded(1, 150*time.Minute)

	for name, test := range map[string]struct {
		runs []api.Run
		want api.Reason // "" if the job is not failing
	}{
		"run hangs":           {[]api.Run{skipped(5, 9, api.ReasonSkippedForbid), running(4), quick}, api.ReasonRunOverdue},
		"first run hangs":     {[]api.Run{skipped(5, 5, api.ReasonSkippedForbid), running(4)}, api.ReasonRunOverdue},
		"runs pile up":        {[]api.Run{running(6), running(5), running(4), quick}, api.ReasonRunOverdue},
		"runs are replaced":   {[]api.Run{running(5), cancelled(4, api.ReasonReplaced)}, api.ReasonReplaced},
		"previous run failed": {[]api.Run{running(5), failed, quick}, api.ReasonExited},
		"last run failed":     {[]api.Run{failed, quick}, api.ReasonExited},
		"runs are long":       {[]api.Run{skipped(5, 6, api.ReasonSkippedForbid), running(4), slow}, ""},
		"two runs overlap":    {[]api.Run{running(5), running(4), quick}, ""},
		"suspended":           {[]api.Run{skipped(5, 9, api.ReasonSkippedSuspend), running(4), quick}, ""},
		"cancelled by a user": {[]api.Run{running(5), cancelled(4, api.ReasonCancelledByUser)}, ""},
		"succeeds again":      {[]api.Run{running(6), succeeded(5, time.Minute), failed}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			x := why(&api.Job{
				Meta:   api.Meta{Name: "sync", Namespace: "shop"},
				Spec:   api.JobSpec{Schedule: "@hourly"},
				Status: api.JobStatus{Runs: test.runs},
			})

			wantState := api.StateProgressing
			var want []api.Reason
			if test.want != "" {
				wantState = api.StateFailing
				want = append(want, test.want)
			}

			// One run that is too slow needs nobody yet.
			if test.want == api.ReasonReplaced {
				wantState = api.StateDegraded
			}

			var got []api.Reason
			for _, c := range x.Causes {
				got = append(got, c.Reason)
			}

			if x.State != wantState || !slices.Equal(got, want) {
				t.Fatalf("the job is %s because of %v, want %s because of %v", x.State, got, wantState, want)
			}

			const cancel = "clusterd job cancel sync -n shop"
			if test.want == api.ReasonRunOverdue && !strings.HasSuffix(x.Causes[0].Fix, cancel) {
				t.Errorf("fix = %q, want %q", x.Causes[0].Fix, cancel)
			}
		})
	}
}
