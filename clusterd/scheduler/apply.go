package scheduler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placement"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// A bind is the write that gives a pod its node. s.state counts the pod on that node from the decision on, so a bind
// that fails must release it. A pod that fits no node may borrow the reservation of a pod that it replaces, its lender.
// To activate a pending pod is to include it in the next plan.

// eventSource is api.Event.By of the events that this package records.
const eventSource = "scheduler"

const (
	// maxBinds limits the binds in one transaction.
	maxBinds = 100
	// maxBindAttempts limits how often a transaction is sent, each time without the pods that were refused.
	maxBindAttempts = 3
	// refusalMemory is how long a node that the API has refused for a pod is the last choice for pods of its revision.
	refusalMemory = time.Minute
	// maxReports limits the pending pods whose status is written between two plans.
	maxReports = 100
	// reportInterval is the shortest time between two writes of the same status with a new message. The numbers in
	// messages change with every pod that starts or ends.
	reportInterval = 10 * time.Second
)

// bind writes the nodes of pods in one transaction. If the API refuses some of them, it postpones these and sends the
// others again.
func (s *Scheduler) bind(ctx context.Context, decisions placement.Decisions) error {
	for attempt := 1; len(decisions) > 0; attempt++ {
		writes := make([]api.BatchWrite, len(decisions))
		for i, d := range decisions {
			writes[i].Bind = &api.Binding{
				Namespace: d.Pod.Meta.Namespace,
				Pod:       d.Pod.Meta.Name,
				UID:       d.Pod.Meta.UID,
				Node:      d.Node,
			}
			if d.Lender != nil {
				writes[i].Bind.Lender = d.Lender.Meta.UID
			}
		}

		revision, err := s.client.Batch(ctx, writes)
		if err == nil {
			s.recordBinds(decisions, revision)
			s.recordLoans(ctx, decisions)

			return nil
		}

		isRefused := findRefused(err, decisions)
		refused, others := split(decisions, func(d placement.Decision) bool { return isRefused[d.Pod.Meta.UID] })
		if len(refused) == 0 || attempt == maxBindAttempts {
			s.releaseNodes(decisions)
			return fmt.Errorf("bind pods: %w", err)
		}

		s.log.Info("API refused node",
			"ref", refused[0].Pod.Ref(), "node", refused[0].Node, "pods", len(refused), "error", err)
		s.postpone(refused)
		decisions = others
	}

	return nil
}

// recordBinds removes bound pods from the queue. Until the cache shows their nodes, boundAt keeps them from being
// queued again.
func (s *Scheduler) recordBinds(decisions placement.Decisions, revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, d := range decisions {
		uid := d.Pod.Meta.UID
		if _, ok := s.queue.all[uid]; ok { // otherwise the cache already shows the node
			s.queue.remove(uid)
			s.boundAt[uid] = revision
		}
	}
}

// recordLoans records an event with each pod that borrows a reservation, and with its app.
func (s *Scheduler) recordLoans(ctx context.Context, decisions placement.Decisions) {
	for _, d := range decisions {
		if d.Lender == nil {
			continue
		}

		e := api.NewEvent(eventSource, api.ReasonBorrowed,
			"%s fits no node, and borrows the reservation of %s on node %s: "+
				"if memory runs out there, it is killed first", d.Pod.Meta.Name, d.Lender.Meta.Name, d.Node)

		// The change is made, so a lost event is not an error.
		_ = s.client.RecordEvent(ctx, d.Pod.Ref(), e)
		_ = s.client.RecordEvent(ctx, api.Apps.Ref(d.Pod.Meta.Namespace, d.Pod.Spec.App), e)
	}
}

// releaseNodes releases the resources of pods that were not bound, and activates the pods that wait for them.
func (s *Scheduler) releaseNodes(decisions placement.Decisions) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, d := range decisions {
		// A pod that has left the queue was deleted or bound after all, and s.state already reflects that.
		if _, ok := s.queue.all[d.Pod.Meta.UID]; ok {
			s.activate(s.state.RemovePod(d.Pod.Meta.UID))
		}
	}
}

// postpone delays pods whose nodes the API has refused. Usually the scheduler's state was outdated. If the two disagree
// permanently, the same node must not be chosen again and again, and other pods must not wait.
func (s *Scheduler) postpone(decisions placement.Decisions) {
	s.releaseNodes(decisions)

	s.mu.Lock()
	defer s.mu.Unlock()

	delay := minRetry
	for _, d := range decisions {
		c, ok := s.queue.all[d.Pod.Meta.UID]
		if !ok {
			continue
		}

		s.state.AvoidNode(d.Pod, d.Node, time.Now().Add(refusalMemory))

		// The delay doubles with each refusal. All pods share one timer, with the longest delay.
		delay = max(delay, wait.ComputeDelay(minRetry, maxRetry, c.Refused))
		c.Refused++
		c.WaitsFor = placement.RetryDue
		s.queue.put(c)
	}

	time.AfterFunc(delay, func() {
		s.reactivate(decisions)
		s.wake.Notify()
	})
}

// preempt asks pods to stop for those of a higher priority.
func (s *Scheduler) preempt(ctx context.Context, decisions placement.Decisions) error {
	for _, d := range decisions {
		if len(d.Preempted) == 0 {
			continue
		}

		writes := make([]api.BatchWrite, len(d.Preempted))
		for i, pod := range d.Preempted {
			writes[i].Delete = &api.BatchDelete{Ref: pod.Ref(), UID: pod.Meta.UID}
		}

		if _, err := s.client.Batch(ctx, writes); err != nil {
			return fmt.Errorf("preempt pods for %s: %w", d.Pod.Ref(), err)
		}

		s.markEvicted(d.Preempted)

		for _, pod := range d.Preempted {
			s.recordPreemption(ctx, pod, d.Pod)
		}
	}

	return nil
}

