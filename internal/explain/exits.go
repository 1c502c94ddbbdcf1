package explain

import (
	"cmp"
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
// names the latest. None is milder than minSeverity.
func (d *diagnosis) addLastExits(pods []*api.Pod, minSeverity string) {
	type exit struct {
		pod       *api.Pod
		container string
		api.Exit
	}

	var exits []exit

	for _, p := range pods {
		for name, c := range p.Status.Containers {
			if hasRestarted(p, name) && clock.Since(c.Last.At, d.cluster.Now) < exitMemory {
				exits = append(exits, exit{p, name, *c.Last})
			}
		}
	}

	slices.SortStableFunc(exits, func(a, b exit) int {
		return cmp.Or(b.At.Compare(a.At), cmp.Compare(a.container, b.container))
	})

	for _, e := range exits {
		how := describeExit(e.pod, e.container, e.Exit)
		hasExit := func(c api.Finding) bool {
			return c.Pod == e.pod.Meta.Name && c.Container == e.container && (c.ExitCode != nil || c.OOM && e.OOM)
		}

		if slices.Contains(d.exits, how) || slices.ContainsFunc(d.causes, hasExit) {
			continue
		}

		d.exits = append(d.exits, how)

		message := how + ". That was at " + e.At.UTC().Format(time.RFC3339) + ", and the container has restarted"
		c := newObservation(e.pod, api.ReasonRestarted, e.container, message, e.At)
		c.OOM = e.OOM
		c.NodeOOM = e.OOM && hasNoMemoryLimit(e.pod, e.container)

		d.add(severities[max(rank(d.rateExit(e.At)), rank(minSeverity))], c)
	}
}

// rateExit returns the severity of an exit of a container that runs again.
func (d *diagnosis) rateExit(at time.Time) string {
	if clock.Since(at, d.cluster.Now) < recentExit {
		return api.StateDegraded
	}

	return api.SeverityNotice
}

func hasRestarted(p *api.Pod, container string) bool {
	c := p.Status.Containers[container]
	return c.Last != nil && isLive(p) && c.State == api.ContainerRunning && !p.Spec.IsInit(container)
}
