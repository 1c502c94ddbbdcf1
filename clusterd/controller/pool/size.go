package pool

import (
	"context"
	"fmt"
	"reflect"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/dryrun"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/whatif"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// A plan is a dry run of the whole cluster. The loop rests afterwards, so that it takes at most a twentieth of a core.
const (
	restFactor = 19
	minRest    = 2 * time.Second
	maxRest    = time.Minute
)

const (
	// machineTimeout is how long pods wait for a machine of a pool before that is passed over.
	machineTimeout = 2 * time.Minute
	minPassOver    = 10 * time.Minute
	// driverTime is how long a new machine may take to install the drivers for its devices and volumes.
	driverTime = 10 * time.Minute
)

var allPools = reconcile.NewSubset(api.NodePools, func(*api.NodePool) bool { return true })

// NewSizeLoop returns the controller that writes the status of all pools. They share a plan, because a waiting pod
// must count for only one.
func NewSizeLoop() reconcile.Loop {
	enqueue := func(snap *reconcile.Snapshot, _ api.Any) []api.Ref {
		return reconcile.If(!allPools.IsEmpty(snap), api.NodePools.Ref("", ""))
	}

	loop := reconcile.Loop{Name: "pool-size", Reconcile: reconcileSizes}
	for _, kind := range []api.AnyKind{api.NodePools, api.Nodes, api.Pods, api.Volumes, api.Apps, api.Images} {
		loop.Watch = append(loop.Watch, reconcile.OnKind(kind, enqueue))
	}

	return loop
}

func reconcileSizes(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	start := time.Now()
	pools, requeueAfter := planSizes(ctx, r.Snapshot, api.Now())
	rest := min(max(time.Since(start)*restFactor, minRest), maxRest)

	var writes []batch.Write

	for _, pool := range pools {
		if !reflect.DeepEqual(pool.Status, reconcile.Get(r.Snapshot, api.NodePools, "", pool.Meta.Name).Status) {
			writes = append(writes, batch.PutStatus(api.NodePools, pool))
		}
	}

	if err := batch.Apply(ctx, r, writes); err != nil { // it fails if ctx has cut the dry run short
		return 0, fmt.Errorf("write the status of node pools: %w", err)
	}

	_ = wait.Sleep(ctx, rest) // the loop ends with ctx, too

	return requeueAfter, nil
}

// planSizes returns all pools with their next status.
func planSizes(
	ctx context.Context, snap *reconcile.Snapshot, now time.Time,
) (pools []*api.NodePool, requeueAfter time.Duration) {
	for _, pool := range allPools.List(snap, "") {
		pools = append(pools, observeNodes(snap, *pool, now))
	}

	run := dryrun.Start(ctx, readCluster(snap, pools), now)
	settled := run.Snapshot()

	added := map[string]int{}
	for _, n := range run.ListAdded() {
		added[api.PoolOf(n)]++
	}

	isSurplus, hasUntried := findSurplus(ctx, run, snap, pools, now)
	if hasUntried {
		requeueAfter = trialInterval
	}

	for _, pool := range pools {
		st := &pool.Status
		nodes := nodesByPool.List(snap, "", pool.Meta.Name)

		st.Needed = added[pool.Meta.Name]
		if st.Template == nil {
			st.Needed = min(st.Needed, 1) // only the first machine shows how many pods fit one
		}

		for _, n := range nodes {
			if isKept(snap, n) || (n.Status.Health.IsLive() && !n.Status.IsShuttingDown() && isUsed(n, snap, settled)) {
				st.Needed++
			}
		}

		st.Needed = min(st.Needed, pool.Spec.MaxNodes)

		if added[pool.Meta.Name] == 0 {
			st.ShortSince = time.Time{}
		} else if st.ShortSince.IsZero() {
			st.ShortSince = now
		}

		st.Surplus, st.Removable = advanceSurplus(snap, pool, nodes, isSurplus, now)

		requeueAfter = workload.Earlier(requeueAfter, findNextTimeout(snap, pool, now))
	}

	return pools, requeueAfter
}

// findNextTimeout returns after which time the status of a pool changes by itself, or 0.
func findNextTimeout(snap *reconcile.Snapshot, pool *api.NodePool, now time.Time) (next time.Duration) {
	timeouts := []time.Time{pool.Status.ShortSince.Add(machineTimeout), endPassOver(snap, pool)}

	for _, n := range nodesByPool.List(snap, "", pool.Meta.Name) {
		timeouts = append(timeouts, n.Meta.CreatedAt.Add(driverTime))
	}

	for _, n := range pool.Status.Surplus {
		timeouts = append(timeouts, n.Since.Add(map[api.SurplusStep]time.Duration{
			api.SurplusWaiting:   pool.Effective.ScaleDownAfter.D(),
			api.SurplusDraining:  maxDrainTime,
			api.SurplusReturning: returnDelay,
		}[n.Step]))
	}

	for _, at := range timeouts {
		next = workload.Earlier(next, at.Sub(now)) // it ignores those that have passed
	}

	return next
}

// endPassOver returns until when a pool is passed over. Each other one must get its turn first.
func endPassOver(snap *reconcile.Snapshot, pool *api.NodePool) time.Time {
	return pool.Status.PassedOverAt.Add(max(minPassOver, time.Duration(len(allPools.List(snap, "")))*machineTimeout))
}

// readCluster returns the cluster without the drains of its pools, so that waiting pods take those nodes first.
func readCluster(snap *reconcile.Snapshot, pools []*api.NodePool) whatif.Cluster {
	c := whatif.Cluster{
		Nodes:      reconcile.List(snap, api.Nodes, ""),
		Pools:      pools,
		Images:     reconcile.List(snap, api.Images, ""),
		Volumes:    reconcile.List(snap, api.Volumes, ""),
		Pods:       reconcile.List(snap, api.Pods, ""),
		Namespaces: reconcile.List(snap, api.Namespaces, ""),
		Apps:       reconcile.List(snap, api.Apps, ""),
		Jobs:       reconcile.List(snap, api.Jobs, ""),
		Refusals:   map[api.Ref]string{},
	}

	for i, n := range c.Nodes {
		c.Nodes[i] = api.WithoutSurplusDrain(n)
	}

	// Such an app gets no machine for its next pod, and keeps the one of its last.
	for _, app := range c.Apps {
		problem := api.Deref(app.Status.CannotHeal)

		// A new machine may make room for the pod, and can get a refused image from another node.
		mayStart := problem.Reason == api.ReasonUnschedulable || problem.Reason == api.ReasonPullRefused
		if problem.Reason != "" && !mayStart {
			c.Refusals[batch.RefOf(api.Apps, app)] = problem.Message
		} else if refused := app.Status.Refused; refused != nil {
			c.Refusals[batch.RefOf(api.Apps, app)] = refused.Message
		}
	}

	return c
}

// observeNodes returns a pool with the number of its ready nodes, and with the newest one as its template. It is
// passed over if pods have waited too long for the next.
func observeNodes(snap *reconcile.Snapshot, pool api.NodePool, now time.Time) *api.NodePool {
	var newest *api.Node

	st := &pool.Status
	ready := 0

	for _, n := range nodesByPool.List(snap, "", pool.Meta.Name) {
		if !n.Status.Health.Schedulable() {
			continue
		}

		ready++

		// A node can be ready before its first report, and one that is emptied loses its drivers.
		isTypical := n.Status.Allocatable.Memory != "" && n.Spec.Drain == nil && !n.Status.IsShuttingDown()
		if isTypical && (newest == nil || n.Meta.CreatedAt.After(newest.Meta.CreatedAt)) {
			newest = n
		}
	}

	switch {
	case ready > st.Ready:
		st.ShortSince = time.Time{}
		st.PassedOverAt = time.Time{}
		st.FailedAt = time.Time{}
	case now.Before(endPassOver(snap, &pool)) && !clock.IsFuture(st.PassedOverAt, now):
	case !st.ShortSince.IsZero() && clock.Since(st.ShortSince, now) >= machineTimeout:
		st.PassedOverAt = now
		st.FailedAt = now
	default:
		st.PassedOverAt = time.Time{}
	}

	st.Ready = ready
	st.Starting = newest != nil && clock.Since(newest.Meta.CreatedAt, now) < driverTime

	if newest != nil {
		pods := reconcile.By(snap, api.Pods, "node", "", newest.Meta.Name)
		st.Template = newTemplate(newest, pods, api.Deref(st.Template))
	}

	return &pool
}

// newTemplate returns all that the scheduler reads of a node's status, less what its pods of per_node apps take.
func newTemplate(n *api.Node, pods []*api.Pod, previous api.NodeStatus) *api.NodeStatus {
	free := n.Status.Allocatable
	devices := n.Status.Devices
	drivers := n.Status.Drivers

	for _, pod := range pods {
		if pod.Spec.Target != "" && !pod.Status.Phase.HasEnded() {
			cpu, memory := pod.Spec.Requests()
			free.CPU = api.CPU(fmt.Sprintf("%dm", max(0, free.CPU.Milli()-cpu)))
			free.Memory = api.Memory(fmt.Sprintf("%dKi", max(0, free.Memory.Bytes()-memory)>>10))
			free.Pods = max(0, free.Pods-1)
			devices = devices.Plus(-1, pod.Spec.Devices)
		}
	}

	// A CDI file or a driver may be late or broken. If the pool forgot them, their pods would never get a machine
	// again. The memory of equal machines differs a little.
	was, is := previous.Capacity, n.Status.Capacity
	difference := was.Memory.Bytes() - is.Memory.Bytes()
	isSameType := was.CPU == is.CPU && max(difference, -difference) <= was.Memory.Bytes()/20

	if isSameType && len(n.Status.Devices) == 0 {
		devices = previous.Devices
	}

	if isSameType && len(drivers) == 0 {
		drivers = previous.Drivers
	}

	return &api.NodeStatus{
		Arch:        n.Status.Arch,
		Capacity:    is,
		Allocatable: free,
		Devices:     devices,
		Lacks:       n.Status.Lacks,
		Drivers:     drivers,
	}
}
