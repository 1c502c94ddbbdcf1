// Package scheduler binds each pod to a node, once.
//
// Package placement decides. The scheduler keeps the state that decisions need, applies them, and reports why pods are
// pending. A decision is only an assumption until the API has accepted the bind, in a transaction that checks the node
// again.
//
// The app controller asks for nodes before it creates stateless pods (assign.go). A separate bind, as in Kubernetes,
// would cost each pod a second transaction and a second round of watch events.
//
// Invariants: a pod is planned again only after a change that may help it. Binds that the API refuses do not
// delay other pods.
package scheduler

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placement"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// planSize limits the pods that one plan binds.
	planSize = 1000
	// Delays before the next plan after the API has refused or not answered one.
	minRetry = 100 * time.Millisecond
	maxRetry = 5 * time.Second
	// failureMemory is how long a node on which a pod has failed is the last choice for pods of its revision.
	failureMemory = 10 * time.Minute
)

// Config has the dependencies of the scheduler.
type Config struct {
	Client *client.Client   // its writes must carry the fence of the leader
	Cache  *reconcile.Cache // run by the caller
	Log    hclog.Logger
}

// Scheduler binds pods to nodes. Call Run to start it.
//
// A pod that needs a node is in one of these states:
//   - Active: it is in the queue with WaitsFor == 0, so the next plan decides about it. New pods start here.
//   - Waiting: a plan has found no node. WaitsFor has the kinds of change that may help. The setters of state return
//     the kinds that have happened, and activate makes the matching pods active again.
//   - Bound: the API has accepted its node, but the cache still shows it as pending. boundAt keeps it from being queued
//     again.
type Scheduler struct {
	client *client.Client
	pods   *client.Kind[*api.Pod]
	log    hclog.Logger
	wake   wait.Signal // there may be something to plan

	mu         sync.Mutex
	snapshot   *reconcile.Snapshot // the latest one from the cache
	state      *placement.State    // the objects of snapshot, plus the decisions that it does not show yet
	queue      *queue
	boundAt    map[string]int64     // revisions of binds that the cache does not show yet, by pod UID
	reportedAt map[string]time.Time // when the status of a pending pod was last written, by UID
}

// New returns a Scheduler that follows the cache. It knows each snapshot before a controller gets it.
func New(cfg Config) *Scheduler {
	s := newScheduler()
	s.client = cfg.Client
	s.pods = client.Of(cfg.Client, api.Pods)
	s.log = cfg.Log.Named("scheduler")

	cfg.Cache.Subscribe(s.update)

	return s
}

func newScheduler() *Scheduler {
	return &Scheduler{
		wake:       wait.NewSignal(),
		state:      placement.NewState(),
		queue:      newQueue(),
		boundAt:    map[string]int64{},
		reportedAt: map[string]time.Time{},
	}
}

// Run schedules pods until ctx ends, and then returns nil. It can be called once.
func (s *Scheduler) Run(ctx context.Context) error {
	retry := wait.Backoff{Min: minRetry, Max: maxRetry}
	for ctx.Err() == nil {
		requeueAfter, err := s.schedule(ctx)
		if err == nil {
			retry.Reset()
			s.awaitChange(ctx, requeueAfter)
		} else if ctx.Err() == nil {
			delay := retry.Next()
			s.log.Warn("scheduling failed", "retry_in", delay, "error", err)
			_ = wait.Sleep(ctx, delay) // the loop checks ctx
		}
	}

	return nil
}

// awaitChange waits until there may be something to plan or ctx ends, and at most for a positive timeout.
func (s *Scheduler) awaitChange(ctx context.Context, timeout time.Duration) {
	if timeout <= 0 {
		timeout = time.Hour
	}

	timer := time.NewTimer(timeout)
	defer timer.Stop()

	select {
	case <-ctx.Done():
	case <-s.wake:
	case <-timer.C:
	}
}