// markEvicted records that pods were asked to stop, which the cache does not show yet.
func (s *Scheduler) markEvicted(pods []*api.Pod) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, pod := range pods {
		s.state.MarkEvicted(pod.Meta.UID)
	}
}

// recordPreemption records an event with a preempted pod and its app.
func (s *Scheduler) recordPreemption(ctx context.Context, pod, by *api.Pod) {
	s.log.Info("pod preempted", "ref", pod.Ref(), "node", pod.Spec.Node, "for", by.Ref())

	e := api.NewWarning(eventSource, api.ReasonPreempted,
		"%s of priority %d makes room on node %s for %s/%s of priority %d",
		pod.Meta.Name, placement.NewCandidate(pod).Priority(), pod.Spec.Node, by.Meta.Namespace, by.Meta.Name,
		placement.NewCandidate(by).Priority())

	// The change is made, so a lost event is not an error.
	_ = s.client.RecordEvent(ctx, pod.Ref(), e)
	if pod.Spec.App != "" {
		_ = s.client.RecordEvent(ctx, api.Apps.Ref(pod.Meta.Namespace, pod.Spec.App), e)
	}
}

// reportPending writes into the status of pods why they have no node, if that has changed. Pods that it skips
// for now are planned again.
func (s *Scheduler) reportPending(
	ctx context.Context, decisions placement.Decisions,
) (requeueAfter time.Duration, err error) {
	now := time.Now()
	written := 0
	for i, d := range decisions {
		pod := *d.Pod
		pod.Status = withDecision(pod.Status, d)
		if hasSameDecision(d.Pod.Status, pod.Status) {
			continue
		}

		isNew := d.Pod.Status.Reason != pod.Status.Reason
		if left := reportInterval - now.Sub(s.getReportTime(&pod)); !isNew && left > 0 {
			requeueAfter = min(left, cmp.Or(requeueAfter, left))
			s.reactivate(decisions[i : i+1])

			continue
		}

		written++
		if written > maxReports {
			s.reactivate(decisions[i:])
			return minRetry, nil
		}

		_, err := s.pods.PutStatus(ctx, &pod)
		if api.Is(err, api.NotFound) || api.Is(err, api.Precondition) || api.Is(err, api.Conflict) {
			continue // it was deleted or bound in the meantime
		}

		if err != nil {
			s.reactivate(decisions[i:])
			return 0, fmt.Errorf("write the status of %s: %w", pod.Ref(), err)
		}

		s.setReportTime(&pod, now)

		if isNew {
			s.recordPending(ctx, &pod)
		}
	}

	return requeueAfter, nil
}

// withDecision returns the status of a pod that has got no node.
func withDecision(status api.PodStatus, d placement.Decision) api.PodStatus {
	status.Phase = api.PhasePending
	status.Message = d.Message
	status.AwaitsCapacity = d.AwaitsCapacity
	status.AwaitsNode = d.AwaitsNode
	status.AwaitsPool = d.AwaitsPool
	status.AwaitsDevicesOf = d.AwaitsDevicesOf
	status.DataNode = d.DataNode
	status.VolumeProblem = d.VolumeProblem
	status.Lacks = d.Lacks

	// A nominated node is reserved for the pod until the pods that were preempted there have stopped.
	status.Reason = api.ReasonUnschedulable
	if d.Nominated != "" {
		status.Reason = api.ReasonPreempting
	}

	return status
}

// hasSameDecision reports whether two statuses have the same explanation why the pod has no node.
func hasSameDecision(a, b api.PodStatus) bool {
	return a.Reason == b.Reason &&
		a.Message == b.Message &&
		a.AwaitsCapacity == b.AwaitsCapacity &&
		a.AwaitsNode == b.AwaitsNode &&
		a.AwaitsPool == b.AwaitsPool &&
		a.AwaitsDevicesOf == b.AwaitsDevicesOf &&
		a.VolumeProblem == b.VolumeProblem &&
		a.Lacks == b.Lacks &&
		a.DataNode == b.DataNode
}

func (s *Scheduler) getReportTime(pod *api.Pod) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.reportedAt[pod.Meta.UID]
}

func (s *Scheduler) setReportTime(pod *api.Pod, at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.reportedAt[pod.Meta.UID] = at
}

// recordPending logs why a pod has no node, and records an event.
func (s *Scheduler) recordPending(ctx context.Context, pod *api.Pod) {
	s.log.Info("pod fits no node", "ref", pod.Ref(), "message", pod.Status.Message)

	// The change is made, so a lost event is not an error.
	_ = s.client.RecordEvent(ctx, pod.Ref(), api.NewWarning(eventSource, pod.Status.Reason, "%s", pod.Status.Message))
}

// findRefused returns the UIDs of the pods that an error of a batch refers to.
func findRefused(err error, decisions placement.Decisions) map[string]bool {
	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		return nil
	}

	refused := map[string]bool{}
	for _, f := range e.Fields {
		var i int
		if _, err := fmt.Sscanf(strings.TrimPrefix(f.Path, "/"), "writes[%d]", &i); err == nil && i < len(decisions) {
			refused[decisions[i].Pod.Meta.UID] = true
		}
	}

	return refused
}
