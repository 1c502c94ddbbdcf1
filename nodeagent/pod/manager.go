package pod

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const (
	maxParallelStarts = 4 // more containers at a time only make each start slower
	// resyncInterval is how often all containers are listed, in case an event was lost.
	resyncInterval = time.Minute
)

// Terms:
//   - A run is one attempt of a container.
//   - The run lease is the time for which the node may run stateful pods without hearing from a server.
//   - A checkpoint is a pod as saved on the node's disk, from which a restarted agent continues.
//   - A restore resets the whole cluster to a snapshot, which brings back older versions of pods.

// Manager runs the pods of a node. Use New.
// Each pod has a worker with its own goroutine. Other goroutines reach the manager and the workers through enqueue. A
// pod is in one of these states:
//   - Active: setPod or loadCheckpoints has given it a worker, which gets its changes.
//   - Withdrawn: the API server no longer has it, so its worker stops it. If a restore brings the pod back meanwhile,
//     it waits in worker.returned, and gets a new worker after the stop.
//   - Finished: its worker has ended. The manager remembers it, so that a late update does not start it again.
type Manager struct {
	*taskQueue
	cfg        Config
	startSlots chan struct{}
	views      views
	debugging  debugSessions

	// The following fields belong to the goroutine of Run.
	unstarted  []*worker          // workers whose goroutine Run must start
	pods       map[string]*worker // by UID
	leaseUsers int                // pods that need the run lease
	// finished has the pods that have left nothing on the node, by UID.
	finished map[string]finishedPod
	// unownedRuns are the runs of the last list that belong to no worker, by pod UID and
	// run ID, including the pods that the runtime has without runs.
	// Nil: the runtime has not answered yet.
	unownedRuns map[string]map[string]runtime.Status
	synced      bool // the API server has reported all pods once
	// unreadableCheckpoints has the UIDs of the pods whose checkpoints could not be read. Their containers run without
	// a worker, until the API server reports the pod or confirms that it is gone.
	unreadableCheckpoints map[string]bool
	// unreadablePods are the UIDs of the pods in the last list of the API server that could not be decoded.
	unreadablePods []string
	// mayHaveUnowned is whether a list of pods or runs has arrived since removeUnowned last ran.
	mayHaveUnowned bool

	hold         *time.Timer // lets the pods of checkpoints start without the API server
	nodeShutdown bool
	// perNodeDelay is set during a shutdown of the node, in which the pods of per_node apps stop last, because they
	// serve the others. It limits their wait. Nil: they do not wait.
	perNodeDelay *time.Timer
}

// finishedPod is what a Manager remembers of a pod until the API server deletes it.
type finishedPod struct {
	revision int64       // the last known one
	record   plan.Record // with the end of the pod; zero if the agent stopped it only because it was not listed
}

// New returns a Manager. Nothing happens until Run.
func New(cfg Config) *Manager {
	return &Manager{
		taskQueue:  newTaskQueue(),
		cfg:        cfg,
		startSlots: make(chan struct{}, maxParallelStarts),
		views:      views{pods: map[string]View{}, changed: make(chan struct{})},
		pods:       map[string]*worker{},
		finished:   map[string]finishedPod{},

		unreadableCheckpoints: map[string]bool{},
	}
}

// Run adopts running containers and runs the node's pods until ctx ends. Containers keep
// running after that.
func (m *Manager) Run(ctx context.Context) error {
	var goroutines sync.WaitGroup
	defer goroutines.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	if m.cfg.Services != nil {
		m.cfg.Services.subscribe(m.replanApp)
		defer m.cfg.Services.subscribe(nil)
	}

	m.loadCheckpoints()
	goroutines.Go(func() { m.watchRuntime(ctx) })
	goroutines.Go(func() { m.watchDisk(ctx) })

	m.hold = time.AfterFunc(m.cfg.HoldFor, func() { m.enqueue(m.releaseHeldPods) })
	defer m.hold.Stop()

	for {
		m.runTasks()

		if m.perNodeDelay != nil && m.haveServedPodsEnded() {
			m.stopPerNodePods()
		}

		for _, w := range m.unstarted {
			// The lender is the pod that this one replaces, and whose reservation it borrows. It is only looked up now,
			// because lists and checkpoints may have a borrower before its lender.
			if lender := m.pods[w.pod.Spec.Lender]; lender != nil {
				w.lenderRemoved = lender.removed
			}

			goroutines.Go(func() { m.runWorker(ctx, w) })
		}

		m.unstarted = nil

		if m.mayHaveUnowned {
			m.mayHaveUnowned = false
			m.removeUnowned(ctx)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-m.wake:
		}
	}
}

