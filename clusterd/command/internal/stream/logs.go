package stream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// logOptions selects the part of each log to print.
type logOptions struct {
	container  string
	follow     bool
	tail       int // last lines; negative for all
	since      time.Duration
	previous   bool
	timestamps bool
}

func (c commands) logs() *cobra.Command {
	var opts logOptions
	var labels []string
	cmd := &cobra.Command{
		Use:   "logs <app, job, pod or route> | -l <key>=<value>",
		Short: "Print the logs of apps, a job, a pod or a route",
		Long: fmt.Sprintf(`Print the logs of all pods of an app, of the newest run of a job, or of one pod.
For route/<name>, print its access log from all nodes.

With --selector, print the logs of all apps that have the labels.

With --follow, the command ends when the app is deleted, or when the run of the job
ends; its exit code is then that of the run.

With --previous, print the logs of what ran before: of the same container if it was
restarted, or else of the pod that was replaced. Nodes keep the logs of a pod for
%dh after it was deleted, and less if these logs use too much of the disk.`, int(api.LogRetention.Hours())),
		Example: `  clusterd logs web --tail 20
  clusterd logs --follow app/web
  clusterd logs --follow -l team=shop
  clusterd logs job/migrate
  clusterd logs route/shop --tail 20
  clusterd logs pod/web-x7k2pa-1 -c sidecar --since 10m
  clusterd logs web --previous`,
		Args: func(_ *cobra.Command, args []string) error {
			switch {
			case len(labels) > 0 && len(args) > 0:
				return fmt.Errorf("%q cannot be combined with --selector: use one of them", args[0])
			case len(labels) == 0 && len(args) != 1:
				return fmt.Errorf("name an app, a job or a pod, or select apps with -l <key>=<value>")
			}

			return nil
		},
		ValidArgsFunction: c.CompleteObjects(api.Apps, api.Jobs, api.Pods, api.Routes),
		RunE: func(cmd *cobra.Command, args []string) error {
			var kind api.AnyKind
			var name string
			if len(args) > 0 {
				kinds := []api.AnyKind{api.Apps, api.Jobs, api.Pods}
				// a name alone would be ambiguous: routes often have that of their app
				if strings.Contains(args[0], "/") {
					kinds = append(kinds, api.Routes)
				}

				var err error
				if kind, name, err = c.FindObject(cmd.Context(), args, kinds...); err != nil {
					return err
				}
			}

			cl, err := c.Cluster.NewClient()
			if err != nil {
				return err
			}
			defer cl.Close()

			l := &logPrinter{
				env:           c.Env,
				client:        cl,
				namespace:     c.Cluster.Namespace(),
				opts:          opts,
				started:       map[string]bool{},
				printedErrors: map[string]bool{},
			}
			if len(labels) > 0 {
				return l.printSelected(cmd.Context(), labels)
			}

			return l.print(cmd.Context(), kind.Info(), name)
		},
	}
	f := cmd.Flags()
	f.StringVarP(&opts.container, "container", "c", "", "container whose log to print (default: the main container)")
	f.BoolVarP(&opts.follow, "follow", "f", false, "print new lines as they are written")
	f.IntVar(&opts.tail, "tail", -1, "print only this many last lines of each log; -1 for all")
	f.DurationVar(&opts.since, "since", 0, "print only lines that are newer than this, such as 10m")
	f.BoolVarP(&opts.previous, "previous", "p", false, "print the logs from before the last restart or replacement")
	f.BoolVar(&opts.timestamps, "timestamps", false, "print the time of each line")
	f.StringSliceVarP(&labels, "selector", "l", nil,
		"print the logs of all apps with this label, as key=value; can be repeated")

	return cmd
}

// logPrinter prints the logs of several pods. It prints whole lines.
type logPrinter struct {
	env       *cli.Env
	client    *client.Client
	namespace string
	opts      logOptions

	mu            sync.Mutex // guards the fields below and writes to stdout
	started       map[string]bool
	printedErrors map[string]bool
	missingPods   string // why there are no pods to follow; empty if there are some
	startingPod   string // the pod that has to start, and what delays it; empty if one runs

	// ended is set when the app or run that is followed has ended. A log stream that
	// breaks is then not resumed.
	ended atomic.Bool
}

