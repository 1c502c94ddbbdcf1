package pod

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/facts"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/probe"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// maxStepBackoff is the longest delay before a failed step is retried.
const maxStepBackoff = 5 * time.Second

// worker runs one pod. Its fields belong to the goroutine of run. Other goroutines change them with enqueue.
//
// Each plan has three inputs: pod comes from the API server, observed is what the worker has seen, and record is what
// the node remembers, and saves in a checkpoint for the next agent. A run is one start of a container.
//
// A plan returns a new record and the steps to carry out. If a step sends a signal, that record already lists the
// signal as sent. So it is normally saved after the step, and corrected with Undo if the step is not carried out.
//
// observed.Unknown means that the state of the runs is not known. It is true at first, and after a failed read from the
// runtime. It becomes false when an answer of the runtime leaves staleRuns empty (observeRuns, setRuns).
type worker struct {
	*taskQueue
	cfg        *Config
	log        hclog.Logger
	startSlots chan struct{}  // shared by all workers: limits how many containers start at a time
	async      sync.WaitGroup // goroutines of asynchronous steps

	pod        api.Pod
	record     plan.Record
	observed   plan.Observed
	sandbox    Sandbox
	mounted    map[string]string      // directories on the node, by api.Mount.Source
	staleRuns  map[string]bool        // IDs of runs whose status must be read again
	queues     map[string]probe.Queue // after the last check, by plan.CheckKey; empty unless it timed out
	saved      []byte                 // the last checkpoint
	durable    []byte                 // what a reboot needs of the last checkpoint on disk
	encoded    encodedPod
	stepRetry  retry
	loggedPlan string // the last plan in the debug log

	// refusedSetting is why the sandbox could not be created as declared. The pod then has none.
	refusedSetting error

	lacksDevicesSince time.Time // zero unless the main container waits for devices

	// lenderRemoved is closed when the pod that this one replaces, and whose reserved resources it borrows, has left
	// the node. It is nil if the pod borrows nothing.
	lenderRemoved <-chan struct{}

	// filler copies files of images into the pod's volumes.
	filler      filler
	identity    identityRenewal
	sampler     factSampler
	status      statusReport
	events      eventQueue
	earlyEvents []api.Event // not sent yet: from filler, or from before the API server reported the pod
	setView     func(View)
	firstPullAt time.Time // see runtime.Fetch.Since

	// These fields do not change after the start, so Manager reads them, too.
	name         string
	app          api.Ref
	dataKeys     []string      // identify the pod's ordinal, host directories and volumes
	predecessors []predecessor // pods that, if they are leaving, must be gone before this one starts
	removed      chan struct{} // closed by Manager

	// These fields belong to Manager.
	deleted      bool        // the API server has deleted the pod
	isWithdrawn  bool        // the API server has deleted the pod, or has not listed it for this node
	isLeaving    atomic.Bool // the pod is withdrawn or being deleted; its successors read it
	mayLackImage atomic.Bool // a pull runs, or may have failed
	returned     *api.Pod    // the pod if it was reported again after its withdrawal; it gets the next worker
	needsLease   bool
	isPerNode    bool
}

// retry delays attempts at something that fails.
type retry struct {
	delays   wait.Backoff
	failures int       // in a row
	at       time.Time // of the next attempt
}

// newRetry returns a retry whose delay starts at half a second and doubles up to limit.
func newRetry(limit time.Duration) retry {
	return retry{delays: wait.Backoff{Min: 500 * time.Millisecond, Max: limit}}
}

// reset forgets the failures.
func (r *retry) reset() { *r = newRetry(r.delays.Max) }

// fail counts a failure, and delays the next attempt.
func (r *retry) fail() {
	r.failures++
	r.at = time.Now().Add(r.delays.Next())
}