// SetPods takes in all pods that the API server has for this node at a revision. unreadable has the UIDs of those
// that could not be decoded, which stay as they are. Other pods are stopped.
func (m *Manager) SetPods(pods []*api.Pod, unreadable []string, revision int64) {
	m.enqueue(func() {
		m.synced = true
		m.unreadablePods = unreadable
		listed := map[string]bool{}

		for _, uid := range unreadable {
			listed[uid] = true

			// The pod runs from its checkpoint, as it would without a server. Otherwise it would not survive a reboot.
			if w := m.pods[uid]; w != nil {
				w.enqueue(func() { w.observed.HoldStarts = false })
			}
		}

		for _, p := range pods {
			listed[p.Meta.UID] = true
		}

		// Withdraw first, so that a new pod with the same data finds the unlisted one as its predecessor, and waits for
		// it.
		for uid, w := range m.pods {
			if !listed[uid] {
				withdraw(w, "the API server does not have it")
			}
		}

		for _, p := range pods {
			m.setPod(*p, revision)
		}

		maps.DeleteFunc(m.finished, func(uid string, _ finishedPod) bool { return !listed[uid] })
		m.mayHaveUnowned = true
	})
}

// SetPod takes in a pod of this node that was created or changed.
func (m *Manager) SetPod(p api.Pod) { m.enqueue(func() { m.setPod(p, p.Meta.Revision) }) }

// DeletePod takes in that a pod was deleted from the API server.
func (m *Manager) DeletePod(uid string) {
	m.enqueue(func() {
		delete(m.finished, uid)

		if w := m.pods[uid]; w != nil {
			w.deleted = true
			withdraw(w, "it was deleted from the API server")
		}
	})
}

// withdraw makes a worker stop and remove its pod. That is final for the worker, but a restore can bring the pod back.
func withdraw(w *worker, reason string) {
	w.isWithdrawn = true
	w.isLeaving.Store(true)
	w.returned = nil
	w.enqueue(func() { w.orphan(reason) })
}

// RetryImages makes pods look for missing images immediately, because an image was loaded.
func (m *Manager) RetryImages() {
	m.enqueue(func() {
		for _, w := range m.pods {
			if w.mayLackImage.Load() { // each image that is loaded anywhere in the cluster leads here
				w.enqueue(w.retryImages)
			}
		}
	})
}

// Replan makes every pod compute a new plan, because the node's run lease has changed.
func (m *Manager) Replan() {
	m.enqueue(func() {
		for _, w := range m.pods {
			w.enqueue(func() {}) // any task wakes the worker, which then plans
		}
	})
}

// replanApp makes the pods of an app compute a new plan, because its services have changed.
func (m *Manager) replanApp(app api.Ref) {
	m.enqueue(func() {
		for _, w := range m.pods {
			if w.app == app {
				w.enqueue(func() {})
			}
		}
	})
}

// setPod takes in a pod as the store has it at the revision asOf. The revision of the store always grows, even in a
// restore, so asOf shows which of two updates is newer. The pod's own revision goes back in a restore.
func (m *Manager) setPod(p api.Pod, asOf int64) {
	p.Kind = api.Pods.Name
	if w := m.pods[p.Meta.UID]; w != nil {
		w.isLeaving.Store(w.isWithdrawn || p.Meta.IsDeleting())

		if w.isWithdrawn {
			// The worker cannot undo its stop. removeWorker starts a new one for the pod.
			w.returned = &p
		} else {
			w.enqueue(func() { w.setPod(p, asOf) })
		}

		return
	}

	// The pod has no worker, so it is new or finished. A stale update must not start a finished pod again.
	last := m.finished[p.Meta.UID] // zero for a new pod

	isStale := p.Meta.Revision == last.revision || asOf < last.revision
	if isStale || p.Status.Phase.HasEnded() {
		return
	}

	// A current update with an older version of the pod means that a restore has undone the pod's end. With the
	// record of that end, the worker reports it again, and starts nothing.
	var record plan.Record
	if p.Meta.Revision < last.revision {
		record = last.record
	}

	w := newWorker(&m.cfg, m.startSlots, p, record)
	w.predecessors = m.findPredecessors(w.dataKeys)
	w.setPod(p, asOf)
	m.addWorker(w)
}

