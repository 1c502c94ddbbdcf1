//go:build linux

package backup

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/slots"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

const (
	requestTimeout = 10 * time.Second
	// progressInterval is how often progress alone is worth a write of the status.
	progressInterval = 2 * time.Second
	// startInterval is how often the first backup checks whether its app has started.
	startInterval = time.Second
	// maxSleep makes a worker notice a change of the clock.
	maxSleep = time.Minute
)

// Config has what backups need of their node.
type Config struct {
	Node   string
	BootID string
	Client *client.Client
	Store  *volume.Store
	Cgroup string // parent of the cgroups of restic
	RunDir string
	// Cluster returns the addresses to which restic must not connect.
	Cluster func() egress.Cluster
	// BeforeCopy runs before_copy of a volume.
	BeforeCopy func(context.Context, *api.Volume) error
	// IsStarting reports whether the app that writes to a volume has yet to finish its start.
	IsStarting func(context.Context, *api.Volume) bool
	Log        hclog.Logger
}

// Keeper makes the backups and restores of a node. Use New.
type Keeper struct {
	cfg  Config
	wake wait.Signal

	// Each kind of task has its own limit of concurrency. Pods wait for a restore, so a restore must not queue behind
	// backups, which may take hours.
	backupSlots  slots.Pool
	restoreSlots slots.Pool
	checkSlots   slots.Pool

	clock *clock.Watch

	mu      sync.Mutex
	volumes map[string]*api.Volume // by the ID of their data
	workers map[api.Ref]*worker
}

// New returns a Keeper. Nothing happens until Run.
// A namespace may fill a pool of slots without blocking others: one that holds no slot always gets one.
func New(cfg Config) *Keeper {
	return &Keeper{
		cfg:          cfg,
		clock:        clock.NewWatch(),
		wake:         wait.NewSignal(),
		workers:      map[api.Ref]*worker{},
		backupSlots:  slots.Pool{Size: 2, PerNamespace: 2},
		checkSlots:   slots.Pool{Size: 2, PerNamespace: 2},
		restoreSlots: slots.Pool{Size: 2, PerNamespace: 2},
	}
}

// SetVolumes replaces the volumes of the node. It does not block.
func (k *Keeper) SetVolumes(all []*api.Volume) {
	volumes := map[string]*api.Volume{}
	for _, v := range all {
		if v.Status.Node == k.cfg.Node && !v.Meta.IsDeleting() {
			volumes[api.VolumeDataID(v)] = v
		}
	}

	k.mu.Lock()
	defer k.mu.Unlock()

	k.volumes = volumes
	k.wake.Notify()
}

// Run runs a worker for each volume until ctx ends.
func (k *Keeper) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()

	// Each task mounts a cache for restic below this directory. A crash of the agent leaves those mounts behind.
	if _, err := mounts.Unmount(k.cacheDir()); err != nil {
		k.cfg.Log.Warn("caches of interrupted backups not removed", "error", err)
	}

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-k.wake:
		}

		k.mu.Lock()
		maps.DeleteFunc(k.workers, func(_ api.Ref, w *worker) bool { return w.hasEnded.Load() })

		for _, w := range k.workers {
			w.setVolume(k.volumes[w.id])
		}

		// A volume that comes back, or has other data, gets its next worker when the previous one has ended. The restic
		// of each would take the locks of the other for stale.
		for _, v := range k.volumes {
			if k.workers[api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name)] == nil {
				w := k.newWorker(v)
				k.workers[w.ref] = w

				running.Go(func() { w.run(ctx) })
			}
		}

		k.mu.Unlock()
	}
}

// worker runs the tasks of one volume, one at a time: backups, restores, and checks for existing backups. Tasks change
// the status in memory, and reportChanges sends it to the API server.
type worker struct {
	*Keeper
	id  string // of the data
	ref api.Ref
	log hclog.Logger

	volumeChanged wait.Signal
	statusChanged wait.Signal
	hasEnded      atomic.Bool

	state      sync.Mutex  // protects the fields below
	volume     *api.Volume // nil for good once it has left the node
	status     api.BackupStatus
	progressAt time.Time // when progress last caused a report
	cancelTask func()
}

func (k *Keeper) newWorker(v *api.Volume) *worker {
	status := v.Status.Backup
	status.ID = api.VolumeDataID(v)
	ref := api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name)

	return &worker{
		Keeper:        k,
		id:            status.ID,
		ref:           ref,
		log:           k.cfg.Log.With("ref", ref),
		volumeChanged: wait.NewSignal(),
		statusChanged: wait.NewSignal(),
		volume:        v,
		status:        status,
		cancelTask:    func() {},
	}
}

