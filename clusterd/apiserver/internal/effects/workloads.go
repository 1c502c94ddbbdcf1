package effects

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/whatif"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// This file finds the workloads that cannot heal, which means that they cannot replace their pods. Each workload has at
// least one slot: the place of a replica, with its current pod and the next one.
//
// A fault is something that is broken in one snapshot. The faults before and after a change are compared by their
// faultKey. Its detail tells faults with the same cause apart: a pod may fit no node "ever", or only lack room "now".

// readCluster returns all nodes, and the other objects of a namespace, or of all if it is "".
func (v view) readCluster(namespace string) whatif.Cluster {
	// One-off pods, such as that of an open console, must neither change a plan nor raise a problem.
	isDeclared := func(pod *state.Object) bool { return pod.Indexed(api.OneOffIndex) == "" }

	c := whatif.Cluster{
		Nodes:   v.listNodes(),
		Pools:   list(v, api.NodePools, ""),
		Images:  list(v, api.Images, namespace),
		Volumes: list(v, api.Volumes, namespace),
		Pods:    listFunc(v, api.Pods, namespace, isDeclared),
		Apps:    listFunc(v, api.Apps, namespace, isStaying),
		Jobs:    listFunc(v, api.Jobs, namespace, isStaying),
	}
	podsOf := groupByOwner(c.Pods)

	if namespace != "" && namespace != api.SharedImageNamespace {
		c.Images = append(c.Images, list(v, api.Images, api.SharedImageNamespace)...)
	}

	for _, app := range c.Apps {
		m := &app.Meta
		hasVolume := func(name string) bool { return get(v, api.Volumes, m.Namespace, name) != nil }

		w := whatif.OfApp(app, podsOf[api.Apps.Ref(m.Namespace, m.Name)], v.readPolicy(m.Namespace), hasVolume)
		if w != nil {
			c.Workloads = append(c.Workloads, w)
		}
	}

	for _, job := range c.Jobs {
		m := &job.Meta
		if w := whatif.OfJob(job, podsOf[api.Jobs.Ref(m.Namespace, m.Name)], v.readPolicy(m.Namespace)); w != nil {
			c.Workloads = append(c.Workloads, w)
		}
	}

	return c
}

// listNodes returns all nodes as they are once they have followed their pools. A pool stands for a group of the cloud,
// which the same apply changes, too. So one that is deleted loses its nodes, and one that shrinks the emptiest.
func (v view) listNodes() []*api.Node {
	nodes := list(v, api.Nodes, "")

	ofChanged := map[string][]*api.Node{} // by pool

	for i, n := range nodes {
		name := api.PoolOf(n)
		if name == "" {
			continue
		}

		if pool := get(v, api.NodePools, "", name); pool != nil {
			nodes[i] = api.WithoutSurplusDrain(api.AsNodeOf(pool, *n))
		}

		if slices.Contains(v.changedPools, name) && n.Status.Health.Schedulable() {
			ofChanged[name] = append(ofChanged[name], nodes[i])
		}
	}

	for name, own := range ofChanged {
		slices.SortStableFunc(own, func(a, b *api.Node) int {
			return cmp.Compare(v.snap.LoadOf(a.Meta.Name).CPU, v.snap.LoadOf(b.Meta.Name).CPU)
		})

		room := api.Deref(get(v, api.NodePools, "", name)).Spec.MaxNodes
		ended := own[:max(len(own)-room, 0)]
		nodes = slices.DeleteFunc(nodes, func(n *api.Node) bool { return slices.Contains(ended, n) })
	}

	return nodes
}

func groupByOwner(pods []*api.Pod) map[api.Ref][]*api.Pod {
	podsOf := map[api.Ref][]*api.Pod{}

	for _, pod := range pods {
		owner := api.Apps.Ref(pod.Meta.Namespace, pod.Spec.App)
		if pod.Spec.Job != "" {
			owner = api.Jobs.Ref(pod.Meta.Namespace, pod.Spec.Job)
		}

		podsOf[owner] = append(podsOf[owner], pod)
	}

	return podsOf
}

// newHealingFault returns that the next pod of a workload would not start.
func newHealingFault(w *whatif.Workload, cause api.Reason, detail, message string) fault {
	summary := "could no longer replace its pods"
	if w.Wanted == 0 {
		summary = "could no longer start a pod"
	}

	return fault{
		faultKey: faultKey{object: w.Ref, effect: api.EffectCannotHeal, cause: cause, detail: detail},
		summary:  summary,
		message:  message,
	}
}

// asPossible returns a result of newHealingFault as one that need not happen.
func (x fault) asPossible() fault {
	x.effect = api.EffectMayNotHeal
	x.summary = "might no longer start a pod"

	return x
}