// activate plans the pods again that wait for one of the changes.
func (s *Scheduler) activate(changes placement.Changes) {
	if changes == 0 {
		return
	}

	hasActivated := s.queue.activate(changes)
	if hasActivated {
		s.wake.Notify()
	}
}

// update applies all changes of a snapshot at once, so that no plan sees a part of them.
func (s *Scheduler) update(snap *reconcile.Snapshot, changes reconcile.Changes) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.snapshot = snap

	for was, is := range reconcile.Changed(changes, api.Apps) {
		s.onApp(was, is)
	}

	for was, is := range reconcile.Changed(changes, api.Volumes) {
		s.onVolume(was, is)
	}

	for was, is := range reconcile.Changed(changes, api.NodePools) {
		s.activate(s.state.SetPool(was, is))
	}

	for was, is := range reconcile.Changed(changes, api.Images) {
		s.activate(s.state.SetImage(was, is))
	}

	for was, is := range reconcile.Changed(changes, api.Nodes) {
		s.onNode(was, is)
	}

	for was, is := range reconcile.Changed(changes, api.Pods) {
		s.onPod(was, is)
	}
}

func (s *Scheduler) onNode(previous, current *api.Node) {
	if current == nil {
		s.activate(s.state.DeleteNode(previous.Meta.Name))
	} else {
		s.activate(s.state.SetNode(current))
	}
}

func (s *Scheduler) onApp(previous, current *api.App) {
	s.activate(s.state.SetRollout(previous, current))

	if previous == nil || current == nil || isRedeclared(&previous.Meta, &current.Meta) ||
		hasOtherRooms(previous, current) {
		s.activate(s.state.SetApp(previous, current))
	}
}

// hasOtherRooms reports whether a new status of an app changes how many rooms it needs, or where.
// A room is the capacity that stays reserved for a replica on the node of its data (decision 103).
func hasOtherRooms(previous, current *api.App) bool {
	return api.Desired(previous) != api.Desired(current) ||
		!slices.Equal(previous.Status.Rollout.HostNodes, current.Status.Rollout.HostNodes)
}

// isRedeclared reports whether more than the status of an object has changed.
func isRedeclared(previous, current *api.Meta) bool {
	return previous.UID != current.UID || previous.Generation != current.Generation || current.IsDeleting()
}

func (s *Scheduler) onVolume(previous, current *api.Volume) {
	if current == nil {
		s.state.DeleteVolume(previous)
		s.activate(placement.RoomFreed)
	} else {
		s.activate(s.state.SetVolume(current))
	}
}

func (s *Scheduler) onPod(previous, current *api.Pod) {
	if isRemoved(previous, current) {
		changes := s.removePending(previous.Meta.UID)
		changes |= s.state.RemovePod(previous.Meta.UID)
		s.activate(changes)
	}

	if current == nil {
		return
	}

	s.recordFailure(previous, current)

	uid := current.Meta.UID
	if !isPending(current) {
		changes := s.removePending(uid)
		changes |= s.state.SetPod(current)
		s.activate(changes)

		return
	}

	if revision, isBound := s.boundAt[uid]; isBound && current.Meta.Revision < revision {
		return // this version predates the bind, so the pod must not be queued again
	}

	c, isKnown := s.queue.all[uid]
	if !isKnown {
		c = placement.NewCandidate(current)
		s.wake.Notify()
	}

	c.Pod = current // the rest of a known candidate stays valid, because a pod's requirements never change
	s.queue.put(c)
}

// isRemoved reports whether a change in the cache removes a pod, or replaces it by another with the same name.
func isRemoved(previous, current *api.Pod) bool {
	if previous == nil {
		return false
	}

	return current == nil || current.Meta.UID != previous.Meta.UID
}

// isPending reports whether the scheduler has to find a node for a pod.
func isPending(pod *api.Pod) bool {
	return pod.Spec.Node == "" && !pod.Meta.IsDeleting() && !pod.Status.Phase.HasEnded()
}