// print prints the logs of an app, a job, a pod or a route.
func (l *logPrinter) print(ctx context.Context, kind api.Info, name string) error {
	switch {
	case kind.Name == api.Routes.Name:
		return l.printRoute(ctx, name)
	case l.opts.previous:
		return l.printPrevious(ctx, kind, name)
	case kind.Name == api.Apps.Name:
		return l.printApp(ctx, name)
	case kind.Name == api.Jobs.Name:
		return l.printJob(ctx, name)
	}

	if l.opts.follow {
		err := l.awaitPodStart(ctx, name)
		if err != nil && !api.Is(err, api.NotFound) { // nodes keep the logs of deleted pods
			return err
		}
	}

	return l.printLog(ctx, logSource{pod: name}, "")
}

// printApp prints the logs of all pods of an app; with --follow, until it is deleted.
func (l *logPrinter) printApp(ctx context.Context, name string) error {
	app, err := client.Of(l.client, api.Apps).Get(ctx, l.namespace, name)
	if err != nil {
		return err
	}

	return l.printPods(ctx, client.By("app", name), func(*api.Pod) bool {
		return true
	}, func(ctx context.Context) error {
		return l.awaitAppDeletion(ctx, app)
	})
}

// printJob prints the logs of the newest run of a job. With --follow, it ends with that
// run and returns its exit code. For a scheduled job without a current run, it waits for
// the next one.
func (l *logPrinter) printJob(ctx context.Context, name string) error {
	job, err := client.Of(l.client, api.Jobs).Get(ctx, l.namespace, name)
	if err != nil {
		return err
	}

	run := job.Status.LastRun()
	if l.opts.follow {
		if job, run, err = l.awaitRunToFollow(ctx, job); err != nil {
			return err
		}
	}

	return l.printPods(ctx, client.By("job", name), func(p *api.Pod) bool {
		return p.Spec.Run == run.Name
	}, func(ctx context.Context) error {
		return l.awaitRunEnd(ctx, job, run)
	})
}

// printPods prints the logs of all pods that match filter and isIncluded. With --follow,
// it includes new pods until awaitEnd returns, and returns the error of awaitEnd.
func (l *logPrinter) printPods(
	ctx context.Context, filter client.Filter, isIncluded func(*api.Pod) bool, awaitEnd func(context.Context) error,
) error {
	pods, revision, err := client.Of(l.client, api.Pods).List(ctx, l.namespace, filter)
	if err != nil {
		return err
	}

	pods = slices.DeleteFunc(pods, func(p *api.Pod) bool { return !isIncluded(p) })
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	failed := 0 // guarded by l.mu

	printPod := func(pod *api.Pod) {
		if !isIncluded(pod) {
			return
		}

		if l.opts.follow {
			l.updateStartingPod(pod)
		}

		l.mu.Lock()
		skip := l.started[pod.Meta.Name] || !client.HasLog(pod)
		l.started[pod.Meta.Name] = l.started[pod.Meta.Name] || !skip
		l.mu.Unlock()

		if skip {
			return
		}

		wg.Go(func() {
			switch err := l.printLog(ctx, logSource{pod: pod.Meta.Name}, "["+pod.Meta.Name+"] "); {
			case err == nil || ctx.Err() != nil:
			case isAccessError(err): // all other pods would fail, too
				cancel(err)
			case l.ended.Load() && api.Is(err, api.NotFound): // the pod was removed with its app or run
			default: // continue with the other pods
				l.mu.Lock()
				defer l.mu.Unlock()
				failed++
				l.printErrorLocked(err)
			}
		})
	}
	for _, p := range pods {
		printPod(p)
	}

	var result error
	if l.opts.follow {
		err := l.followPods(ctx, filter, revision, printPod, awaitEnd)
		if code, ok := errors.AsType[cli.ExitCode](err); ok {
			result = code
		} else if err != nil {
			cancel(err)
		}
	}

	wg.Wait()

	switch cause := context.Cause(ctx); {
	case cause != nil && !errors.Is(cause, context.Canceled):
		return cause
	case len(pods) > 0 && failed == len(pods):
		return errors.New("could not read the log of any pod")
	}

	return result
}

