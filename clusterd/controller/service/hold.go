package service

import (
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// Edges hold the requests for a service without a ready pod while a pod is on its way (decision 39). The rule does not
// ask why the last pod has stopped, so it is the same for a drain, a move, a preemption and a deleted pod. Its result
// is HoldPorts, in the same write that marks that pod as draining.

// holdGrace is how long a hold lasts after the last sign of a pod on its way. A pod still reads as unschedulable for a
// moment after its predecessor has freed the room, or its node is undrained. All held requests would fail then.
const holdGrace = 3 * time.Second

var (
	rebootingNodes    = reconcile.NewSubset(api.Nodes, isRebooting)
	unschedulablePods = reconcile.NewSubset(api.Pods, workload.IsUnschedulable)
)

// isRebooting reports whether clusterd node reboot works on a node. Of any other node that is off, nobody knows
// whether it returns.
func isRebooting(n *api.Node) bool { return api.Deref(n.Effective.Drain).Reboot != "" }

// canAwaitPods reports whether an app has worked before, and should have a pod. The app may be nil.
func canAwaitPods(app *api.App) bool {
	isWanted := app != nil && !app.Meta.IsDeleting() && !app.Status.IsPaused() && api.DesiredAwake(app) > 0
	return isWanted && app.Status.LastHealthy() != nil
}

// isReleasing reports whether a rollout replaces the revision of an app now. A pod is on its way for all that time,
// because a rollout ends with a ready pod, a rollback or its deadline. A canary that waits has no such end.
func isReleasing(app *api.App, described api.EndpointsRollout) bool {
	ro := &app.Status.Rollout
	return described.Revision != "" && ro.Phase == api.RolloutInProgress && ro.HeldSince.IsZero()
}

// findPodOnItsWay returns for how much longer a pod of an app counts as on its way, or 0 if none does. A new pod counts
// until update.deadline, as in a release.
func findPodOnItsWay(app *api.App, pods []*api.Pod, rebooting []*api.Node, now time.Time) (left time.Duration) {
	deadline := api.Deref(app.Effective.Update).Deadline.D()
	pods = slices.DeleteFunc(slices.Clone(pods), workload.HasEnded)

	// The app's status still counts a pod that has ended. So the app controller has yet to replace it, or to find that
	// it cannot: it writes the status together with the new pod.
	if app.Status.Replicas > len(pods) {
		return deadline
	}

	for _, pod := range pods {
		switch {
		case isStuck(pod):
		case isStopping(pod):
			return deadline // its replacement follows
		case isStarting(pod, rebooting):
			left = max(left, deadline-clock.Since(pod.Meta.CreatedAt, now))
		}
	}

	return left
}

// isStuck reports whether a pod can neither start nor end for now.
func isStuck(pod *api.Pod) bool {
	switch pod.Status.Reason {
	case api.ReasonUnreachable, api.ReasonUnkillable, api.ReasonImageUnavailable, api.ReasonPullRefused:
		return true
	}

	return pod.Status.Fatal != nil && !pod.Meta.IsDeleting()
}

// isStarting reports whether a pod has not been ready yet, and has a node or is about to get one.
func isStarting(pod *api.Pod, rebooting []*api.Node) bool {
	st := &pod.Status
	if !workload.IsUnschedulable(pod) {
		return st.ReadyAt.IsZero()
	}

	if st.VolumeProblem != "" {
		return st.VolumeProblem == api.ReasonVolumeMoving
	}

	return st.AwaitsPool || slices.ContainsFunc(rebooting, func(n *api.Node) bool {
		return st.DataNode == "" || st.DataNode == n.Meta.Name
	})
}

// holds remembers the services for which a pod was just on its way. A new leader starts without them, which only ends
// their holdGrace early.
type holds struct {
	lastSeen sync.Map // api.Ref -> time.Time, which is zero while the pod is on its way
}

// update returns for how much longer a service awaits a pod of its app, or 0. The app may be nil.
func (h *holds) update(snap *reconcile.Snapshot, service api.Ref, app *api.App, now time.Time) time.Duration {
	if !canAwaitPods(app) {
		h.lastSeen.Delete(service)
		return 0
	}

	pods := reconcile.By(snap, api.Pods, "app", app.Meta.Namespace, app.Meta.Name)
	if left := findPodOnItsWay(app, pods, rebootingNodes.List(snap, ""), now); left > 0 {
		h.lastSeen.Store(service, time.Time{})
		return left
	}

	h.lastSeen.CompareAndSwap(service, time.Time{}, now)

	stored, _ := h.lastSeen.Load(service)
	lastSeen, _ := stored.(time.Time)

	if end := clock.Believe(lastSeen, now).Add(holdGrace); now.Before(end) {
		return end.Sub(now)
	}

	h.lastSeen.Delete(service)

	return 0
}

// listWaitingServices returns the services of the pods without a node, which may wait for one that reboots.
func listWaitingServices(snap *reconcile.Snapshot, _ *api.Node) (refs []api.Ref) {
	for _, pod := range unschedulablePods.List(snap, "") {
		refs = append(refs, listServices(snap, pod.Meta.Namespace, pod.Spec.App)...)
	}

	return refs
}

// withHold returns the spec of a service's slices with the ports for which edges hold requests, if they should.
// isServed means that the service has a ready pod, and awaitsPod that one is on its way. The app may be nil.
func withHold(spec api.EndpointsSpec, svc *api.Service, app *api.App, isServed, awaitsPod bool) api.EndpointsSpec {
	if app == nil || app.Meta.IsDeleting() || app.Status.IsPaused() {
		return spec
	}

	isOnItsWay := (awaitsPod && !isServed) || (canAwaitPods(app) && isReleasing(app, spec.Rollout))
	if !isOnItsWay && !app.Effective.CanSleep() {
		// Without a pod, edges take a revision for the hold of an earlier server. It has no other use then.
		if !isServed {
			spec.Rollout.Revision = ""
		}

		return spec
	}

	// Edges check access rules before they hold a request, and have no endpoint from which to learn the ports.
	ports := map[string]int{}
	for name := range svc.Effective.Ports {
		if port, err := svc.Effective.TargetPort(name, app.Effective.AllPorts()); err == nil {
			ports[name] = port
		}
	}

	if len(ports) > 0 { // the store returns an empty map as nil
		spec.HoldPorts = ports
	}

	return spec
}