// loadCheckpoints starts a worker for each checkpoint. The workers start no container
// until the API server has confirmed the pod, or HoldFor is over.
func (m *Manager) loadCheckpoints() {
	saved, err := m.cfg.Store.Load()
	if err != nil {
		m.cfg.Log.Error("checkpoints not read; waiting for the API server", "error", err)
	}

	for uid, b := range saved {
		c, err := decodeCheckpoint(uid, b)
		if err != nil {
			err = errors.Join(err, m.cfg.Store.KeepUnreadable(uid))
			m.cfg.Log.Error("checkpoint not decoded; its containers stay", "uid", uid, "error", err)

			// The pod may be one whose containers are killed when the run lease expires.
			m.unreadableCheckpoints[uid] = true
			m.addLeaseUsers(1)

			continue
		}

		w := newWorker(&m.cfg, m.startSlots, c.Pod, c.Record)
		w.saved = b
		w.observed.HoldStarts = true
		m.addWorker(w)
	}
}

// releaseHeldPods lets the pods of checkpoints start although the API server does not answer.
func (m *Manager) releaseHeldPods() {
	if m.synced {
		return
	}

	// This machine may be a clone of a node that still runs these pods (decision 59).
	if m.cfg.IsContested != nil && m.cfg.IsContested() {
		m.hold.Reset(m.cfg.HoldFor)
		return
	}

	m.cfg.Log.Warn("API server does not answer; starting the pods of the checkpoints", "pods", len(m.pods))

	for _, w := range m.pods {
		w.enqueue(func() { w.observed.HoldStarts = false })
	}
}

func (m *Manager) addWorker(w *worker) {
	uid := w.pod.Meta.UID
	m.pods[uid] = w
	w.observed.NodeShutdown = m.nodeShutdown
	w.needsLease = w.pod.Spec.OnIsolation != "" // a setting of stateful pods

	// Only the pods of per_node apps have a target node.
	w.isPerNode = w.pod.Spec.Target != ""
	m.countLeaseUser(w, 1)
	m.forgetUnreadableCheckpoint(uid)

	// The worker adopts its runs from the last list. Without a list it must wait: an empty one would tell it that none
	// of its containers runs.
	if m.unownedRuns != nil {
		runs := slices.Collect(maps.Values(m.unownedRuns[uid]))
		delete(m.unownedRuns, uid)
		w.enqueue(func() { w.setRuns(runs) })
	}

	w.setView = func(v View) {
		m.views.set(uid, v)

		if v.Phase.HasEnded() {
			m.enqueue(func() {}) // wakes Run: in a shutdown, the pods of per_node apps may be waiting for this end
		}
	}
	m.unstarted = append(m.unstarted, w)
}

func (m *Manager) runWorker(ctx context.Context, w *worker) {
	finished := w.run(ctx)
	if finished {
		m.enqueue(func() { m.removeWorker(w) })
	}
}

// removeWorker forgets a pod that has left nothing on the node.
func (m *Manager) removeWorker(w *worker) {
	uid := w.pod.Meta.UID
	delete(m.pods, uid)
	m.countLeaseUser(w, -1)

	// The API server still has the pod. Without this entry, a late update about it would start it again.
	if !w.deleted {
		last := finishedPod{revision: w.status.revision}

		// A withdrawn pod was stopped only because it was not listed. If it comes back, it must run again, so its end
		// is not kept.
		if !w.isWithdrawn {
			last.record = w.record
		}

		m.finished[uid] = last
	}

	close(w.removed)

	m.views.remove(uid)
	m.removeSaved(uid, w.log)
	w.log.Info("pod removed from the node")

	if w.returned != nil {
		delete(m.finished, uid)
		m.setPod(*w.returned, w.returned.Meta.Revision)
	}
}

// removeSaved deletes what the disk has of a pod for the next agent.
func (m *Manager) removeSaved(uid string, log hclog.Logger) {
	if m.cfg.Contents != nil {
		if err := m.cfg.Contents.Remove(uid); err != nil {
			log.Error("encrypted configs and secrets of the pod not removed", "error", err)
		}
	}

	if err := m.cfg.Store.Delete(uid); err != nil {
		log.Error("checkpoint not removed", "error", err)
	}
}

// forgetUnreadableCheckpoint ends the wait for a pod that has got a worker, or was removed.
func (m *Manager) forgetUnreadableCheckpoint(uid string) {
	if m.unreadableCheckpoints[uid] {
		delete(m.unreadableCheckpoints, uid)
		m.addLeaseUsers(-1)
	}
}

// countLeaseUser adds n to the number of pods that need the run lease, if the pod does.
func (m *Manager) countLeaseUser(w *worker, n int) {
	if w.needsLease {
		m.addLeaseUsers(n)
	}
}

func (m *Manager) addLeaseUsers(n int) {
	if m.cfg.NeedLease == nil {
		return
	}

	needed := m.leaseUsers > 0
	m.leaseUsers += n
	if needed != (m.leaseUsers > 0) {
		m.cfg.NeedLease(m.leaseUsers > 0)
	}
}
