package workload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/stream"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

const (
	// roomTimeout is how long a one-off pod waits for a node. The pod of the previous command may still be stopping.
	roomTimeout = 15 * time.Second
	// removalTimeout is how long the CLI waits for the removal of the pod. The cluster finishes it without the CLI.
	removalTimeout = 5 * time.Second
)

// oneOffOptions are the flags of `job run` with a command.
type oneOffOptions struct {
	api.OneOffRequest
	stdin, tty bool
}

func (o *oneOffOptions) newFlags() *pflag.FlagSet {
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.BoolVarP(&o.stdin, "stdin", "i", false, "pass standard input to the command")
	f.BoolVarP(&o.tty, "tty", "t", false, "allocate a terminal for the command")
	f.StringVar((*string)(&o.Memory), "memory", "", "memory of the command, such as 1Gi (default: as declared)")
	f.BoolVar(&o.NoEntrypoint, "no-entrypoint", false, "skip the image's entrypoint, or the command of a job")
	f.BoolVar(&o.NoDeps, "no-deps", false, "start no init containers and sidecars")
	f.BoolVar(&o.NoDevices, "no-devices", false, "request no GPUs or other devices")
	f.BoolVar(&o.WriteVolumes, "write-volumes", false, "write to the single-writer volumes of a stopped app or job")

	return f
}

// runOneOff runs a command in a new pod of an app or job. The pod has a lease that the CLI renews, so the cluster
// removes the pod if the CLI dies. A detached pod needs the lease only until it has a node (decision 118).
func (c commands) runOneOff(ctx context.Context, cl *client.Client, object string, opts oneOffOptions) error {
	// A closed terminal ends the command and removes the pod, unless SIGHUP is ignored, as under nohup.
	if !signal.Ignored(syscall.SIGHUP) {
		var stop context.CancelFunc

		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}

	// If the output is piped to a program such as head, SIGPIPE would kill the CLI before it removes the pod.
	brokenPipe := make(chan os.Signal, 1)

	signal.Notify(brokenPipe, syscall.SIGPIPE)
	defer signal.Stop(brokenPipe)

	// A forgotten -i is easy to miss: an interpreter that does not get its piped script does nothing, and succeeds.
	if !opts.stdin && !opts.Detach && isRedirected(c.In) {
		fmt.Fprintln(c.Err, "Note: the command gets no input without -i.")
	}

	pod, err := c.createOneOff(ctx, cl, object, opts.OneOffRequest)
	if err != nil {
		return err
	}

	var renewal sync.WaitGroup
	defer renewal.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	renewal.Go(func() { renewLease(ctx, cl, pod) })

	err = c.awaitStart(ctx, cl, pod)
	if err == nil && opts.Detach {
		fmt.Fprintf(c.Out, "pod/%[1]s started; to see its logs: clusterd logs -f pod/%[1]s%[2]s\n",
			pod.Meta.Name, c.formatNamespaceFlag())

		return nil
	}

	if err == nil {
		err = c.attach(ctx, cl, pod, opts)
	}

	limited, cancelRemoval := context.WithTimeout(context.WithoutCancel(ctx), removalTimeout)
	defer cancelRemoval()

	_ = c.removeOneOff(limited, cl, pod.Meta.Name) // otherwise the pod ends with its lease

	return err
}

// isRedirected reports whether the input is a pipe or a file.
func isRedirected(in io.Reader) bool {
	file, _ := in.(*os.File) // Stat of a nil file returns an error
	info, err := file.Stat()

	return err == nil && (info.Mode().IsRegular() || info.Mode().Type() == os.ModeNamedPipe)
}

// createOneOff creates the pod, and prints how it differs from those of the workload.
func (c commands) createOneOff(
	ctx context.Context, cl *client.Client, object string, req api.OneOffRequest,
) (*api.Pod, error) {
	kind, name, err := c.FindObject(ctx, []string{object}, api.Jobs, api.Apps)
	if err != nil {
		return nil, err
	}

	path := client.Path(kind.Info(), c.Cluster.Namespace(), name)

	var owner struct {
		Spec api.PodTemplate `json:"spec"`
	}
	if err := cl.Call(ctx, http.MethodGet, path, nil, nil, &owner); err != nil {
		return nil, err
	}

	pod := &api.Pod{}
	if err := cl.Call(ctx, http.MethodPost, path+"/one-off", nil, req, pod); err != nil {
		return nil, err
	}

	notes := output.EscapeControls(c.Err)

	// The pod has both only if the server has kept the command of a job, and made the user's command its arguments.
	if len(pod.Spec.Command) > 0 && len(pod.Spec.Args) > 0 {
		fmt.Fprintf(notes, "Note: these are arguments for the job's command, %s. "+
			"To run another program, add --no-entrypoint.\n", pod.Spec.Command[0])
	}

	for _, target := range slices.Sorted(maps.Keys(pod.Spec.Mounts)) {
		if api.Deref(pod.Spec.Mounts[target].ReadOnly) && !api.Deref(owner.Spec.Mounts[target].ReadOnly) {
			fmt.Fprintf(notes, "Note: %s is read-only, because it allows one writer. "+
				"To write to it, use clusterd exec, or --write-volumes while %s has no pods.\n", target, object)
		}
	}

	for _, container := range slices.Sorted(maps.Keys(owner.Spec.All())) {
		if _, isKept := pod.Spec.All()[container]; !isKept && !req.NoDeps {
			fmt.Fprintf(notes, "Note: container %s is left out, because it would be a second writer.\n", container)
		}
	}

	return pod, nil
}