func newWorker(cfg *Config, startSlots chan struct{}, p api.Pod, record plan.Record) *worker {
	// A record without a phase has not been through a plan yet, so the API server's status is the best one known.
	if record.Status.Phase == "" {
		record.Status = p.Status
	}

	record.BootID = cmp.Or(record.BootID, cfg.BootID)

	// Without a checkpoint, the status that the API server has keeps ready pods ready.
	if record.Containers == nil && p.Status.Ready {
		record.WasReady = true
		record.Containers = map[string]plan.ContainerRecord{}
		for name, c := range p.Status.Containers {
			init := p.Spec.IsInit(name)
			record.Containers[name] = plan.ContainerRecord{
				Attempt:   c.Restarts,
				Healthy:   c.Ready,
				LastExit:  c.Last,
				Start:     plan.CheckResults{Passed: c.Ready},
				Primary:   plan.PrimaryRecord{Since: api.Deref(p.Status.Primary).Since},
				Completed: init && c.State == api.ContainerExited && c.Last != nil && c.Last.Code == 0,
			}
		}
	}

	return &worker{
		taskQueue:  newTaskQueue(),
		cfg:        cfg,
		startSlots: startSlots,
		pod:        p,
		name:       p.Meta.Name,
		app:        api.Apps.Ref(p.Meta.Namespace, p.Spec.App),
		dataKeys:   listDataKeys(&p),
		removed:    make(chan struct{}),
		record:     record,
		log:        cfg.Log.With("ref", p.Ref().String(), "uid", p.Meta.UID),
		staleRuns:  map[string]bool{},
		queues:     map[string]probe.Queue{},
		stepRetry:  newRetry(maxStepBackoff),
		identity:   identityRenewal{retry: newRetry(maxIdentityBackoff)},
		status:     statusReport{retry: newRetry(maxStatusBackoff)},
		sampler: factSampler{
			tracker: facts.NewTracker(record.Status.Facts, time.Now()),
			runs:    map[string]*measuredRun{},
		},
		observed: plan.Observed{
			Facts:       record.Status.Facts,
			Unknown:     true,
			Rebooted:    record.BootID != cfg.BootID,
			IP:          record.Status.IP,
			Runs:        map[string]runtime.Status{},
			Images:      map[string]plan.ImageState{},
			StartErrors: map[string]plan.StartError{},
			LogTails:    map[string][]string{},
			FullMounts:  map[string][]string{},
			DiskUsage:   map[string]runtime.DiskUsage{},
			Checks:      map[string]plan.CheckState{},
		},
	}
}

// run observes, plans and acts until nothing of the pod is left, and then returns true. If agentCtx ends before, it
// returns false, and the containers keep running.
func (w *worker) run(agentCtx context.Context) (finished bool) {
	defer w.async.Wait()

	ctx, cancel := context.WithCancel(agentCtx)
	defer cancel()

	timer := time.NewTimer(time.Hour)
	defer timer.Stop()

	for ctx.Err() == nil {
		w.observe(ctx)

		next := plan.Compute(&w.pod, w.record, w.observed, time.Now())
		w.logPlan(&next)
		w.acceptPlan(&next)

		// Events are sent with agentCtx, so that the last ones, which explain the end of the pod, are not cancelled.
		w.updateView()
		w.reportEvents(agentCtx, next.Events)
		w.reportStatus(ctx)

		if next.Finished {
			w.recordLogOwner() // notes next to the logs when the pod has left the node
			return true
		}

		progress := w.carryOut(ctx, next.Steps)
		w.saveCheckpoint()

		if progress {
			continue
		}

		w.renewIdentity(ctx, &next)
		w.requeueRetries(&next)
		timer.Reset(time.Until(next.RequeueAt))
		w.waitForNextPlan(ctx, timer.C)
	}

	return false
}

// waitForNextPlan returns when something has changed, or a plan is due. Meanwhile it samples the pod's facts, which
// costs much less than a plan.
func (w *worker) waitForNextPlan(ctx context.Context, planDue <-chan time.Time) {
	for {
		var sampleDue <-chan time.Time
		if w.isSampled() {
			sampleDue = time.After(time.Until(w.sampler.tracker.NextSampleAt()))
		}

		select {
		case <-ctx.Done():
		case <-w.wake:
		case <-planDue:
		case <-w.lenderRemoved:
			w.lenderRemoved = nil // the pod no longer borrows, and updateView publishes that
		case <-sampleDue:
			if hasChanged := w.sampleFacts(time.Now()); !hasChanged {
				continue
			}
		}

		return
	}
}

