package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// recentRun is how long after its start an ended run of a scheduled job is still followed:
// the user may have started it with `clusterd job run` just before.
const recentRun = time.Minute

// awaitRunToFollow waits until a job has a run to follow, and returns it with the job. That
// is the newest run; for a scheduled job, only one that is in progress or recent.
func (l *logPrinter) awaitRunToFollow(ctx context.Context, job *api.Job) (*api.Job, api.Run, error) {
	defer l.setMissingPods("")

	ref := job.Ref()
	since := time.Now().Add(-recentRun)

	var run api.Run

	err := client.Follow(ctx, client.Of(l.client, api.Jobs), job, l.env.NewBackoff(), func(current *api.Job) bool {
		job = current
		if current == nil {
			return true
		}

		status := current.Status
		i := slices.IndexFunc(status.Runs, func(run api.Run) bool {
			isCurrent := current.Spec.Schedule == "" || !run.Phase.HasEnded() || run.StartedAt.After(since)
			return isCurrent && run.Phase != api.RunSkipped
		})

		switch {
		// Right after an apply, the newest run may still be that of the previous spec.
		case i >= 0 && status.ObservedGeneration >= current.Meta.Generation:
			run = status.Runs[i]
			return true
		case !status.Next.IsZero():
			next := status.Next.Format("2006-01-02 15:04 MST")
			l.setMissingPods(fmt.Sprintf("the next run of %s, scheduled for %s", ref, next))
		default:
			l.setMissingPods(fmt.Sprintf("a run of %s: %s", ref, cmp.Or(status.Message, "none has started")))
		}

		return false
	})
	if err == nil && job == nil {
		err = fmt.Errorf("%s was deleted", ref)
	}

	return job, run, err
}

// awaitRunEnd waits until a run of a job has ended. It returns nil if the run succeeded,
// or else the exit code of the container that failed.
func (l *logPrinter) awaitRunEnd(ctx context.Context, job *api.Job, run api.Run) error {
	ref := job.Ref()

	deleted := false
	removed := false
	err := client.Follow(ctx, client.Of(l.client, api.Jobs), job, l.env.NewBackoff(), func(current *api.Job) bool {
		deleted = current == nil
		if deleted {
			return true
		}

		state := current.Status.RunOf(run.Name)

		removed = state == nil
		if removed {
			return true
		}

		run = *state
		l.updateMissingPods("run "+run.Name, current.Status.Message, run.Active > 0 || run.Phase.HasEnded())

		return run.Phase.HasEnded()
	})
	switch {
	case err != nil:
		return err
	case deleted:
		return fmt.Errorf("%s was deleted", ref)
	case removed:
		return fmt.Errorf(
			"run %s of %s has ended, but its result was already removed: increase keep of the job to retain more runs",
			run.Name, ref,
		)
	case run.Phase == api.RunSucceeded:
		return nil
	}

	l.printNotef("run %s %s: %s", run.Name, run.Phase, run.Message)

	if c := run.Cause; run.Phase == api.RunFailed && c != nil && api.Deref(c.ExitCode) > 0 {
		return cli.ExitCode(*c.ExitCode)
	}

	return cli.ExitBadAnswer
}

// awaitAppDeletion waits until an app is deleted. After that it gets no new pods.
func (l *logPrinter) awaitAppDeletion(ctx context.Context, app *api.App) error {
	err := client.Follow(ctx, client.Of(l.client, api.Apps), app, l.env.NewBackoff(), func(current *api.App) bool {
		if current == nil {
			return true
		}

		l.updateMissingPods(current.Ref().String(), current.Status.Message, current.Status.Replicas > 0)

		return false
	})
	if err == nil {
		l.printNotef("%s was deleted", app.Ref())
	}

	return err
}

// awaitPodStart waits until a container of a pod has started.
func (l *logPrinter) awaitPodStart(ctx context.Context, name string) error {
	pod, err := client.Of(l.client, api.Pods).Get(ctx, l.namespace, name)
	if err != nil {
		return err
	}
	defer l.env.SetWaiting("")

	err = client.Follow(ctx, client.Of(l.client, api.Pods), pod, l.env.NewBackoff(), func(current *api.Pod) bool {
		pod = current
		if current == nil || client.HasLog(current) || current.Status.Phase.HasEnded() {
			return true
		}

		l.env.SetWaiting(formatStart(current))

		return false
	})
	if err == nil && pod == nil {
		return errors.New("pod/" + name + " was deleted before it started")
	}

	return err
}

// updateMissingPods sets the progress message that an app or run has no pod yet.
func (l *logPrinter) updateMissingPods(owner, message string, hasPod bool) {
	if hasPod {
		l.setMissingPods("")
	} else {
		l.setMissingPods("a pod of " + owner + ": " + cmp.Or(message, "it has none"))
	}
}

func (l *logPrinter) setMissingPods(reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.missingPods = reason
	l.updateProgressLocked()
}

// updateStartingPod sets the progress message that a pod has not started yet.
func (l *logPrinter) updateStartingPod(p *api.Pod) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// An ended pod is not what the command waits for. It neither counts as the missing pod, nor will it ever start.
	if !p.Status.Phase.HasEnded() {
		l.missingPods = ""
	}

	switch {
	case client.HasLog(p):
		l.startingPod = ""
	case !p.Status.Phase.HasEnded():
		l.startingPod = formatStart(p)
	}

	l.updateProgressLocked()
}

func (l *logPrinter) updateProgressLocked() {
	l.env.SetWaiting(cmp.Or(l.startingPod, l.missingPods))
}

// formatStart returns what a command waits for until the pod has started, and the reason.
func formatStart(p *api.Pod) string {
	return fmt.Sprintf("pod/%s to start: %s", p.Meta.Name, explain.PodMessage(p))
}

// printNotef prints a line that is not part of a log to stderr.
func (l *logPrinter) printNotef(format string, args ...any) {
	fmt.Fprintln(output.EscapeControls(l.env.Err), fmt.Sprintf(format, args...))
}
