package app

import (
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ordinals plans the pods of a stateful app. Each ordinal below replicas has at most one running pod.
// The next pod of an ordinal is created only when the previous one has certainly ended, and has a
// larger epoch.
//
// Epochs only increase, for these reasons: The status of the app stores the largest epoch. The first
// one is a revision of the store, so a new app with the name of a deleted one continues above its
// epochs. All pods of a transaction share an epoch. The transaction requires the revision of the app
// that the plan was computed from. An ended pod is removed only when the status has stored its epoch.
type ordinals struct {
	*planner
	podOf map[int]*api.Pod // the newest pod of each ordinal, which may have ended
}

// newOrdinals finds the pod of each ordinal. Pods of ordinals that are not needed any more count as
// outdated, and so do pods that would react differently to an isolated node.
func newOrdinals(p *planner) *ordinals {
	o := &ordinals{planner: p, podOf: map[int]*api.Pod{}}

	p.surge = 0
	if o.isOrdered() {
		p.maxParallel = 1
	}

	for _, pods := range [][]*api.Pod{p.pods.ended, p.pods.stopping, p.pods.outdated, p.pods.current} {
		for _, pod := range pods {
			o.podOf[ordinalOf(pod)] = pod
			p.Status.Epoch = max(p.Status.Epoch, pod.Spec.Epoch)
		}
	}

	isCurrent := func(pod *api.Pod) bool {
		return ordinalOf(pod) < p.desired && o.hasDeclaredIsolation(pod)
	}
	isOutdated := func(pod *api.Pod) bool { return !isCurrent(pod) }

	p.pods.outdated = slices.Concat(p.pods.outdated, workload.Filter(p.pods.current, isOutdated))
	p.pods.current = workload.Filter(p.pods.current, isCurrent)

	return o
}

// ordinalOf returns the ordinal of a pod. Pods that were created before the app became stateful have
// none, and get one that is too large to stay.
func ordinalOf(pod *api.Pod) int {
	if pod.Spec.Ordinal == nil {
		return api.MaxReplicas
	}

	return *pod.Spec.Ordinal
}

func (o *ordinals) isOrdered() bool {
	return api.Deref(o.app.Effective.Stateful).Order == api.OrderOrdered
}

// updatePods plans the next step towards one healthy pod of the target revision per ordinal. Canary pods
// have the last ordinals.
func (o *ordinals) updatePods() {
	first := 0
	canary := o.countCanary()
	if canary > 0 {
		first = o.desired - canary
	}

	o.stopSurplus(o.minAvailable)
	o.growVolumes()
	o.fill(o.listDue(), func(ordinal int) revision {
		if ordinal < first {
			return o.healthy
		}

		return o.target
	})
	o.stopOutdated(first)

	if canary > 0 {
		o.holdCanary()
	}
}

// stopSurplus stops pods of ordinals that are not needed any more, the last ordinal first. Ready pods
// keep running while fewer than minReady others are ready.
func (o *ordinals) stopSurplus(minReady int) {
	isSurplus := func(pod *api.Pod) bool { return ordinalOf(pod) >= o.desired }
	pods := workload.Filter(o.pods.outdated, isSurplus)
	slices.SortFunc(pods, compareLastFirst)

	if o.isOrdered() && slices.ContainsFunc(o.pods.stopping, isSurplus) {
		return
	}

	ready := len(workload.Ready(o.pods.running()))
	for _, pod := range pods {
		if pod.Status.Ready {
			if ready <= minReady {
				return
			}

			ready--
		}

		o.stopPod(pod, surplus, "more pods than replicas")

		if o.isOrdered() {
			return
		}
	}
}

// isVacant reports whether an ordinal has no pod after this plan.
func (o *ordinals) isVacant(ordinal int) bool {
	pod := o.podOf[ordinal]
	return pod == nil || slices.Contains(o.Finalize, pod)
}

// listVacant returns the ordinals that have no pod.
func (o *ordinals) listVacant() (vacant []int) {
	for n := range o.desired {
		if o.isVacant(n) {
			vacant = append(vacant, n)
		}
	}

	return vacant
}

// listDue returns the vacant ordinals that may get a pod now. In a rollout of an ordered app, an ordinal waits
// until the new pods of smaller ones are ready. It does not wait for older pods, because one that is stuck must
// not block the others.
func (o *ordinals) listDue() []int {
	if o.Status.Rollout.Phase != api.RolloutInProgress || !o.isOrdered() {
		return o.listVacant()
	}

	for n := range o.desired {
		if o.isVacant(n) {
			return []int{n}
		}

		if pod := o.podOf[n]; o.isNew(pod) && !pod.Status.Ready && !pod.Meta.IsDeleting() {
			break
		}
	}

	return nil
}

// fill creates pods for vacant ordinals, of the revision that revisionOf returns, as far as there are slots.
func (o *ordinals) fill(vacant []int, revisionOf func(ordinal int) revision) {
	existing := slices.Concat(o.pods.current, o.pods.outdated, o.pods.stopping)
	alive := workload.Filter(existing, func(pod *api.Pod) bool { return !isOnDeadNode(pod, o.state.Nodes) })
	slots := max(0, o.desired-len(alive))

	vacant = vacant[:min(len(vacant), slots)]
	if len(vacant) == 0 {
		return
	}

	if backoff := o.backoff(); backoff > 0 {
		o.requeue(backoff)
		return
	}

	o.createPods(vacant, revisionOf)
}

// isOnDeadNode reports whether a pod may still run on a dead node, where nothing can stop it. When the
// node is back, the pod counts again, even if its status is still the old one.
func isOnDeadNode(pod *api.Pod, nodes map[string]*api.Node) bool {
	n := nodes[pod.Spec.Node]
	isBack := n != nil && n.Status.Health.Verdict != api.VerdictDead && n.Status.Health.Verdict != api.VerdictLeft

	return pod.Status.Reason == api.Unreachable && !isBack
}

// createPods plans pods for ordinals, all with the next epoch, and the volumes that they need.
func (o *ordinals) createPods(vacant []int, revisionOf func(ordinal int) revision) {
	ref := batch.RefOf(api.Apps, o.app)

	// The revision of the app is larger than all epochs of an earlier app with the same name, which
	// used at most one per revision.
	epoch := max(o.Status.Epoch+1, o.app.Meta.Revision)
	for _, n := range vacant {
		rev := revisionOf(n)
		name := formatEpochName(ref.Name, n, epoch)
		if c := o.findRefusal(rev.template, n, name); c != nil {
			o.waitForRefused(c)
			continue
		}

		o.Status.Epoch = epoch

		template, sizes := withOrdinalVolumes(rev.template, n)
		o.planVolumes(sizes)

		o.Create = append(o.Create, &api.Pod{
			Meta: api.Meta{Name: name, Namespace: ref.Namespace, Labels: o.app.Meta.Labels, Owner: &ref},
			Spec: api.PodSpec{
				PodTemplate: template,
				App:         ref.Name,
				Revision:    rev.name,
				Contents:    rev.contents,
				Ordinal:     &n,
				Epoch:       epoch,
				OnIsolation: o.chooseIsolation(template),
			},
		})
	}
}

// stopOutdated stops outdated and evicted pods, so that new ones can take their ordinals. It starts
// with pods that are not ready, and then takes the last ordinal first. At most max_parallel pods are
// not healthy at a time, and ready pods keep running while only minAvailable are ready. Outdated pods
// of ordinals below first are not replaced.
func (o *ordinals) stopOutdated(first int) {
	outdated := workload.Filter(o.pods.outdated, func(pod *api.Pod) bool { return ordinalOf(pod) < o.desired })
	stay, evicted := o.evictions.split(o.pods.current)

	healthy := o.countHealthy(stay)
	parallel := o.maxParallel - (o.desired - healthy - len(outdated) - len(evicted)) // replacements that may start
	available := healthy + len(workload.Ready(outdated)) + len(workload.Ready(evicted))

	replaced := workload.Filter(append(outdated, evicted...), func(pod *api.Pod) bool {
		_, isEvicted := o.evictions[pod]
		return isEvicted || ordinalOf(pod) >= first
	})
	slices.SortFunc(replaced, compareLastFirst)

	for _, pod := range slices.Concat(workload.Filter(replaced, isUnready), workload.Ready(replaced)) {
		if parallel <= 0 {
			return
		}

		if pod.Status.Ready && available <= o.minAvailable {
			return
		}

		reason, message := o.evictions.whyReplaced(pod)
		if pod.Status.Ready {
			available--
		} else {
			message += ", not ready"
		}

		parallel--
		o.stopPod(pod, reason, message)
	}
}

func compareLastFirst(a, b *api.Pod) int { return ordinalOf(b) - ordinalOf(a) }

// formatEpochName returns the name of one pod of an ordinal, such as db-0-17. The name is
// deterministic, so that a repeated creation does not result in a second pod.
func formatEpochName(app string, ordinal int, epoch int64) string {
	return api.Label(app, fmt.Sprintf("-%d-%d", ordinal, epoch))
}
