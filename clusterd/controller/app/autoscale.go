package app

import (
	"math"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	// scaleInterval is how often the usage of an app is measured.
	scaleInterval = 15 * time.Second
	// firstReadingInterval replaces it while a rollout, and so an apply, waits for the first value of a gauge.
	firstReadingInterval = 2 * time.Second
	// scaleTolerance is the relative difference between usage and target that is ignored.
	scaleTolerance = 0.1
)

// podUsage is what one ready pod requests and uses.
type podUsage struct {
	cpu, memory int64         // requests, in thousandths of a core and bytes
	used        *api.PodUsage // nil if it is unknown
	isCanary    bool          // it runs beside the last healthy revision, and was not promoted
}

// load is what the pods of an app use at one moment.
type load struct {
	ready []podUsage
	// hasStarting is true if more pods are about to become ready. Pods that cannot run are not, nor those
	// that fit no node and await no pool.
	hasStarting bool
	demand      *workload.Demand // the requests that edges (ingress proxies) have reported; nil if unknown
	metric      *workload.Metric // nil if unknown
}

// computeLoad returns the load of an app. used has the usage of pods by UID.
func computeLoad(app *api.App, pods []*api.Pod, used map[string]*api.PodUsage, now time.Time) (l load) {
	update := api.Deref(app.Effective.Update)
	healthy := app.Status.LastHealthy()
	hasCanary := update.Canary != nil && healthy != nil && !app.Status.Rollout.Promoted

	sets := newPodSets(pods, "") // no target revision, because pods of all revisions count
	running := sets.running()
	l.hasStarting = len(sets.stopping) > 0 && len(running) < app.Status.Desired // successors start when these end

	for _, pod := range running {
		if !pod.Status.Ready {
			isOverdue := clock.Since(pod.Meta.CreatedAt, now) > update.Deadline.D()
			isStarting := (pod.Spec.Node != "" || pod.Status.AwaitsPool) && pod.Status.Fatal == nil && !isOverdue
			l.hasStarting = l.hasStarting || isStarting

			continue
		}

		cpu, memory := pod.Spec.RunningRequests()
		l.ready = append(l.ready, podUsage{
			cpu:      cpu,
			memory:   memory,
			used:     used[pod.Meta.UID],
			isCanary: hasCanary && pod.Spec.Revision != healthy.Revision,
		})
	}

	return l
}

// estimate is the number of replicas that the usage required at one moment.
type estimate struct {
	at       time.Time
	replicas int
}

// planScale returns the number of replicas for the current usage and the earlier estimates, with the
// estimates for the next call.
//
// An estimate is the smallest number of replicas that brings the average usage to its target. Replicas
// are added if all estimates of up_window require it, and removed if all estimates of down_window
// allow it.
func planScale(
	s api.Scale,
	desired int,
	l load,
	estimates []estimate,
	now time.Time,
) (replicas int, next []estimate) {
	replicas = min(max(desired, s.MinAwake()), s.Max)

	// One estimate from before the window stays, because it shows that the window is covered.
	longest := max(s.UpWindow.D(), s.DownWindow.D())
	next = slices.DeleteFunc(slices.Clone(estimates), func(e estimate) bool {
		return clock.Since(e.at, now) > longest+scaleInterval
	})
	next = append(next, estimate{at: now, replicas: estimateReplicas(s, replicas, l)})

	if up := selectWindow(next, s.UpWindow.D(), now); len(up) > 0 && slices.Min(up) > replicas {
		return min(slices.Min(up), s.Max), next
	}

	if down := selectWindow(next, s.DownWindow.D(), now); len(down) > 0 && slices.Max(down) < replicas {
		return max(slices.Max(down), s.MinAwake()), next
	}

	return replicas, next
}

// selectWindow returns the replicas of the estimates in a window that ends now. It returns none if the
// estimates do not cover the whole window.
func selectWindow(estimates []estimate, window time.Duration, now time.Time) (replicas []int) {
	isCovered := false
	for _, e := range estimates {
		isCovered = isCovered || clock.Since(e.at, now) >= window
		if clock.Since(e.at, now) <= window {
			replicas = append(replicas, e.replicas)
		}
	}

	if !isCovered {
		return nil
	}

	return replicas
}

// estimateReplicas returns how many replicas the load requires: the largest number of those for resources,
// requests and the metric.
func estimateReplicas(s api.Scale, current int, l load) int {
	required := s.MinAwake()
	if s.UsesResources() {
		required = max(required, estimateForResources(s, current, l))
	}

	if s.Requests != nil {
		required = max(required, estimateForRequests(*s.Requests, current, l))
	}

	if s.Metric != nil {
		required = max(required, estimateForMetric(s, current, l.metric))
	}

	return min(required, s.Max)
}

// estimateForRequests returns how many replicas have the target number of open requests each. While an edge does
// not answer, it never returns less than the current number. Requests that pile up because no pod is ready say
// nothing about the load.
func estimateForRequests(target, current int, l load) int {
	if l.demand == nil || len(l.ready) == 0 {
		return current
	}

	pods := l.demand.Average / float64(target)
	if math.Abs(pods/float64(current)-1) <= scaleTolerance {
		return current
	}

	required := int(math.Ceil(pods))
	if len(l.demand.Unreachable) > 0 {
		return max(required, current)
	}

	return required
}

