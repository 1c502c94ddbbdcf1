package workload

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

func (c commands) newJobCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "job", Short: "Start and cancel runs of jobs, and one-off commands"}
	cmd.AddCommand(c.newJobRunCommand(), c.newJobCancelCommand())

	return cmd
}

func (c commands) newJobRunCommand() *cobra.Command {
	var oneOff oneOffOptions

	cmd := &cobra.Command{
		Use:   "run <job or app> [flags] [-- <command> [argument…]]",
		Short: "Start a run of a job, or a one-off command",
		Long: `Start a run of a job now, independent of its schedule. This works for suspended jobs,
too. The command waits until the run has ended, and exits with 1 if it has failed.

With a command after --, run that once in a new pod with the image, environment, secrets
and access rules of an app or job. You get its output and exit code. The pod gets no
traffic, and is removed when the command ends or your connection is lost.

The image's entrypoint gets the command as arguments, as with docker compose run. If an
app declares a command, yours replaces it. A job keeps its command, and gets other args.
Volumes that allow only one writer are read-only.`,
		Example: `  clusterd job run report
  clusterd job run import --no-wait
  clusterd job run report -- --month 2026-01
  clusterd job run app/web -it -- python3 manage.py shell
  clusterd job run app/web --no-wait --memory 1Gi -- ./import.sh`,
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Jobs, api.Apps),
	}

	oneOffFlags := oneOff.newFlags()

	cmd.RunE = c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
		if c.NoWait && (oneOff.stdin || oneOff.tty) {
			return cli.Usagef("a command with --no-wait has no input or terminal, so remove -i and -t: " +
				`pass a script as an argument, as in -- sh -c "$(cat fix.sh)"`)
		}

		if len(args) > 1 && cmd.ArgsLenAtDash() == 1 {
			oneOff.Args = args[1:]
			oneOff.Detach = c.NoWait

			return c.runOneOff(ctx, cl, args[0], oneOff)
		}

		// Starting the job's own program instead of the intended command could do harm.
		needsCommand := len(args) > 1 || cmd.ArgsLenAtDash() >= 0 || strings.HasPrefix(args[0], "app/")
		oneOffFlags.VisitAll(func(f *pflag.Flag) { needsCommand = needsCommand || f.Changed })

		if needsCommand {
			return cli.Usagef("a one-off command must follow --: use clusterd job run %s -- <command>", args[0])
		}

		_, name, err := c.FindObject(ctx, args, api.Jobs)
		if err != nil {
			return err
		}

		return c.startRun(ctx, cl, name)
	})

	c.WithNoWait(cmd)
	cmd.Flags().AddFlagSet(oneOffFlags)

	return cmd
}

// startRun requests a run of a job, and reports what has become of it.
func (c commands) startRun(ctx context.Context, cl *client.Client, name string) error {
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

	return c.followRun(ctx, cl, requested, follow.RunOfIntent(requested.Status.Intent))
}

// followRun shows the progress of the selected run until it has an outcome, and reports that.
func (c commands) followRun(ctx context.Context, cl *client.Client, job *api.Job, selected follow.RunSelector) error {
	untilResult := func(job *api.Job) (*api.Run, follow.Outcome) {
		run, outcome := selected(job)
		if c.NoWait && run != nil && outcome == follow.Ongoing {
			return run, follow.Done // it has started, and has a name to print
		}

		return run, outcome
	}

	hasStarted := false

	end := newFollower(c.Env, cl).Run(ctx, job, untilResult, func(s follow.RunState) {
		if s.Run == nil {
			c.SetWaiting(cli.LeadingServer + " to start the run of " + job.Ref().String())
			return
		}

		if s.Outcome == follow.Ongoing && !hasStarted {
			fmt.Fprintf(output.EscapeControls(c.Err), "run %s started\n", s.Run.Name)
			hasStarted = true
		}

		c.SetWaiting(fmt.Sprintf("run %s to end: %s", s.Run.Name, cmp.Or(s.Job.Status.Message, string(s.Run.Phase))))
	})

	c.SetWaiting("")

	if end.Outcome != follow.Done && end.Outcome != follow.Failed {
		return explainEarlyEnd(job.Ref(), "the run", end.Outcome, end.Err)
	}

	return c.reportRun(job.Ref(), end.Run)
}

// reportRun prints the phase of a run and how to see its logs, or returns its failure.
func (c commands) reportRun(job api.Ref, run *api.Run) error {
	switch run.Phase {
	case api.RunSkipped:
		return fmt.Errorf("run %s was skipped: %s", run.Name, run.Message)
	case api.RunFailed, api.RunCancelled:
		if run.Cause == nil {
			return fmt.Errorf("run %s %s: %s", run.Name, run.Phase, run.Message)
		}

		lines := explain.FailureLines(run.Cause, job)

		return fmt.Errorf("run %s %s\n%s", run.Name, run.Phase, strings.Join(lines, "\n"))
	}

	logs := "clusterd logs "
	if !run.Phase.HasEnded() {
		logs += "-f "
	}

	logs += "job/" + job.Name + c.formatNamespaceFlag()
	fmt.Fprintf(c.Out, "run %s %s; to see its logs: %s\n", run.Name, run.Phase, logs)

	return nil
}