// removePending forgets a pod that needs no node any more. Resources may have been reserved for it.
func (s *Scheduler) removePending(uid string) (changes placement.Changes) {
	// Nominated is the node that holds resources for the pod while the pods that it has preempted stop.
	if s.queue.all[uid].Nominated != "" {
		changes = placement.RoomFreed
	}

	s.queue.remove(uid)
	delete(s.boundAt, uid)
	delete(s.reportedAt, uid)

	return changes
}

// recordFailure lets the scheduler avoid a node for pods of a revision after one of them has failed there.
func (s *Scheduler) recordFailure(previous, current *api.Pod) {
	hasFailed := func(pod *api.Pod) bool { return pod.Status.Phase == api.PhaseFailed || pod.Status.Fatal != nil }

	hadFailed := previous != nil && previous.Meta.UID == current.Meta.UID && hasFailed(previous)
	if current.Spec.Node == "" || !hasFailed(current) || hadFailed {
		return
	}

	s.state.AvoidNode(current, current.Spec.Node, time.Now().Add(failureMemory))
}

// schedule computes and applies one plan. If requeueAfter is positive, the next one is due after that time.
//
// It binds the pods that fit, preempts for the others, and then reports why those are pending. plan has already made
// them wait, so a failed bind or preemption must reactivate them, or the retry would skip them.
func (s *Scheduler) schedule(ctx context.Context) (requeueAfter time.Duration, err error) {
	plan := s.plan()
	if len(plan) == 0 {
		return 0, nil
	}

	if s.log.IsDebug() {
		s.log.Debug("plan", "decisions", plan.String())
	}

	binds, pending := split(plan, func(d placement.Decision) bool { return d.Node != "" })
	for chunk := range slices.Chunk(binds, maxBinds) {
		if failed := s.bind(ctx, chunk); failed != nil {
			err = failed
		}
	}

	if err == nil {
		err = s.preempt(ctx, pending)
	}

	if err != nil {
		s.reactivate(pending)
		return 0, err
	}

	if len(binds) > 0 {
		s.mu.Lock()
		s.activate(placement.PodsChanged) // other pods may have an affinity for the new ones
		s.mu.Unlock()
	}

	// The plan was cut off at its limit, and no change may come to start the next one.
	if len(binds) == planSize {
		s.wake.Notify()
	}

	return s.reportPending(ctx, pending)
}

// plan decides about all pods for which a change may have helped. Pods that fit no node wait for the next change.
func (s *Scheduler) plan() placement.Decisions {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.state.ExpireFailures(time.Now())

	if !s.queue.hasActive() {
		return nil
	}

	// Plan already counts each placed pod on its node in s.state. bind undoes that if the write fails.
	plan := s.state.Plan(s.queue.inOrder(), planSize, s.countPreemptible)
	for _, d := range plan {
		if d.Node == "" {
			c := s.queue.all[d.Pod.Meta.UID]
			c.WaitsFor = d.WaitsFor
			c.Nominated = d.Nominated
			s.queue.put(c)
		}
	}

	return plan
}

// countPreemptible returns how many of the ready pods of an app, namespace/name, may be preempted without
// violating its min_available.
func (s *Scheduler) countPreemptible(app string, ready int) int {
	namespace, name, _ := strings.Cut(app, "/")

	return placement.CountPreemptible(reconcile.Get(s.snapshot, api.Apps, namespace, name), ready)
}

// reactivate plans pods again whose decisions were not applied.
func (s *Scheduler) reactivate(decisions placement.Decisions) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, d := range decisions {
		if c, ok := s.queue.all[d.Pod.Meta.UID]; ok {
			// A pod that waits for no change is part of the next plan.
			c.WaitsFor = 0
			s.queue.put(c)
		}
	}
}

// split separates the decisions for which isFirst returns true.
func split(decisions placement.Decisions, isFirst func(placement.Decision) bool) (first, others placement.Decisions) {
	for _, d := range decisions {
		if isFirst(d) {
			first = append(first, d)
		} else {
			others = append(others, d)
		}
	}

	return first, others
}