// finalListTimeout bounds the last list of pods after an app or run has ended.
const finalListTimeout = 10 * time.Second

// followPods calls printPod for each pod that matches filter, and again for each change of
// it, until awaitEnd returns. It returns the error of awaitEnd or of the watch.
func (l *logPrinter) followPods(
	ctx context.Context,
	filter client.Filter,
	revision int64,
	printPod func(*api.Pod),
	awaitEnd func(context.Context) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ended := make(chan error, 1)
	go func() {
		err := awaitEnd(ctx)
		l.ended.Store(true)
		ended <- err
		cancel(nil)
	}()

	list := func(ctx context.Context) (err error) {
		var pods []*api.Pod
		if pods, revision, err = client.Of(l.client, api.Pods).List(ctx, l.namespace, filter); err == nil {
			for _, p := range pods {
				printPod(p)
			}
		}

		return err
	}
	for backoff := l.env.NewBackoff(); ctx.Err() == nil; {
		var watchErr error
		for ev, err := range client.Of(l.client, api.Pods).Watch(ctx, l.namespace, filter, revision) {
			if err != nil {
				watchErr = err
				break
			}

			backoff.Reset()

			revision = max(revision, ev.ResumeFrom())
			if ev.Type == api.EventPut {
				printPod(ev.Object)
			}
		}

		if api.Is(watchErr, api.Gone) { // the revision is compacted
			if watchErr = list(ctx); watchErr == nil {
				continue
			}
		}

		if err := backoff.Wait(ctx, watchErr); err != nil && ctx.Err() == nil {
			return err
		}
	}

	err := <-ended
	if err == nil || errors.As(err, new(cli.ExitCode)) {
		// The last pods may have started and ended after the last change was read.
		final, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalListTimeout)
		defer cancel()
		_ = list(final) // without it the result is still valid
	}

	return err
}

// printErrorLocked prints an error once, even if it occurs for several pods.
func (l *logPrinter) printErrorLocked(err error) {
	text := cli.Message(err)
	if !l.printedErrors[text] {
		l.printedErrors[text] = true
		fmt.Fprintln(output.EscapeControls(l.env.Err), "Error:", text)
	}
}

// logSource is a log of one pod, or the access log of a route on one node.
type logSource struct {
	pod, route string
	uid, node  string // only for a deleted pod or a route
	previous   bool   // the run before the last restart of the container
}

// printLog prints one log, each line after prefix. With --follow, it resumes a
// broken stream after the last line.
func (l *logPrinter) printLog(ctx context.Context, source logSource, prefix string) error {
	params := url.Values{}
	setIf := func(condition bool, key, value string) {
		if condition {
			params.Set(key, value)
		}
	}
	setIf(l.opts.container != "", "container", l.opts.container)
	setIf(l.opts.follow, "follow", "true")
	setIf(l.opts.tail >= 0, "tail", strconv.Itoa(l.opts.tail))
	setIf(source.previous, "previous", "true")
	setIf(source.uid != "", "uid", source.uid)
	setIf(source.node != "", "node", source.node)
	setIf(l.opts.since > 0, "since", l.opts.since.String())

	read := l.client.ReadLog
	name := source.pod
	if source.route != "" {
		read = l.client.ReadAccessLog
		name = source.route
	}

	backoff := l.env.NewBackoff()
	for everConnected := false; ; {
		var last time.Time

		connected, err := read(ctx, l.namespace, name, params, func(line client.LogLine) error {
			if !line.At.IsZero() {
				last = line.At
			}

			if l.opts.timestamps && line.Stamp != "" {
				line.Text = line.Stamp + " " + line.Text
			}

			return l.printLine(prefix, line.Text)
		})
		if connected {
			everConnected = true
			backoff.Reset()
		}

		switch {
		case ctx.Err() != nil || err == nil:
			return nil
		case !l.opts.follow || !everConnected || l.ended.Load():
			return err
		}

		if !last.IsZero() {
			client.ResumeLog(params, last)
		}

		if err := backoff.Wait(ctx, err); err != nil && ctx.Err() == nil {
			return err
		}
	}
}

// printLine prints a line of a log.
func (l *logPrinter) printLine(prefix, text string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, err := io.WriteString(l.env.Out, prefix+text+"\n")

	return err
}
