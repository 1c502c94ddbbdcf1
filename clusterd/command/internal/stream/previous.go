package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// printPrevious prints the logs of what ran before the current containers of an app, a job or a pod.
func (l *logPrinter) printPrevious(ctx context.Context, kind api.Info, name string) error {
	l.opts.follow = false // an earlier run writes no new lines

	field := strings.ToLower(kind.Name)
	owner := name
	pod := (*api.Pod)(nil)
	if kind.Name == api.Pods.Name {
		var err error
		pod, err = client.Of(l.client, api.Pods).Get(ctx, l.namespace, name)
		switch {
		case api.Is(err, api.NotFound):
			return l.printLog(ctx, logSource{pod: name, previous: true}, "")
		case err != nil:
			return err
		case l.hasRestarted(pod) || pod.Spec.App == "" && pod.Spec.Job == "":
			return l.printLog(ctx, logSource{pod: name, previous: true}, "")
		case pod.Spec.App != "":
			field = "app"
			owner = pod.Spec.App
		default:
			field = "job"
			owner = pod.Spec.Job
		}
	}

	pods, _, err := client.Of(l.client, api.Pods).List(ctx, l.namespace, client.By(field, owner))
	if err != nil {
		return err
	}

	var logs api.PodLogs
	path := client.Path(api.Namespaces.Info(), "", l.namespace) + "/logs"
	if err := l.client.Call(ctx, http.MethodGet, path, url.Values{field: {owner}}, nil, &logs); err != nil {
		return err
	}

	if len(logs.Unreachable) > 0 {
		l.printNote(
			"Logs on these nodes are missing, because they are not reachable: " + strings.Join(logs.Unreachable, ", "),
		)
	}

	found := findPreviousLogs(pods, logs.Items, l.hasRestarted)
	if pod != nil {
		source, ok := found[pod.Meta.UID]
		if !ok {
			return fmt.Errorf("%s has not restarted, and no log of a pod that it replaced is left", pod.Ref())
		}

		l.printNote(
			fmt.Sprintf("%s has not restarted. This is the log of pod/%s, which it replaced:", pod.Ref(), source.pod),
		)

		return l.printLog(ctx, source, "")
	}

	if len(found) == 0 {
		// The object may not exist at all.
		if err := l.client.Call(ctx, http.MethodGet, client.Path(kind, l.namespace, name), nil, nil, nil); err != nil {
			return err
		}

		return fmt.Errorf("no log of an earlier run of %s/%s is left: nodes keep the logs of replaced pods for %dh",
			field, name, int(api.LogRetention.Hours()))
	}

	return l.printSources(ctx, found)
}

// printSources prints several logs at the same time, each line after the name of its pod.
func (l *logPrinter) printSources(ctx context.Context, sources map[string]logSource) error {
	var wg sync.WaitGroup
	failed := 0 // guarded by l.mu
	for _, source := range sources {
		wg.Go(func() {
			if err := l.printLog(ctx, source, "["+source.pod+"] "); err != nil {
				l.mu.Lock()
				defer l.mu.Unlock()
				failed++
				l.printErrorLocked(err)
			}
		})
	}

	wg.Wait()

	if failed == len(sources) {
		return errors.New("could not read the log of any pod")
	}

	return ctx.Err()
}

// hasRestarted reports whether the container whose log is printed was restarted in the pod.
func (l *logPrinter) hasRestarted(p *api.Pod) bool {
	return p.Status.Containers[cmp.Or(l.opts.container, api.MainContainer)].Restarts > 0
}

// findPreviousLogs returns the log of what ran before, by UID of the current pod. For a pod that has not restarted, it is
// that of the newest pod that had ended before, with the same ordinal if there is one. Each log belongs to one pod only. Pods
// of an app that are newer than the current ones are included: they have failed, and the app was rolled back. If there is
// no current pod, it returns the logs of the last revision or run.
func findPreviousLogs(pods []*api.Pod, logs []api.PodLog, hasRestarted func(*api.Pod) bool) map[string]logSource {
	current := selectCurrentPods(pods)
	out := map[string]logSource{}

	used := map[string]bool{} // UIDs of pods
	for _, p := range current {
		used[p.Meta.UID] = true
	}

	newSource := func(l api.PodLog) logSource { return logSource{pod: l.Pod, uid: l.UID, node: l.Node} }
	logs = slices.Clone(logs)
	slices.SortStableFunc(logs, func(a, b api.PodLog) int { return b.CreatedAt.Compare(a.CreatedAt) })

	for _, p := range current {
		if hasRestarted(p) {
			out[p.Meta.UID] = logSource{pod: p.Meta.Name, previous: true}
			continue
		}

		i := slices.IndexFunc(logs, func(l api.PodLog) bool {
			return !used[l.UID] && !l.CreatedAt.After(p.Meta.CreatedAt) && isSameOrdinal(l.Ordinal, p.Spec.Ordinal)
		})
		if i >= 0 {
			used[logs[i].UID] = true
			out[p.Meta.UID] = newSource(logs[i])
		}
	}

	for _, l := range logs {
		if len(current) > 0 && l.App != "" && !used[l.UID] && l.CreatedAt.After(current[0].Meta.CreatedAt) {
			out[l.UID] = newSource(l)
		}
	}

	if len(current) == 0 {
		for _, l := range logs {
			if l.Revision == logs[0].Revision && l.Run == logs[0].Run {
				out[l.UID] = newSource(l)
			}
		}
	}

	return out
}

// selectCurrentPods returns the pods of an app that do not stop, or those of the newest run of a job. The newest pods are
// first.
func selectCurrentPods(pods []*api.Pod) []*api.Pod {
	pods = slices.Clone(pods)
	slices.SortStableFunc(pods, func(a, b *api.Pod) int { return b.Meta.CreatedAt.Compare(a.Meta.CreatedAt) })

	newestRun := ""
	if len(pods) > 0 {
		newestRun = pods[0].Spec.Run
	}

	return slices.DeleteFunc(pods, func(p *api.Pod) bool {
		if p.Spec.Job != "" {
			return p.Spec.Run != newestRun
		}

		return p.Status.Phase == api.PhaseStopping || p.Status.Phase.HasEnded()
	})
}

func isSameOrdinal(a, b *int) bool { return a == nil && b == nil || a != nil && b != nil && *a == *b }
