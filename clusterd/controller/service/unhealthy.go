package service

import (
	"cmp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// If all pods of an app fail their single health check, the fault is probably in something that they share
// (decision 61). They then keep their connections, and their nodes restart only as many as a restart has helped, or
// one. Both decisions reach the nodes in the endpoint slices, which each app has, with or without a service.

// unhealthyPods has the pods that are endpoints although they fail their check, by UID.
type unhealthyPods struct {
	serving map[string]bool // they get connections
	spared  map[string]bool // their nodes do not restart them yet
}

// findUnhealthyPods returns what happens to the pods of an app that fail their check. The app may be nil. existing are
// the slices with the previous decision.
func findUnhealthyPods(app *api.App, pods []*api.Pod, existing []*api.Endpoints) unhealthyPods {
	failing := api.ListFailingPods(app, pods)
	if len(failing) == 0 {
		return unhealthyPods{}
	}

	spared := collectUIDs(listSparedPods(app, failing, pods))

	// Only a ready pod passes the turn on. The restarted pod may be gone because of a rollout, a drain or fewer
	// replicas, which does not show that its restart has helped.
	if !slices.ContainsFunc(pods, api.AcceptsConnections) {
		mayServe := collectUIDs(workload.Filter(failing, api.MayServeWhileFailing))

		for _, slice := range existing {
			for _, e := range slice.Spec.Addresses {
				if e.Spared && mayServe[e.UID] {
					spared[e.UID] = true
				}
			}
		}
	}

	return unhealthyPods{serving: collectUIDs(api.ListFailOpenPods(app, pods)), spared: spared}
}

func (u unhealthyPods) has(pod *api.Pod) bool {
	return u.serving[pod.Meta.UID] || u.spared[pod.Meta.UID]
}

// mark sets the state of an endpoint if its pod is one of the unhealthy ones.
func (u unhealthyPods) mark(e *api.Endpoint) {
	if u.serving[e.UID] || u.spared[e.UID] {
		e.Unhealthy = true
		e.Spared = u.spared[e.UID]
		e.Draining = !u.serving[e.UID]
	}
}

// listSparedPods returns those of the failing pods whose restart waits. pods are all pods of the app.
func listSparedPods(app *api.App, failing, pods []*api.Pod) []*api.Pod {
	// The order must stay the same from plan to plan, or the turn would move on before its pod is restarted.
	failing = slices.SortedFunc(slices.Values(failing), func(a, b *api.Pod) int {
		return cmp.Or(a.Status.Failing.Since.Compare(b.Status.Failing.Since), cmp.Compare(a.Meta.Name, b.Meta.Name))
	})

	// A pod that has stayed ready shows that the fault is in the others.
	ready := workload.Filter(pods, api.AcceptsConnections)
	hasStayedReady := func(pod *api.Pod) bool { return pod.Status.ReadyAt.Before(failing[0].Status.Failing.Since) }

	if slices.ContainsFunc(ready, hasStayedReady) {
		return nil
	}

	// A pod without an open port has nothing to lose by a restart.
	waiting := workload.Filter(failing, api.MayServeWhileFailing)

	// Each other pod that is not ready tries a new start, or is about to, and so takes one of the turns.
	turns := max(1, len(ready)) - (countUnready(app, pods) - len(waiting))

	return waiting[min(max(0, turns), len(waiting)):]
}

// countUnready returns how many pods could become ready by themselves.
//
// That includes the replacement of a pod that was restarted too often, also during its backoff. Otherwise a long outage
// of a database would use up one serving pod after the other. A pod that cannot start must not hold up the others.
func countUnready(app *api.App, pods []*api.Pod) (n int) {
	live := slices.DeleteFunc(slices.Clone(pods), workload.HasEnded)
	if app.Status.Failures > 0 && len(live) < api.Desired(app) {
		n++
	}

	revision := app.Status.LastHealthy().Revision
	tried := workload.Filter(live, func(pod *api.Pod) bool { return pod.Spec.Revision == revision && !isStopping(pod) })

	// A new revision may be broken itself, so its pods count only if they have taken the place of previous ones.
	if ro := &app.Status.Rollout; !ro.Phase.Terminal() && ro.Revision != revision && len(tried) < api.Desired(app) {
		tried = live
	}

	for _, pod := range tried {
		isOnItsWay := pod.Spec.Node != "" && pod.Status.ReadyAt.IsZero() && !isStopping(pod) && !isStuck(pod)
		if !pod.Status.Ready && (isOnItsWay || api.IsRunningUnready(pod)) {
			n++
		}
	}

	return n
}

func collectUIDs(pods []*api.Pod) map[string]bool {
	uids := make(map[string]bool, len(pods))
	for _, pod := range pods {
		uids[pod.Meta.UID] = true
	}

	return uids
}
