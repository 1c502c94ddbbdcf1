package explain

import (
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	exitMemory = 24 * time.Hour  // how long an explanation mentions the last exit of a container that runs again
	recentExit = 5 * time.Minute // how long an object is degraded after an exit
)

// addLastExits adds how containers that run again have ended in the past day. Of those that ended in the same way, it
// names the latest.
func (x *explanation) addLastExits(pods []*api.Pod) {
	type exit struct {
		pod       *api.Pod
		container string
		api.Exit
	}

	var exits []exit

	for _, p := range pods {
		for _, name := range slices.Sorted(maps.Keys(p.Status.Containers)) {
			if c := p.Status.Containers[name]; hasRestarted(p, name) && clock.Since(c.Last.At, api.Now()) < exitMemory {
				exits = append(exits, exit{p, name, *c.Last})
			}
		}
	}

	slices.SortStableFunc(exits, func(a, b exit) int { return b.At.Compare(a.At) })

	for _, e := range exits {
		how := describeExit(e.pod, e.container, e.Exit)
		hasExit := func(c api.ObjectCause) bool {
			return c.Pod == e.pod.Meta.Name && c.Container == e.container && (c.ExitCode != nil || c.OOM && e.OOM)
		}

		if slices.Contains(x.exits, how) || slices.ContainsFunc(x.Causes, hasExit) {
			continue
		}

		x.exits = append(x.exits, how)

		message := how + ". That was at " + e.At.UTC().Format(time.RFC3339) + ", and the container has restarted"
		c := newObservation(e.pod, api.ReasonRestarted, e.container, message, e.At)
		c.OOM = e.OOM
		c.NodeOOM = e.OOM && hasNoMemoryLimit(e.pod, e.container)
		c.Fix = fixOf(c.Cause, subject{owner: x.Object, pod: e.pod, deps: x.deps})
		x.addProblem(api.StateHealthy, c)
	}
}

// findRecentExit returns when a container of a live pod has last ended and restarted, if that is recent.
func findRecentExit(pods []*api.Pod, now time.Time) (last time.Time) {
	for _, p := range pods {
		for name, c := range p.Status.Containers {
			at := api.Deref(c.Last).At
			if hasRestarted(p, name) && clock.Since(at, now) < recentExit && at.After(last) {
				last = at
			}
		}
	}

	return last
}

func hasRestarted(p *api.Pod, container string) bool {
	c := p.Status.Containers[container]
	return c.Last != nil && isLive(p) && c.State == api.ContainerRunning && !p.Spec.IsInit(container)
}

// isRecentExit reports whether a cause is the recent exit of a container in a pod that still runs. The cause of a
// rollout that was rolled back is about the app instead.
func isRecentExit(c api.ObjectCause) bool {
	isExit := c.Reason == api.ReasonRestarted || c.Reason == api.ReasonOutOfMemory
	return isExit && c.Object.Kind == api.Pods.Name && clock.Since(c.Since, api.Now()) < recentExit
}