// observe brings the observed state up to date.
func (w *worker) observe(ctx context.Context) {
	w.runTasks()
	w.observeRuns(ctx)
	w.observeImages(ctx)

	if w.cfg.Services != nil {
		ports := w.cfg.Services.ListTargets(&w.pod)
		w.sampler.isDue = w.sampler.isDue || !slices.Equal(ports, w.sampler.targets)
		w.sampler.targets = ports
		w.observed.ServicePorts = selectAwaitedPorts(&w.pod, ports)
		w.observed.Spared = w.cfg.Services.IsSpared(&w.pod)
	}

	// The plan that records an exit must have the facts of that moment, for its cause.
	if w.sampler.isDue && w.isSampled() {
		w.sampleFacts(time.Now())
	}

	if w.cfg.Lease != nil {
		w.observed.Lease.Term, w.observed.Lease.Remaining = w.cfg.Lease()
	}
}

// logPlan writes a plan to the debug log if it differs from the previous one.
func (w *worker) logPlan(next *plan.Plan) {
	if !w.log.IsDebug() {
		return
	}

	if line := next.LogLine(); line != w.loggedPlan {
		w.log.Debug("new plan", "plan", line)
		w.loggedPlan = line
	}
}

// acceptPlan makes the record of a plan the current one, and clears the observations that it has handled.
func (w *worker) acceptPlan(next *plan.Plan) {
	hasNewLeaseTerm := w.record.LeaseTerm != next.Record.LeaseTerm
	hasJustEnded := w.record.Status.EndedAt.IsZero() && !next.Record.Status.EndedAt.IsZero()
	w.record = next.Record

	// A process that survives SIGKILL may hang on the mount of a volume driver.
	if w.record.Status.Reason == api.ReasonUnkillable {
		w.cfg.Drivers.Abort(w.pod.Meta.UID)
	}

	// The logs must have the time of the end before it is reported: the pod may then be removed at once.
	if hasJustEnded {
		w.recordLogOwner()
	}

	// The record is saved before it is reported. With an unsent signal, run saves it after the steps instead, so that
	// the next agent sends the signal if this one dies first. A new lease term cannot wait for that: it must be on disk
	// before a container depends on it.
	hasUnsentSignal := slices.ContainsFunc(next.Steps, plan.Step.IsRecorded)
	if !hasUnsentSignal || hasNewLeaseTerm {
		w.saveCheckpoint()
	}

	// A reboot or a new sandbox must restart the containers only once. This plan has handled them, unless the state of
	// the runs was unknown.
	if !w.observed.Unknown {
		w.observed.SandboxRecreated = false
		w.observed.Rebooted = false
		w.record.BootID = w.cfg.BootID
	}
}

// requeueRetries makes the next plan due when a failed step or status write is retried, and within an hour.
func (w *worker) requeueRetries(next *plan.Plan) {
	next.Requeue(time.Now().Add(time.Hour))

	if w.stepRetry.failures > 0 {
		next.Requeue(w.stepRetry.at)
	}

	if w.status.pending {
		next.Requeue(w.nextStatusAt())
	}
}

// carryOut applies steps, unless the delay after a failed step is not over. It reports
// whether the observed state has changed, so that another plan is due.
func (w *worker) carryOut(ctx context.Context, steps []plan.Step) (progress bool) {
	if time.Now().Before(w.stepRetry.at) {
		w.record.Undo(steps)
		return false
	}

	done, progress, err := w.applySteps(ctx, steps)

	w.record.Undo(steps[done:])

	if err != nil && ctx.Err() == nil {
		w.stepRetry.fail()
		w.observed.SetStepError(err, time.Now())
		w.log.Warn("step failed; retrying", "error", err, "failures", w.stepRetry.failures)

		return false
	}

	// The status still has the previous error, which only another plan removes.
	recovered := w.observed.StepError != ""
	w.stepRetry.reset()
	w.observed.ClearStepError()

	return progress || recovered
}

