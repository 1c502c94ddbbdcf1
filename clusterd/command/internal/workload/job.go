package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

func (c commands) newJobCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "job", Short: "Start and cancel runs of jobs"}
	cmd.AddCommand(c.newJobRunCommand(), c.newJobCancelCommand())

	return cmd
}

// runStartTimeout is how long `job run` waits for the leading server to start the run.
const runStartTimeout = 30 * time.Second

// runJobOptions are the flags of `job run`.
type runJobOptions struct {
	wait bool // until the run has ended
}

func (c commands) newJobRunCommand() *cobra.Command {
	var opts runJobOptions

	cmd := &cobra.Command{
		Use:   "run <job>",
		Short: "Start a run of a job now",
		Long: `Start a run of a job now, independent of its schedule. This works for suspended jobs,
too.`,
		Example: `  clusterd job run report
  clusterd job run migrate --wait`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Jobs),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			_, name, err := c.FindObject(ctx, args, api.Jobs)
			if err != nil {
				return err
			}

			return c.startRun(ctx, cl, name, opts)
		}),
	}

	cmd.Flags().BoolVar(&opts.wait, "wait", false, "wait until the run has ended; the exit code is 1 if it failed")

	return cmd
}

// startRun requests a run of a job, and reports what has become of it.
func (c commands) startRun(ctx context.Context, cl *client.Client, name string, opts runJobOptions) error {
	jobs := client.Of(cl, api.Jobs)

	job, err := jobs.Get(ctx, c.Cluster.Namespace(), name)
	if err != nil {
		return err
	}

	intent := api.NewJobIntent()
	intent.Cancel = job.Status.Intent.Cancel // the controller may not have seen that request yet
	job.Status.Intent = intent

	requested, err := jobs.PutPart(ctx, job, "intent")
	if err != nil {
		return err
	}

	follower := runFollower{env: c.Env, jobs: jobs, job: requested, find: func(job *api.Job) *api.Run {
		i := slices.IndexFunc(
			job.Status.Runs,
			func(r api.Run) bool { return strings.HasSuffix(r.Name, "-"+intent.Run) },
		)
		if i < 0 {
			return nil
		}

		return &job.Status.Runs[i]
	}}

	run, err := follower.awaitStart(ctx)
	if err != nil {
		return err
	}

	if opts.wait && !run.Phase.HasEnded() {
		fmt.Fprintf(output.EscapeControls(c.Err), "run %s started\n", run.Name)

		run, err = follower.awaitState(ctx, func(run api.Run) bool { return run.Phase.HasEnded() })
		if err != nil {
			return err
		}
	}

	return c.reportRun(name, run)
}

// reportRun prints the phase of a run and how to see its logs, or returns its failure.
func (c commands) reportRun(job string, run api.Run) error {
	switch run.Phase {
	case api.RunSkipped:
		return fmt.Errorf("run %s was skipped: %s", run.Name, run.Message)
	case api.RunFailed, api.RunCancelled:
		lines := []string{fmt.Sprintf("run %s %s: %s", run.Name, run.Phase, run.Message)}
		if run.Cause != nil {
			lines = append(lines, explain.CauseLines(run.Cause)...)
		}

		return errors.New(strings.Join(lines, "\n"))
	}

	logs := "clusterd logs "
	if !run.Phase.HasEnded() {
		logs += "-f "
	}

	logs += "job/" + job + c.formatNamespaceFlag()
	fmt.Fprintf(c.Out, "run %s %s; to see its logs: %s\n", run.Name, run.Phase, logs)

	return nil
}

// runFollower waits for the run of a job that a user has requested.
type runFollower struct {
	env  *cli.Env
	jobs *client.Kind[*api.Job]
	job  *api.Job
	find func(*api.Job) *api.Run // returns nil if the run has not started
}

// awaitStart waits until the run has started or was skipped.
func (f *runFollower) awaitStart(ctx context.Context) (api.Run, error) {
	startCtx, cancel := context.WithTimeout(ctx, runStartTimeout)
	defer cancel()

	run, err := f.awaitState(startCtx, func(api.Run) bool { return true })
	if err != nil && startCtx.Err() != nil && ctx.Err() == nil {
		return run, fmt.Errorf(
			"no server started the run within %s: it starts when the cluster has a leader; see clusterd get servers",
			runStartTimeout)
	}

	return run, err
}

// awaitState waits until the run exists and isReached reports true for it.
func (f *runFollower) awaitState(ctx context.Context, isReached func(api.Run) bool) (run api.Run, err error) {
	defer f.env.SetWaiting("")

	ref := f.job.Ref()
	isDeleted := false

	err = client.Follow(ctx, f.jobs, f.job, f.env.NewBackoff(), func(job *api.Job) bool {
		isDeleted = job == nil
		if isDeleted {
			return true
		}

		f.job = job

		found := f.find(job)
		if found == nil {
			f.env.SetWaiting(cli.LeadingServer + " to start the run of " + ref.String())
			return false
		}

		run = *found
		f.env.SetWaiting(fmt.Sprintf("run %s to end: %s", run.Name, cmp.Or(job.Status.Message, string(run.Phase))))

		return isReached(run)
	})

	if isDeleted {
		return run, fmt.Errorf("%s was deleted", ref)
	}

	return run, err
}