// findLastingFaults returns why the next pods of workloads would not start, whatever the load and health of the nodes.
func (v view) findLastingFaults(c whatif.Cluster, s scope) (faults []fault) {
	// After an error all results are void, so the checks of getError in this file only save work.
	if v.getError() != nil {
		return nil
	}

	// The state after a change is checked first, with nil suspects. The workloads that are broken there become the
	// suspects, and only they need a check of the state before.
	if s.suspects != nil {
		isHealthy := func(w *whatif.Workload) bool { return !s.suspects[w.Ref] }
		c.Workloads = slices.DeleteFunc(slices.Clone(c.Workloads), isHealthy)
	}

	// Only a change of placement or volumes alters where pods can run. After others, both states have the same faults.
	var unplaceable map[api.Ref]string
	if mayDiffer := s.hasPlacement || s.hasVolumes; mayDiffer && v.Simulator != nil && len(c.Workloads) > 0 {
		unplaceable = v.Simulator.FindUnplaceable(c)
	}

	checker := v.Admission.NewPodChecker(v.snap)
	readUsers := sync.OnceValue(func() admission.ImageUsers { return admission.ReadImageUsers(c.Pods) })

	for _, w := range c.Workloads {
		if v.getError() != nil {
			return nil
		}

		faults = append(faults, v.findRefusals(checker, w)...)
		faults = append(faults, findRootImages(w, readUsers)...)

		if missing := v.findMissingContent(w); missing != nil {
			faults = append(faults, newHealingFault(w, missing.Reason, "", missing.Message))
		}

		if message := unplaceable[w.Ref]; message != "" {
			faults = append(faults, newHealingFault(w, api.ReasonUnschedulable, "ever", message))
		}
	}

	return faults
}

// simulate returns the workloads that lack pods, or room for a replacement, once all drains have ended. lasting is
// the result of findLastingFaults.
func (v view) simulate(c whatif.Cluster, lasting []fault) (faults []fault) {
	if v.Simulator == nil || v.getError() != nil {
		return nil
	}

	// An app that already cannot heal loses each evicted pod, however much room there is.
	refusals := map[api.Ref]string{}

	// The loop runs backwards, so that the first fault of a workload wins. Placement is left to the simulation.
	for _, x := range slices.Backward(lasting) {
		if x.effect == api.EffectCannotHeal && x.cause != api.ReasonUnschedulable {
			refusals[x.object] = x.message
		}
	}

	// A pool that has never had a machine, or gets none now, would otherwise seem to replace any node.
	c.Pools = slices.DeleteFunc(slices.Clone(c.Pools), func(p *api.NodePool) bool {
		return p.Status.Template == nil || p.Status.IsPassedOver()
	})

	c.Refusals = refusals
	outcomes := v.dryRun(c)

	for _, w := range c.Workloads {
		outcome := outcomes[w.Ref]
		if !outcome.IsBroken {
			continue
		}

		// An app that lacks pods gets this fault, too. Otherwise a change that makes room for its missing pods, but not
		// for a replacement, would seem to cause a new fault.
		faults = append(faults, newHealingFault(w, api.ReasonUnschedulable, "now", outcome.Message))

		if outcome.Missing > 0 {
			faults = append(faults, fault{
				faultKey: faultKey{object: w.Ref, effect: api.EffectPodsLost},
				missing:  outcome.Missing,
				summary:  fmt.Sprintf("would be left with %d of %d pods", w.Wanted-outcome.Missing, w.Wanted),
				message:  outcome.Message,
			})
		}
	}

	return faults
}

// dryRun returns what becomes of the workloads of a cluster with all namespaces.
func (v view) dryRun(c whatif.Cluster) map[api.Ref]whatif.Outcome {
	c.Namespaces = list(v, api.Namespaces, "")

	outcomes, isComplete := v.runDry(c)
	v.isIncomplete = v.isIncomplete || !isComplete

	return outcomes
}

// findRefusals returns a fault for each field for which admission would refuse the next pod of a workload.
func (v view) findRefusals(checker admission.PodChecker, w *whatif.Workload) (faults []fault) {
	rejections, err := checker.Check(v.getStored(w.Ref), *w.Slots[0].Next)
	v.fail(err)

	for _, rejection := range rejections {
		cause := api.ReasonRefused

		switch rejection.Blocker.Reason {
		case api.BlockedQuota:
			cause = api.ReasonQuota
		case api.BlockedMissing:
			cause = api.ReasonMissingSecret
		}

		for _, field := range rejection.Fields {
			message := field.Message
			if cause == api.ReasonRefused {
				message = "its " + strings.TrimPrefix(field.Path, "spec.") + " is refused, because " + message
			}

			x := newHealingFault(w, cause, field.Path, message)
			x.isPending = v.getStored(rejection.Blocker.Object) == nil // the same apply may still create it
			faults = append(faults, x)
		}
	}

	return faults
}

// findRootImages returns the containers that a node would refuse to start as root.
func findRootImages(w *whatif.Workload, readUsers func() admission.ImageUsers) (faults []fault) {
	next := &w.Slots[0].Next.Spec
	if !next.Policy.ForbidsRoot {
		return nil
	}

	for _, c := range readUsers().FindRootContainers(w.Ref.Namespace, next.PodTemplate) {
		x := newHealingFault(w, api.ReasonRefused, c.Name, c.String())
		if !c.IsKnown { // the user of the image is unknown, and may not be root
			x = x.asPossible()
		}

		faults = append(faults, x)
	}

	return faults
}

// findMissingContent returns the config, secret or key of which the next pod of a workload has no version, or nil.
func (v view) findMissingContent(w *whatif.Workload) *api.Cause {
	source := v.snap.NewContentSource(w.Ref.Namespace)
	source.App = w.App

	return source.Resolve(w.Slots[0].Next.Spec.PodTemplate).Missing
}