// updateView publishes the pod's state for logs, exec and metrics.
func (w *worker) updateView() {
	v := View{
		Ref:        w.pod.Ref(),
		UID:        w.pod.Meta.UID,
		Revision:   w.pod.Spec.Revision,
		CreatedAt:  w.pod.Meta.CreatedAt,
		App:        w.pod.Spec.App,
		Job:        w.pod.Spec.Job,
		IP:         w.record.Status.IP,
		Phase:      w.record.Status.Phase,
		Containers: map[string]Run{},
		pod:        new(w.pod),
	}
	if w.observed.SandboxReady && w.refusedSetting == nil {
		v.sandbox = new(w.describeSandbox())
	}

	for name, c := range w.pod.Spec.All() {
		v.Images = append(v.Images, w.findImageName(c.Image))
		if img := w.observed.Images[c.Image]; img.Present {
			v.present = append(v.present, img.Image)
		}

		record := w.record.Containers[name]
		id := plan.RunID(v.UID, name, record.Attempt)
		v.Containers[name] = Run{
			Held:      w.isHeld(name),
			ID:        id,
			Image:     c.Image,
			Attempt:   record.Attempt,
			Borrowing: w.lenderRemoved != nil,
			Completed: record.Completed,
			Running:   w.observed.Runs[id].State == runtime.Running,
			OOMKills:  w.record.OOMKills[name].Total,

			PID:         w.observed.Runs[id].PID,
			Memory:      c.Memory,
			MemoryLimit: api.Deref(c.Limits).Memory,
		}
	}

	w.setView(v)
}

// observeRuns reads the status of the runs that may have changed.
func (w *worker) observeRuns(ctx context.Context) {
	for _, id := range slices.Sorted(maps.Keys(w.staleRuns)) {
		st, err := w.cfg.Runtime.Status(ctx, id)
		switch {
		case errors.Is(err, runtime.ErrNotFound):
			delete(w.observed.Runs, id)
		case err != nil:
			w.observed.Unknown = true
			w.log.Debug("container runtime does not answer", "container", id, "error", err)

			return
		default:
			w.setRun(st)
		}

		delete(w.staleRuns, id)

		// This is inside the loop because only an answer shows that the runtime works. Without stale runs, it is not
		// asked.
		if len(w.staleRuns) == 0 {
			w.observed.Unknown = false
		}
	}
}

// setRun stores the status of a run. If the run has just ended, it also stores the end of
// the log and which mounts were full.
func (w *worker) setRun(st runtime.Status) {
	name := st.Labels[plan.LabelContainer]
	if old := w.observed.Runs[st.ID]; st.State == runtime.Exited && old.State != runtime.Exited {
		w.observed.FullMounts[name] = w.fullMounts(name, withHostDirs)
		if w.cfg.Logs != "" {
			path := LogPath(w.cfg.logDir(&w.pod), name, plan.AttemptOf(st.Labels))
			w.observed.LogTails[name] = w.cfg.readLogTail(&w.pod, name, path)
		}
	}

	w.trackRun(st)
	w.observed.Runs[st.ID] = st
}

// setRuns takes in a list of all runs of the pod. The list may be older than what was
// observed of a single run, so runs that differ are read again.
func (w *worker) setRuns(runs []runtime.Status) {
	// The first list is taken as it is, because there is no newer observation that it could overwrite.
	first := w.observed.Unknown && len(w.observed.Runs) == 0
	listed := map[string]bool{}
	for _, st := range runs {
		listed[st.ID] = true
		switch old, ok := w.observed.Runs[st.ID]; {
		case first:
			w.setRun(st)
		case !ok || old.State != st.State || old.PID != st.PID || old.OOMKills != st.OOMKills:
			w.staleRuns[st.ID] = true
		}
	}

	for id := range w.observed.Runs {
		if !listed[id] {
			w.staleRuns[id] = true
		}
	}

	if len(w.staleRuns) == 0 {
		w.observed.Unknown = false
	}
}
