package pool

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/dryrun"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	// maxTrials limits the further nodes whose drain one plan tries. If there are more, another plan tries the next
	// ones after trialInterval.
	maxTrials     = 16
	trialInterval = 30 * time.Second
	// returnDelay is how long a script may take from reading the removable addresses to ending a machine.
	returnDelay = 30 * time.Second
	// maxDrainTime ends a drain long before its deadline, which would stop a job. The next one starts anew.
	maxDrainTime = 24 * time.Hour
)

func isSurplusDrain(n *api.Node) bool { return api.Deref(n.Spec.Drain).Surplus }

// isKept reports whether a node stays whatever runs there: it has data, or a person has closed it.
func isKept(snap *reconcile.Snapshot, n *api.Node) bool {
	isClosed := n.Spec.Cordoned || (n.Spec.Drain != nil && !isSurplusDrain(n))
	return (isClosed && n.Status.Health.IsLive()) || describeData(snap, n) != "" || keepsImage(snap, n)
}

// keepsImage reports whether a node has the first copy of a loaded image that is in use, and on no node outside of
// pools. Otherwise all its nodes could be ended at the same time.
func keepsImage(snap *reconcile.Snapshot, n *api.Node) bool {
	isLasting := func(name string) bool { return snap.Nodes()[name] != nil && api.PoolOf(snap.Nodes()[name]) == "" }

	return n.Status.Health.IsLive() && slices.ContainsFunc(imagesByFirstNode.List(snap, "", n.Meta.Name),
		func(image *api.Image) bool {
			return image.Status.Use != "" && !slices.ContainsFunc(image.Status.Nodes, isLasting)
		})
}

// listWork returns the pods that keep a node, which those of per_node apps do not.
func listWork(snap *reconcile.Snapshot, n *api.Node) []*api.Pod {
	return workload.Filter(reconcile.By(snap, api.Pods, "node", "", n.Meta.Name), func(pod *api.Pod) bool {
		return pod.Spec.Target == "" && !pod.Status.Phase.HasEnded()
	})
}

// isUsed reports whether a node has pods now, or in the end of a dry run.
func isUsed(n *api.Node, now, settled *reconcile.Snapshot) bool {
	return len(listWork(now, n)) > 0 || len(listWork(settled, n)) > 0
}

// isAwaited reports whether the dry run gives a node a pod that now fits no other. It may well be surplus again once
// that rollout has ended, but the rollout needs it first.
func isAwaited(n *api.Node, now, settled *reconcile.Snapshot) bool {
	return slices.ContainsFunc(listWork(settled, n), func(pod *api.Pod) bool {
		stored := reconcile.Get(now, api.Pods, pod.Meta.Namespace, pod.Meta.Name)
		return stored != nil && workload.IsUnschedulable(stored)
	})
}

// findSurplus returns the nodes of pools whose pods all fit the nodes that stay. It drains them in the dry run, one
// after the other, so that no two count on the same room. hasUntried is true if it has left out some.
func findSurplus(
	ctx context.Context, run *dryrun.Run, snap *reconcile.Snapshot, pools []*api.NodePool, now time.Time,
) (isSurplus map[string]bool, hasUntried bool) {
	var empty, known, others []*api.Node

	settled := run.Snapshot()
	awaitsDrivers := slices.ContainsFunc(reconcile.List(snap, api.Pods, ""), func(pod *api.Pod) bool {
		return workload.IsUnschedulable(pod) && pod.Status.AwaitsPool
	})

	for _, pool := range pools {
		for _, n := range nodesByPool.List(snap, "", pool.Meta.Name) {
			isKnown := pool.Status.FindSurplus(n.Meta.Name).Step != ""
			isLate := awaitsDrivers && clock.Since(n.Meta.CreatedAt, now) < driverTime && !isSurplusDrain(n)

			switch {
			case n.Status.Health.Gone() || n.Status.IsShuttingDown() || isKept(snap, n):
			case !isUsed(n, snap, settled) && !isLate:
				empty = append(empty, settled.Nodes()[n.Meta.Name])
			case isSurplusDrain(n) && isAwaited(n, snap, settled):
			case isSurplusDrain(n):
				known = slices.Insert(known, 0, n)
			case len(listWork(snap, n)) == 0 || hasRollout(snap, n): // pods are about to come or go
			case isKnown:
				known = append(known, n)
			default:
				others = append(others, n)
			}
		}
	}

	isSurplus = map[string]bool{}
	for _, n := range empty {
		isSurplus[n.Meta.Name] = true
	}

	// No pod moves to a machine that is about to go, or that may never come.
	run.Close(slices.Concat(empty, run.ListAdded()))

	sortByWorth(snap, others)

	if hasUntried = len(others) > maxTrials; hasUntried {
		turn := int(now.Unix()/int64(trialInterval.Seconds())) % ((len(others) + maxTrials - 1) / maxTrials)
		others = others[turn*maxTrials : min((turn+1)*maxTrials, len(others))]
	}

	for _, n := range slices.Concat(known, others) {
		isSurplus[n.Meta.Name] = run.Evacuate(ctx, n.Meta.Name)
	}

	return isSurplus, hasUntried
}

