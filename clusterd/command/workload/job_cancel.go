package workload

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) newJobCancelCommand() *cobra.Command {
	var run string

	cmd := &cobra.Command{
		Use:   "cancel <job>",
		Short: "Cancel the runs of a job that are in progress",
		Long: `Cancel the runs of a job that are in progress, and wait until their pods have stopped.

A cancelled run is not retried, and keeps its logs. The schedule of the job continues.

With pod/<name>, stop and remove the pod of a one-off command.`,
		Example: `  clusterd job cancel report
  clusterd job cancel report --run report-202601011200
  clusterd job cancel pod/web-run-x7k2pa`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Jobs),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			if pod, isPod := strings.CutPrefix(args[0], "pod/"); isPod {
				return c.cancelOneOff(ctx, cl, pod)
			}

			_, name, err := c.FindObject(ctx, args, api.Jobs)
			if err != nil {
				return err
			}

			return c.cancelRuns(ctx, client.Of(cl, api.Jobs), name, run)
		}),
	}

	cmd.Flags().StringVar(&run, "run", "", "cancel only the run with this name")

	return c.WithNoWait(cmd)
}

// cancelRuns cancels one run of a job, or all that are in progress if only is empty.
func (c commands) cancelRuns(ctx context.Context, jobs *client.Kind[*api.Job], name, only string) error {
	job, err := jobs.Get(ctx, c.Cluster.Namespace(), name)
	if err != nil {
		return err
	}

	var runs []string
	for _, run := range job.Status.Runs {
		isSelected := only == "" || run.Name == only
		if isSelected && run.Phase == api.RunRunning {
			runs = append(runs, run.Name)
		}
	}

	if len(runs) == 0 {
		problem := "no run is in progress"
		if only != "" {
			problem = "run " + only + " is not in progress"
		}

		return fmt.Errorf("%s: %s; to list its runs: clusterd describe job/%s%s",
			job.Ref(), problem, name, c.formatNamespaceFlag())
	}

	// The controller may not have seen the previous request yet, so this one must not replace it.
	intent := &job.Status.Intent
	isOver := func(run string) bool { return api.Deref(job.Status.RunOf(run)).Phase != api.RunRunning }
	intent.Cancel = slices.DeleteFunc(slices.Concat(intent.Cancel, runs), isOver)
	intent.At = api.Now()

	job, err = jobs.PutPart(ctx, job, "intent")
	if err != nil {
		return err
	}

	if c.NoWait {
		fmt.Fprintf(c.Out, "%s: cancelling %s\n", job.Ref(), strings.Join(runs, ", "))
		return nil
	}

	return c.awaitCancelled(ctx, jobs, job, runs)
}

// awaitCancelled waits until the runs and their pods have ended, and prints the phase of each. A run may have
// ended before the cancellation reached it.
func (c commands) awaitCancelled(ctx context.Context, jobs *client.Kind[*api.Job], job *api.Job, runs []string) error {
	defer c.SetWaiting("")

	return client.Follow(ctx, jobs, job, c.NewBackoff(), func(current *api.Job) bool {
		for ; current != nil && len(runs) > 0; runs = runs[1:] {
			phase := api.RunCancelled // of a run that has left the history

			switch run := current.Status.RunOf(runs[0]); {
			case run == nil:
			case run.Phase == api.RunRunning:
				c.SetWaiting(cli.LeadingServer + " to cancel run " + run.Name)
				return false
			case run.Active > 0:
				c.SetWaiting(fmt.Sprintf("%d pods of run %s to stop", run.Active, run.Name))
				return false
			default:
				phase = run.Phase
			}

			fmt.Fprintf(output.EscapeControls(c.Out), "run %s %s\n", runs[0], phase)
		}

		return true
	})
}
