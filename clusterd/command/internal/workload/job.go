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

func (c commands) job() *cobra.Command {
	cmd := &cobra.Command{Use: "job", Short: "Run jobs manually"}
	cmd.AddCommand(c.runJob())

	return cmd
}

// runStartTimeout is how long `job run` waits for the leading server to start the run.
const runStartTimeout = 30 * time.Second

func (c commands) runJob() *cobra.Command {
	var wait bool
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

			jobs := client.Of(cl, api.Jobs)

			job, err := jobs.Get(ctx, c.Cluster.Namespace(), name)
			if err != nil {
				return err
			}

			job.Status.Intent = api.NewJobIntent()

			requested, err := jobs.PutPart(ctx, job, "intent")
			if err != nil {
				return err
			}

			f := runFollower{env: c.Env, jobs: jobs, job: requested, suffix: "-" + job.Status.Intent.Run}

			run, err := f.await(ctx, wait)
			if err != nil {
				return err
			}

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

			logs += "job/" + job.Meta.Name
			if ns := c.Cluster.NamespaceFlag(); ns != "" {
				logs += " -n " + ns
			}

			fmt.Fprintf(c.Out, "run %s %s; to see its logs: %s\n", run.Name, run.Phase, logs)

			return nil
		}),
	}
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the run has ended; the exit code is 1 if it failed")

	return cmd
}

// runFollower waits for the run of a job that a user has requested.
type runFollower struct {
	env    *cli.Env
	jobs   *client.Kind[*api.Job]
	job    *api.Job
	suffix string // of the run's name
}

// await waits until the run has started or was skipped; with untilEnd, until it has ended.
func (f *runFollower) await(ctx context.Context, untilEnd bool) (api.Run, error) {
	startCtx, cancel := context.WithTimeout(ctx, runStartTimeout)
	defer cancel()

	run, err := f.awaitState(startCtx, func(api.Run) bool { return true })
	switch {
	case err != nil && startCtx.Err() != nil && ctx.Err() == nil:
		return run, fmt.Errorf(
			"no server started the run within %s: it starts when the cluster has a leader; see clusterd get servers",
			runStartTimeout,
		)
	case err != nil || !untilEnd || run.Phase.HasEnded():
		return run, err
	}

	fmt.Fprintf(output.EscapeControls(f.env.Err), "run %s started\n", run.Name)

	return f.awaitState(ctx, func(r api.Run) bool { return r.Phase.HasEnded() })
}

// awaitState waits until the run exists and isReached reports true for it.
func (f *runFollower) awaitState(ctx context.Context, isReached func(api.Run) bool) (run api.Run, err error) {
	defer f.env.SetWaiting("")

	ref := f.job.Ref()
	deleted := false
	err = f.jobs.Follow(ctx, f.job, f.env.NewBackoff(), func(job *api.Job) bool {
		deleted = job == nil
		if deleted {
			return true
		}

		f.job = job
		i := slices.IndexFunc(job.Status.Runs, func(r api.Run) bool { return strings.HasSuffix(r.Name, f.suffix) })
		if i < 0 {
			f.env.SetWaiting(cli.LeadingServer + " to start the run of " + ref.String())
			return false
		}

		run = job.Status.Runs[i]
		f.env.SetWaiting(fmt.Sprintf("run %s to end: %s", run.Name, cmp.Or(job.Status.Message, string(run.Phase))))

		return isReached(run)
	})
	if deleted {
		err = fmt.Errorf("%s was deleted", ref)
	}

	return run, err
}
