package follow

import (
	"context"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// RunState is the state of a followed run.
type RunState struct {
	Job     *api.Job
	Run     *api.Run // nil if it has not started, or was superseded
	Outcome Outcome
	Err     error // explains TimedOut, Interrupted and Unknown
}

// RunSelector finds one run in the status of a job, and returns it with its outcome so far.
type RunSelector func(*api.Job) (*api.Run, Outcome)

// Run waits until the selected run has an outcome, and calls report with each state. A run that was skipped or
// cancelled has Failed.
func (f Follower) Run(ctx context.Context, job *api.Job, selected RunSelector, report func(RunState)) (s RunState) {
	s.Job, s.Outcome, s.Err = Until(ctx, f, api.Jobs, job, func(now *api.Job) Outcome {
		s.Job = now
		s.Run, s.Outcome = selected(now)
		report(s)

		return s.Outcome
	})

	return s
}

// RunOfGeneration selects the newest run of a job, once the controller has seen a generation.
func RunOfGeneration(generation int64) RunSelector {
	return func(job *api.Job) (*api.Run, Outcome) {
		run := job.Status.LastRun()

		switch {
		case job.Meta.Generation > generation:
			return nil, Superseded
		case job.Status.ObservedGeneration < generation || run.Name == "": // without a name, the job has no run yet
			return nil, Ongoing
		}

		return judgeRun(&run)
	}
}

// RunOfIntent selects the run that a user has requested by writing status.intent of the job. The name of that run ends
// with intent.Run.
func RunOfIntent(intent api.JobIntent) RunSelector {
	return func(job *api.Job) (*api.Run, Outcome) {
		for _, run := range job.Status.Runs {
			if strings.HasSuffix(run.Name, "-"+intent.Run) {
				return judgeRun(&run)
			}
		}

		// The controller has handled the newest request, and no run is ours.
		if job.Status.LastIntent == job.Status.Intent.Run {
			return nil, Superseded
		}

		return nil, Ongoing
	}
}

func judgeRun(run *api.Run) (*api.Run, Outcome) {
	switch {
	case run.Phase == api.RunSucceeded:
		return run, Done
	case run.Phase.HasEnded():
		return run, Failed
	default:
		return run, Ongoing
	}
}