// setVolume takes in the latest state of the volume, or nil. It interrupts a task that no longer fits.
func (w *worker) setVolume(v *api.Volume) {
	w.state.Lock()
	defer w.state.Unlock()

	if w.volume == nil || w.volume == v {
		return
	}

	// A move to another node stops the pods for its last round of copying. That round would wait for a running backup,
	// and so prolong the downtime.
	if v == nil || v.Status.Move.HoldsPods() || !haveSameTask(w.volume, v) {
		w.cancelTask()
	}

	w.volume = v
	w.volumeChanged.Notify()
}

// haveSameTask reports whether a task that has begun with one state of a volume may continue with another.
func haveSameTask(was, now *api.Volume) bool {
	// The task of a volume without data is a restore. The status shows the data before the restore ends, and that
	// change must not cancel it. Only another source does.
	if !was.Status.Data.HasExisted() {
		isSameSource := reflect.DeepEqual(was.Effective.From, now.Effective.From)
		isSameAttempt := api.FindCopyAttempt(was) == api.FindCopyAttempt(now)

		return now.Status.Data.HasExisted() || (isSameSource && isSameAttempt)
	}

	// A backup is cancelled only if its repository (To) has changed or is no longer declared.
	return api.Deref(was.Effective.Backup).To == api.Deref(now.Effective.Backup).To
}

func (w *worker) read() (*api.Volume, api.BackupStatus) {
	w.state.Lock()
	defer w.state.Unlock()

	return w.volume, w.status
}

// run runs tasks until ctx ends or the volume leaves the node.
func (w *worker) run(ctx context.Context) {
	// This wakes the Keeper after hasEnded is set, so that it starts a new worker if the volume has come back.
	defer w.wake.Notify()
	defer w.hasEnded.Store(true)

	var reporter sync.WaitGroup
	defer reporter.Wait()

	ctx, stop := context.WithCancel(ctx)
	defer stop()

	reporter.Go(func() { w.reportChanges(ctx) })

	for ctx.Err() == nil {
		taskCtx, cancel := context.WithCancel(ctx)

		// cancelTask is set before the volume is read, so that setVolume can cancel the task for any later change.
		w.state.Lock()
		w.cancelTask = cancel
		w.state.Unlock()

		v, status := w.read()
		if v == nil || !v.Effective.Backup.IsEnabled() {
			w.cleanUpBackups(status)
		}

		if v == nil {
			cancel()
			return
		}

		w.runOrWait(taskCtx, v, status)
		cancel()
	}
}

// runOrWait runs the task that is due, or waits until one may be.
func (w *worker) runOrWait(ctx context.Context, v *api.Volume, status api.BackupStatus) {
	now := api.Now()
	next, due := planTask(v, status, w.cfg.BootID, now)

	if next == taskBackup {
		due = awaitClock(due, now, time.Since(w.clock.SetAt()))
	}

	var timeout <-chan time.Time

	switch {
	case next == taskNone:
	case due.After(now):
		timeout = time.After(min(due.Sub(now), maxSleep))
	case next == taskCheck:
		w.checkBackups(ctx, v)
		return
	case next == taskBackup && status.Run.StartedAt.IsZero() && getRequest(v) == "" && w.cfg.IsStarting(ctx, v):
		// The first backup would be the only one until the next scheduled one, and have a half-created database.
		timeout = time.After(startInterval)
	case next == taskBackup || next == taskReadBack:
		isRequested := status.Run.Request != getRequest(v)
		backUp := func(a attempt, ctx context.Context, v *api.Volume) error {
			return a.backUp(ctx, v, next, isRequested)
		}
		w.runTask(ctx, v, &w.backupSlots, selectBackup, api.ReasonBackupFailed, backUp)

		return
	case w.hasData():
		// A restore is due, but must not replace data that the node has. Wait until the agent reports the data.
		timeout = time.After(maxSleep)
	case api.FindCopyAttempt(v).DataID != "":
		w.runTask(ctx, v, &w.restoreSlots, selectRestore, api.ReasonRestoreFailed, attempt.takeAnonymized)
		return
	default:
		w.runTask(ctx, v, &w.restoreSlots, selectRestore, api.ReasonRestoreFailed, attempt.restore)
		return
	}

	select {
	case <-ctx.Done():
	case <-w.volumeChanged:
	case <-timeout:
	}
}