// estimateForResources returns how many replicas the use of CPU and memory requires.
//
// A rollout or an eviction adds surge pods, so more than current pods may be ready. The first step that applies wins:
//  1. Increase: the average usage is multiplied by at most current pods. Memory per pod does not fall with more pods,
//     so if surge pods counted, each increase would cause the next.
//  2. Hold: the number stays while pods start, the usage of one is unknown, or none but canaries are ready.
//  3. Decrease: all ready pods count, because surge pods take a share of the load.
func estimateForResources(s api.Scale, current int, l load) int {
	// Canaries are left out of an increase, or one busy canary would make an idle app grow.
	stable := slices.DeleteFunc(slices.Clone(l.ready), func(pod podUsage) bool { return pod.isCanary })
	if required := countForUsage(s, stable, min(len(stable), current)); required > current {
		return required
	}

	hasUnknown := slices.ContainsFunc(l.ready, func(pod podUsage) bool { return pod.used == nil })
	if len(stable) == 0 || hasUnknown || l.hasStarting {
		return current
	}

	return min(countForUsage(s, l.ready, len(l.ready)), current)
}

// countForUsage returns how many replicas are required if n pods have the average usage of these: the larger number
// of those for cpu and memory. It is 0 if no usage is known.
func countForUsage(s api.Scale, pods []podUsage, n int) int {
	var usedCPU, usedMemory, requestedCPU, requestedMemory int64
	known := 0
	for _, pod := range pods {
		if pod.used == nil {
			continue
		}

		known++
		usedCPU += pod.used.CPU
		usedMemory += pod.used.Memory
		requestedCPU += pod.cpu
		requestedMemory += pod.memory
	}

	known = min(known, n) // surge pods contribute to the average, but not to the number of pods

	return max(
		countRequired(s.CPUPercent, usedCPU, requestedCPU, known, n),
		countRequired(s.MemoryPercent, usedMemory, requestedMemory, known, n),
	)
}

// countRequired returns how many pods bring the usage of one resource to its target in percent, or 0 if there
// is no target. total is the number of pods. known is how many of them were measured, and used/requested is their
// average utilization.
func countRequired(target *int, used, requested int64, known, total int) int {
	if target == nil || requested == 0 {
		return 0
	}

	ratio := float64(used) / float64(requested) * 100 / float64(*target)
	if math.Abs(ratio-1) <= scaleTolerance {
		return total
	}

	required := int(math.Ceil(float64(known)*ratio - 1e-9)) // a rounding error must not add a pod

	// Below the target no pods are added for unknown usage: estimateForResources never scales down while there is any.
	if ratio > 1 {
		required += total - known // assume that the other pods are at the target
	}

	return required
}

// limitToPlaced lowers the wanted number of pods to those that have had room, so that a rollout does not fail for pods
// that only the autoscaler wants. It never goes below scale.min, and never gives up a replica that has had a node: a
// revision that needs more room than the previous one must fail, not shrink the app.
//
// isNew is true if this plan starts the rollout. placed is the next value of ro.Placed: the most replicas that
// have had a node at the same time.
func limitToPlaced(app *api.App, ro api.Rollout, isNew bool, wanted int, s workload.State) (desired, placed int) {
	scale := app.Effective.Scale
	if scale == nil || ro.Phase != api.RolloutInProgress {
		return wanted, ro.Placed
	}

	running := newPodSets(s.Pods, "").running()
	placed = min(max(ro.Placed, countPlaced(running, isNew)), wanted)

	exceedsQuota := api.Deref(app.Status.Refused).Reason == api.ReasonQuota
	mayAwaitPool := untilPoolGivenUp(app, ro, s.Now) > 0

	lacksRoom := exceedsQuota || slices.ContainsFunc(running, func(pod *api.Pod) bool {
		isStarting := pod.Status.AwaitsPool && mayAwaitPool
		return workload.IsUnschedulable(pod) && !isStarting
	})

	// HeldSince is set while a healthy canary awaits promotion. The rollout then waits for no pod, so needs no limit.
	if lacksRoom && ro.HeldSince.IsZero() {
		return max(placed, scale.MinAwake()), placed
	}

	return wanted, placed
}

// untilPoolGivenUp returns how long the rollout of an autoscaled app still waits for new machines. It goes on without
// them shortly before they would make it miss its deadline.
func untilPoolGivenUp(app *api.App, ro api.Rollout, now time.Time) time.Duration {
	return api.Deref(app.Effective.Update).Deadline.D()*9/10 - now.Sub(ro.ProgressAt)
}

// countPlaced returns how many replicas have a node now.
func countPlaced(running []*api.Pod, isNewRollout bool) int {
	bound := workload.Filter(running, func(pod *api.Pod) bool { return pod.Spec.Node != "" })

	// A new pod may borrow the reservation of the pod that it replaces, its lender. The pair is one replica, so a bound
	// pod that lends to another bound pod does not count.
	lenders, _ := splitLenders(bound, bound)
	placed := len(bound) - len(lenders)

	// A stateful app shrinks from its last ordinal, so all up to the last one with a node count as placed. That holds
	// only at the start: later, a new ordinal may just have taken the room of a smaller one.
	if isNewRollout {
		for _, pod := range bound {
			placed = max(placed, api.Deref(pod.Spec.Ordinal)+1)
		}
	}

	return placed
}
