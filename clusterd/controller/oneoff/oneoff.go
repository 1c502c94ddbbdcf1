// Package oneoff stops and removes the pods of one-off commands. The API server creates them, and nothing replaces
// them: a command runs at most once. The client renews a lease on its pod, so that the pod of a lost client does not
// run forever. See decision 118.
//
// An attached command lives only as long as its client. A detached one runs without a client, and needs the lease
// only until its pod has a node.
package oneoff

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The newest detached pods of a workload stay after their end, for their exit code and log.
const (
	maxKept   = 5
	retention = 24 * time.Hour
)

// Reasons for which a pod is stopped, beside those of package workload.
const (
	clientLost api.Reason = "client_lost"
	notStarted api.Reason = "not_started"
)

// NewLoop returns the controller. It reconciles the one-off pods of one app or job at a time.
func NewLoop() reconcile.Loop {
	ifHasPods := func(snap *reconcile.Snapshot, o api.Any) []api.Ref {
		return reconcile.If(len(workload.ListOneOffPods(snap, o.Ref())) > 0, o.Ref())
	}

	return reconcile.Loop{
		Name: "oneoff",
		Watch: []reconcile.Source{
			reconcile.OnKind(api.Apps, ifHasPods),
			reconcile.OnKind(api.Jobs, ifHasPods),
			reconcile.On(api.Pods, func(_ *reconcile.Snapshot, pod *api.Pod) []api.Ref {
				return reconcile.If(pod.Spec.OneOff != nil, api.WorkloadOf(pod))
			}),
		},
		Reconcile:     reconcilePods,
		IgnoresStatus: true, // a write of the app's or job's status must not fail the plan
	}
}

func reconcilePods(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	ownerUID := ""
	if owner := r.Snapshot.Find(r.Ref); owner != nil && !owner.GetMeta().IsDeleting() {
		ownerUID = owner.GetMeta().UID
	}

	p := computePlan(ownerUID, workload.NewState(r, workload.ListOneOffPods(r.Snapshot, r.Ref), api.Now()))

	writes := workload.DeletePods(p.finalize, p.stop)
	if len(writes) == 0 {
		return p.requeueAfter, nil
	}

	r.LogPlan(p)

	// The snapshot may lack the latest renewal of a lease, so a pod is stopped only if it has not been written since.
	var unchanged []api.BatchPrecondition
	for _, s := range p.stop {
		unchanged = append(unchanged, r.Snapshot.RequireUnchanged(s.Pod.Ref()))
	}

	return p.requeueAfter, batch.Apply(ctx, r, writes, unchanged...)
}

type plan struct {
	finalize     []*api.Pod // ended pods to remove from the store
	stop         []workload.Stop
	requeueAfter time.Duration
}

func (p plan) String() string { return fmt.Sprintf("x %s\n%v\n", workload.Names(p.finalize), p.stop) }

// computePlan returns which pods to stop and to remove. ownerUID is empty if their app or job is deleted.
func computePlan(ownerUID string, s workload.State) (p plan) {
	kept := 0

	for _, pod := range slices.Backward(slices.SortedFunc(slices.Values(s.Pods), workload.CompareAge)) {
		if !workload.HasEnded(pod) {
			if reason := findStopReason(pod, ownerUID, s); reason != "" && !pod.Meta.IsDeleting() {
				p.stop = append(p.stop, workload.Stop{Pod: pod, Reason: reason})
			}

			// Poll, because no watched object changes when a lease expires or the node is drained.
			p.requeueAfter = workload.Earlier(p.requeueAfter, api.OneOffRenewInterval/2)

			continue
		}

		// left is how much longer the ended pod stays. It is 0 if the pod or its owner is deleted, and for an attached
		// command that has succeeded.
		var left time.Duration

		switch {
		case pod.Meta.IsDeleting() || pod.Spec.OneOff.UID != ownerUID:
		case pod.Spec.OneOff.Detached && kept < maxKept:
			kept++
			age := s.Age(workload.SelectLatest(pod.Status.EndedAt, pod.Meta.CreatedAt))
			left = max(retention-age, s.Doubt.Delay(retention))
		case pod.Spec.OneOff.Detached, pod.Status.Phase != api.PhaseSucceeded:
			left = computeLeaseLeft(pod, s) // its client has yet to see how it ended
		}

		if left <= 0 {
			p.finalize = append(p.finalize, pod)
		}

		p.requeueAfter = workload.Earlier(p.requeueAfter, left)
	}

	return p
}

// findStopReason returns why a pod that has not ended must stop, or "".
func findStopReason(pod *api.Pod, ownerUID string, s workload.State) api.Reason {
	eviction, isEvicted := s.EvictionOf(pod)

	switch {
	case pod.Spec.OneOff.UID != ownerUID:
		return workload.OwnerDeleted
	case isEvicted && !eviction.Deadline.IsZero() && !s.Now.Before(eviction.Deadline):
		return eviction.Reason
	case computeLeaseLeft(pod, s) > 0:
		return ""
	case pod.Spec.OneOff.IsAttached():
		return clientLost
	case pod.Spec.Node == "": // a script must not start days later, when there is room
		return notStarted
	}

	return ""
}

// computeLeaseLeft returns the rest of a pod's lease, which counts from the pod's last write. The lease starts again
// after an outage of the control plane, in which no client could renew it.
func computeLeaseLeft(pod *api.Pod, s workload.State) time.Duration {
	return api.OneOffLease - s.Age(workload.SelectLatest(pod.Meta.WrittenAt, s.ResumedAt))
}