func hasRollout(snap *reconcile.Snapshot, n *api.Node) bool {
	return slices.ContainsFunc(listWork(snap, n), func(pod *api.Pod) bool {
		app := reconcile.Get(snap, api.Apps, pod.Meta.Namespace, pod.Spec.App)
		return api.Deref(app).Status.Rollout.Phase == api.RolloutInProgress
	})
}

// sortByWorth puts the nodes first that are the easiest to empty: those without jobs, and then by their reservations.
func sortByWorth(snap *reconcile.Snapshot, nodes []*api.Node) {
	worth := map[*api.Node]float64{}

	for _, n := range nodes {
		pods := listWork(snap, n)
		cpu, memory := api.SumReserved(pods)
		worth[n] = float64(cpu)/float64(n.Status.Allocatable.CPU.Milli()+1) +
			float64(memory)/float64(n.Status.Allocatable.Memory.Bytes()+1)

		if slices.ContainsFunc(pods, func(pod *api.Pod) bool { return pod.Spec.App == "" }) {
			worth[n] += 2
		}
	}

	slices.SortStableFunc(nodes, func(a, b *api.Node) int { return cmp.Compare(worth[a], worth[b]) })
}

// advanceSurplus returns the next status.surplus and status.removable of a pool.
func advanceSurplus(
	snap *reconcile.Snapshot, pool *api.NodePool, nodes []*api.Node, isSurplus map[string]bool, now time.Time,
) (surplus []api.SurplusNode, removable []string) {
	for _, n := range nodes {
		previous := pool.Status.FindSurplus(n.Meta.Name)
		isEmpty := isSurplusDrain(n) && api.Deref(n.Status.Drain).Phase == api.DrainDone && len(listWork(snap, n)) == 0

		step := chooseStep(previous, isSurplus[n.Meta.Name], isEmpty, pool.Effective.ScaleDownAfter.D(), now)
		if step == "" {
			continue
		}

		if step != previous.Step {
			previous = api.SurplusNode{Node: n.Meta.Name, Step: step, Since: now}
		}

		surplus = append(surplus, previous)

		if step == api.SurplusRemovable && hasOwnAddress(snap, n) {
			removable = append(removable, n.Status.Address)
		}
	}

	return surplus, removable
}

// chooseStep returns the next step of a node, or "" if it is in use.
func chooseStep(
	previous api.SurplusNode, isSurplus, isEmpty bool, scaleDownAfter time.Duration, now time.Time,
) api.SurplusStep {
	age := clock.Since(previous.Since, now)
	isLeaving := previous.Step != "" && previous.Step != api.SurplusWaiting

	switch {
	case isSurplus && isLeaving && isEmpty:
		return api.SurplusRemovable
	case previous.Step == api.SurplusRemovable, previous.Step == api.SurplusReturning && age < returnDelay:
		return api.SurplusReturning
	case !isSurplus || (isLeaving && age >= maxDrainTime):
		return ""
	case isLeaving, previous.Step == api.SurplusWaiting && age >= scaleDownAfter:
		return api.SurplusDraining
	}

	return api.SurplusWaiting
}

// hasOwnAddress reports whether no other running node has the address of a node. It is that node's own report, so an
// empty one could otherwise have a busy machine ended in its place.
func hasOwnAddress(snap *reconcile.Snapshot, n *api.Node) bool {
	return n.Status.Address != "" && !slices.ContainsFunc(nodesByAddress.List(snap, "", n.Status.Address),
		func(other *api.Node) bool { return other.Meta.Name != n.Meta.Name && other.Status.Health.IsLive() })
}