// cleanUpBackups deletes the shadow, the point-in-time copy of the volume that backups read. It also withdraws the
// report of a backup that is no longer declared.
func (w *worker) cleanUpBackups(status api.BackupStatus) {
	if err := w.cfg.Store.RemoveShadow(w.id); err != nil {
		w.log.Warn("shadow of a volume not removed", "error", err)
	}

	if !status.Run.StartedAt.IsZero() {
		w.update(func(st *api.BackupStatus) { st.Run = api.BackupRun{} })
	}
}

func selectBackup(st *api.BackupStatus) *api.BackupRun  { return &st.Run }
func selectRestore(st *api.BackupStatus) *api.BackupRun { return &st.Restore }

// attempt is a backup or restore in progress.
type attempt struct {
	*worker
	selectRun func(*api.BackupStatus) *api.BackupRun
}

// problem is an error with another reason than the usual one of its task.
type problem struct {
	error
	reason api.Reason
}

// runTask runs a task when the node has room for it, and reports its result. An interrupted one stays queued.
func (w *worker) runTask(
	ctx context.Context, v *api.Volume, pool *slots.Pool, selectRun func(*api.BackupStatus) *api.BackupRun,
	failure api.Reason, do func(attempt, context.Context, *api.Volume) error,
) {
	a := attempt{worker: w, selectRun: selectRun}
	a.updateRun(func(run *api.BackupRun) {
		next := api.BackupRun{
			Request:    getRequest(v),
			Generation: v.Meta.Generation,
			StartedAt:  api.Now(),
			Step:       api.StepQueued,
		}

		// The problem stays until it is solved, or the volume is corrected. That of a copy belongs to its attempt.
		isNewAttempt := api.IsPendingCopy(v) && run.Request != next.Request
		if run.Generation == next.Generation && !isNewAttempt {
			next.Reason = run.Reason
			next.Message = run.Message
		}

		*run = next
	})

	release, err := pool.Acquire(ctx, w.ref.Namespace, nil)
	if err == nil {
		a.setStep(api.StepConnecting)
		err = do(a, ctx, v)

		release()
	}

	if err != nil && ctx.Err() != nil {
		a.setStep(api.StepQueued)
		return
	}

	a.finish(err, failure)
}

func (a attempt) finish(err error, failure api.Reason) {
	special, _ := errors.AsType[problem](err)

	if err != nil {
		a.log.Warn("backup or restore failed", "error", err)
	}

	a.updateRun(func(run *api.BackupRun) {
		run.EndedAt = api.Now()
		run.Step = ""
		run.DoneBytes = 0
		run.TotalBytes = 0
		run.Reason = ""
		run.Message = ""

		if err != nil {
			run.Reason = cmp.Or(special.reason, failure)
			run.Message = err.Error()
		}
	})
}

func (a attempt) updateRun(change func(*api.BackupRun)) {
	a.update(func(st *api.BackupStatus) { change(a.selectRun(st)) })
}

func (a attempt) setStep(step api.BackupStep) {
	a.updateRun(func(run *api.BackupRun) {
		run.Step = step
		run.DoneBytes = 0
		run.TotalBytes = 0
	})
}

// setProgress does not block, because it is also called while the volume is frozen.
func (a attempt) setProgress(done, total int64) {
	a.state.Lock()
	defer a.state.Unlock()

	run := a.selectRun(&a.status)
	run.DoneBytes = done
	run.TotalBytes = total

	if time.Since(a.progressAt) >= progressInterval {
		a.progressAt = time.Now()
		a.statusChanged.Notify()
	}
}

func (w *worker) update(change func(*api.BackupStatus)) {
	w.state.Lock()
	defer w.state.Unlock()

	change(&w.status)
	w.statusChanged.Notify()
}

// reportChanges writes the latest status after each change, until ctx ends.
func (w *worker) reportChanges(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.statusChanged:
		}

		client.Retry(ctx, w.report, func(err error, _ bool) {
			w.log.Debug("status of backups not written; retrying", "error", err)
		})
	}
}

func (w *worker) report(ctx context.Context) error {
	v, status := w.read()
	if v == nil {
		return nil
	}

	return w.putPart(ctx, v, "backup", api.VolumeStatus{Backup: status})
}

func (w *worker) putPart(ctx context.Context, v *api.Volume, part string, status api.VolumeStatus) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	_, err := client.Of(w.cfg.Client, api.Volumes).PutPart(ctx, &api.Volume{Meta: v.Meta, Status: status}, part)

	return err
}

// recordEvent logs an event of the volume, and sends it if a server answers.
func (w *worker) recordEvent(ctx context.Context, event api.Event) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	w.log.Info(event.Reason.Words(), "message", event.Message)
	_ = w.cfg.Client.RecordEvent(ctx, w.ref, event) // the log has it
}