func formatLeasePath(namespace, pod string) string {
	return client.Path(api.Pods.Info(), namespace, pod) + "/lease"
}

// renewLease keeps a pod until ctx ends. The lease outlasts several failed renewals.
func renewLease(ctx context.Context, cl *client.Client, pod *api.Pod) {
	for wait.Sleep(ctx, api.OneOffRenewInterval) == nil {
		limited, cancel := context.WithTimeout(ctx, api.OneOffRenewInterval)
		_ = cl.Call(limited, http.MethodPost, formatLeasePath(pod.Meta.Namespace, pod.Meta.Name), nil, nil, nil)

		cancel()
	}
}

// awaitStart waits until the main container of a one-off pod has started, or returns why it does not.
func (c commands) awaitStart(ctx context.Context, cl *client.Client, pod *api.Pod) error {
	defer c.SetWaiting("")

	check := func(p *api.Pod) follow.Outcome {
		main := p.Status.Containers[api.MainContainer]

		// A short detached command may end before it is seen running. An attached one starts only when this client
		// connects (decision 118), so its pod has ended too early.
		hasRun := p.Status.Phase.HasEnded() && !p.Status.StartedAt.IsZero() && !p.Spec.OneOff.IsAttached()

		switch {
		case main.State == api.ContainerRunning, hasRun:
			return follow.Done
		case p.Status.Fatal != nil, p.Status.Phase.HasEnded():
			return follow.Failed
		}

		c.SetWaiting(fmt.Sprintf("pod/%s to start: %s", p.Meta.Name, explain.PodMessage(p)))

		return follow.Ongoing
	}

	for {
		// Only the wait for a node is limited. A pod that has one may take long to pull its image.
		limited, cancel := context.WithTimeout(ctx, roomTimeout)
		last, outcome, err := follow.Until(limited, newFollower(c.Env, cl), api.Pods, pod, check)

		cancel()

		switch {
		case outcome == follow.Done:
			return nil
		case outcome == follow.Failed:
			return describeFailedStart(last)
		case outcome != follow.TimedOut || ctx.Err() != nil:
			return explainEarlyEnd(pod.Ref(), "the command", outcome, err)
		}

		if pod, err = client.Of(cl, api.Pods).Get(ctx, pod.Meta.Namespace, pod.Meta.Name); err != nil {
			return err
		}

		if pod.Spec.Node == "" && pod.Status.Reason == api.ReasonUnschedulable && !pod.Status.AwaitsPool {
			return describeFailedStart(pod)
		}
	}
}

func describeFailedStart(pod *api.Pod) error {
	cause := explain.PodFailure(pod)
	lines := append([]string{"the command has not started"}, explain.FailureLines(cause, pod.Ref())...)

	switch {
	case pod.Spec.Node == "" && len(pod.Spec.Devices) > 0:
		lines = append(lines, "Add --no-devices, or run it in an existing pod with clusterd exec.")
	case pod.Status.AwaitsCapacity:
		lines = append(lines, "Reserve less with --memory, or run it in an existing pod with clusterd exec.")
	case cause.Container != "" && cause.Container != api.MainContainer:
		lines = append(lines, "To run it without init containers and sidecars, add --no-deps.")
	}

	return errors.New(strings.Join(lines, "\n"))
}

// attach runs the command of a pod that has started.
func (c commands) attach(ctx context.Context, cl *client.Client, pod *api.Pod, opts oneOffOptions) error {
	err := stream.Attach(ctx, c.Env, pod.Meta.Name, opts.stdin, opts.tty)
	if err == nil || ctx.Err() != nil {
		return err
	}

	if _, hasExited := errors.AsType[cli.ExitCode](err); !hasExited {
		return fmt.Errorf("%w; the command does not continue: use --no-wait for one that must", err)
	}

	// The exit code does not show that the pod was deleted under the command. This lookup only adds that explanation.
	now, getErr := client.Of(cl, api.Pods).Get(ctx, pod.Meta.Namespace, pod.Meta.Name)
	if getErr == nil && now.Meta.IsDeleting() {
		fmt.Fprintf(c.Err, "Error: pod/%s was stopped before the command had ended\n", pod.Meta.Name)
	}

	return err
}

// removeOneOff stops a one-off pod, and waits until it is gone.
func (c commands) removeOneOff(ctx context.Context, cl *client.Client, name string) error {
	pod := &api.Pod{}
	if err := cl.Call(ctx, http.MethodDelete, formatLeasePath(c.Cluster.Namespace(), name), nil, nil, pod); err != nil {
		return err
	}

	if c.NoWait {
		return nil
	}

	return client.Follow(ctx, client.Of(cl, api.Pods), pod, c.NewBackoff(), (*api.Pod).IsNil)
}

func (c commands) cancelOneOff(ctx context.Context, cl *client.Client, name string) error {
	c.SetWaiting("pod/" + name + " to stop")
	defer c.SetWaiting("")

	if err := c.removeOneOff(ctx, cl, name); err != nil {
		return err
	}

	fmt.Fprintf(c.Out, "pod/%s cancelled\n", name)

	return nil
}
