package pool

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scenario"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// A plan simulates the whole cluster. The loop rests afterwards, so that it takes at most a fiftieth of a core.
const (
	restFactor = 49
	minRest    = 2 * time.Second
	maxRest    = time.Minute
)

// quietWait is how long a scale-in looks for a moment without jobs and stopping pods. Those that begin later do not
// delay it, or a pool whose jobs overlap would never shrink.
const quietWait = time.Hour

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
	writes, requeueAfter := planSizes(r.Snapshot, api.Now())
	rest := min(max(time.Since(start)*restFactor, minRest), maxRest)

	if err := batch.Apply(ctx, r, writes); err != nil {
		return 0, fmt.Errorf("write the status of node pools: %w", err)
	}

	_ = wait.Sleep(ctx, rest) // the loop ends with ctx, too

	return requeueAfter, nil
}

// planSizes returns the writes of the statuses that have changed.
func planSizes(snap *reconcile.Snapshot, now time.Time) (writes []batch.Write, requeueAfter time.Duration) {
	stored := allPools.List(snap, "")
	cluster := scenario.Cluster{
		Nodes:   reconcile.List(snap, api.Nodes, ""),
		Volumes: reconcile.List(snap, api.Volumes, ""),
		Pods:    reconcile.List(snap, api.Pods, ""),
	}

	for _, pool := range stored {
		cluster.Pools = append(cluster.Pools, observeNodes(snap, *pool))
	}

	hasData := func(n *api.Node) bool { return describeData(snap, n) != "" }
	sizes := scheduler.SizePools(cluster, reconcile.List(snap, api.Apps, ""), hasData)

	for i, pool := range cluster.Pools {
		st := &pool.Status
		if st.SurplusSince.IsZero() {
			st.SurplusSince = now
		}

		// The number rises at once, and falls only after a delay. Work postpones the fall, but does not restart the
		// delay, because cron jobs may be more frequent than that.
		left := pool.Effective.ScaleDownAfter.D() - now.Sub(st.SurplusSince)
		size := sizes[pool.Meta.Name]

		if size >= st.Needed || (left <= 0 && !hasWork(snap, pool, now.Add(left+quietWait))) {
			st.Needed = size
			st.SurplusSince = time.Time{}
		} else {
			st.Needed = min(st.Needed, pool.Spec.MaxNodes)
			requeueAfter = workload.Earlier(requeueAfter, left)
		}

		if st.Ready >= size {
			st.ShortSince = time.Time{}
		} else if st.ShortSince.IsZero() || st.Ready > stored[i].Status.Ready {
			st.ShortSince = now
		}

		if !reflect.DeepEqual(pool.Status, stored[i].Status) {
			writes = append(writes, batch.PutStatus(api.NodePools, pool))
		}
	}

	return writes, requeueAfter
}

// hasWork reports whether a pool has a job's pod that was created before a time, or a pod that stops since before it.
// The cloud may end just their machine, and not wait for them.
func hasWork(snap *reconcile.Snapshot, pool *api.NodePool, before time.Time) bool {
	isWorking := func(pod *api.Pod) bool {
		isJob := pod.Spec.App == "" && pod.Meta.CreatedAt.Before(before)
		isStopping := pod.Meta.IsDeleting() && pod.Meta.DeletedAt.Before(before)

		return (isJob || isStopping) && pod.Spec.Target == "" && !pod.Status.Phase.HasEnded()
	}

	return slices.ContainsFunc(nodesByPool.List(snap, "", pool.Meta.Name), func(n *api.Node) bool {
		pods := reconcile.By(snap, api.Pods, "node", "", n.Meta.Name)
		return n.Status.Health.IsLive() && slices.ContainsFunc(pods, isWorking)
	})
}

// observeNodes returns a pool with the number of its ready nodes, and with the newest one as its template.
func observeNodes(snap *reconcile.Snapshot, pool api.NodePool) *api.NodePool {
	var newest *api.Node

	pool.Status.Ready = 0

	for _, n := range nodesByPool.List(snap, "", pool.Meta.Name) {
		if !n.Status.Health.Schedulable() {
			continue
		}

		pool.Status.Ready++

		// A node can be ready before its first report, and one that is emptied loses its drivers.
		isTypical := n.Status.Allocatable.Memory != "" && n.Spec.Drain == nil && !n.Status.IsShuttingDown()
		if isTypical && (newest == nil || n.Meta.CreatedAt.After(newest.Meta.CreatedAt)) {
			newest = n
		}
	}

	if newest != nil {
		pods := reconcile.By(snap, api.Pods, "node", "", newest.Meta.Name)
		pool.Status.Template = newTemplate(newest, pods, api.Deref(pool.Status.Template))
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
		Capacity:    is,
		Allocatable: free,
		Devices:     devices,
		Lacks:       n.Status.Lacks,
		Drivers:     drivers,
	}
}
