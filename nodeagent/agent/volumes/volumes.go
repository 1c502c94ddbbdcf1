// Package volumes keeps the volumes on a node's disk as the cluster declares them, reports them, and decides whether a
// pod may mount one (decision 58). Package volume does the work on the disk.
package volumes

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/locks"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/move"
)

// Storage has the node's volumes and prepares the mounts of its pods. It decides nothing: Mount mounts the
// data with the IDs in the pod, and fails if that does not exist.
type Storage interface {
	pod.Storage
	move.Storage
	// FreeSpace returns the bytes that further volumes can take.
	FreeSpace() (int64, error)
	// ListVolumes returns the IDs under which the node has data of volumes, in order.
	ListVolumes() ([]string, error)
	// Inspect returns what the node has under an ID.
	Inspect(id string) (volume.State, error)
	// Create creates an empty volume of size bytes durably.
	Create(id string, label volume.Label, size int64) error
	// SetLabel replaces the label of a volume durably.
	SetLabel(id string, label volume.Label) error
	// Resize grows a volume on this node to its declared size and returns its actual
	// size. The size is 0 if the volume is not on this node.
	Resize(ctx context.Context, v *api.Volume) (size int64, err error)
	// Trim frees the unused space within data that belongs to no volume, unless pods still use it.
	Trim(ctx context.Context, id string) error
	// Remove deletes the data of a volume. A missing volume is not an error.
	Remove(ctx context.Context, id string) error
}

const (
	// checkInterval is how often the volumes on the disk are compared with those of the cluster.
	checkInterval = 10 * time.Second
	// retryInterval replaces it while a volume differs from its declaration. A volume may grow only
	// after its last pod has stopped.
	retryInterval = 2 * time.Second
	// requestTimeout limits each request. After it, a starting pod stops waiting for a server's answer, and uses
	// the data on the node if a server has confirmed that before.
	requestTimeout = 5 * time.Second
)

// retryCost is the delay after a failed resize or removal, as a multiple of the time that the attempt took, up to
// maxRetryDelay. It keeps repeated checks of a large file system from occupying the node's disk.
const (
	retryCost     = 20
	maxRetryDelay = 10 * time.Minute
)

// Reconciler keeps the node's volumes as declared, and reports them. It is the Storage of pods, and
// decides in Mount whether a volume may be created.
//
// The disk has the data of each volume under an ID (api.VolumeDataID), with a label that names the volume. Data is
//   - new from its creation until a server knows of it. No pod has used it yet;
//   - sealed while it is set aside as the source of a move to another node;
//   - orphaned if it belongs to no volume of the cluster. It is kept until a user gives it up.
type Reconciler struct {
	Storage
	node   string
	client *client.Client
	moves  *move.Manager
	log    hclog.Logger

	notify        func([]*api.Volume)
	failPods      func(id, message string)
	checksBackups bool

	locks       locks.Set // by ID
	wake        wait.Signal
	isReportDue atomic.Bool        // the server needs the list of volumes, even if that has not changed
	reported    []api.StoredVolume // belongs to Run
	freeBytes   int64              // bytes that were reported last; belongs to Run
}

// Config of a Reconciler.
type Config struct {
	Node    string
	Client  *client.Client
	Storage Storage
	Moves   *move.Manager
	// Changed is called with all volumes of the node whenever one changes. May be nil.
	Changed func([]*api.Volume)
	// FailPods ends the pods that use the data with an ID.
	FailPods func(id, message string)
	// ChecksBackups is true if the node reports api.BackupCheck. Mount then waits for that check.
	ChecksBackups bool
	Log           hclog.Logger
}

// New returns a Reconciler. It can mount at once, and reports once it runs.
func New(cfg Config) *Reconciler {
	return &Reconciler{
		Storage:       cfg.Storage,
		node:          cfg.Node,
		client:        cfg.Client,
		moves:         cfg.Moves,
		log:           cfg.Log,
		notify:        cfg.Changed,
		failPods:      cfg.FailPods,
		checksBackups: cfg.ChecksBackups,
		wake:          wait.NewSignal(),
	}
}

// RequestReport makes the reconciler check and report all volumes now.
func (r *Reconciler) RequestReport() {
	r.isReportDue.Store(true)
	r.wake.Notify()
}

// SetReported requests a new report if the cluster's copy of the last one calls for it: the cluster was restored
// (Outdated), or a user has given up data, which is deleted only on the response to a report.
func (r *Reconciler) SetReported(stored api.NodeVolumes) {
	isDeleting := func(v api.StoredVolume) bool { return v.Deleting }
	if stored.Outdated || slices.ContainsFunc(stored.Orphaned, isDeleting) {
		r.RequestReport()
	}
}

// Run resizes and removes the node's volumes as declared until ctx ends. Each pass sends two kinds of report:
// reconcileDue writes the status of each declared volume, and then reportStored lists the data on the disk in the
// status of the node.
func (r *Reconciler) Run(ctx context.Context, changes *stream.Subscription) {
	var watcher sync.WaitGroup
	defer watcher.Wait()

	var declared atomic.Pointer[[]*api.Volume]

	watcher.Go(func() {
		stream.FollowAll(ctx, changes, func(all []*api.Volume) {
			declared.Store(&all)
			r.RequestReport()

			if r.notify != nil {
				r.notify(all)
			}
		})
	})

	timer := time.NewTimer(checkInterval)
	defer timer.Stop()

	retryAt := map[string]time.Time{} // by ID and generation

	for {
		select {
		case <-ctx.Done():
			return
		case <-r.wake:
		case <-timer.C:
		}

		volumes := declared.Load()
		if volumes == nil {
			continue // the first list wakes the loop
		}

		r.reconcileDue(ctx, *volumes, retryAt)

		delay := checkInterval
		if slices.ContainsFunc(*volumes, isOutdated) {
			delay = retryInterval
		}

		if err := r.reportStored(ctx, *volumes); err != nil {
			r.log.Debug("volumes of the node not reported; retrying", "error", err)
			r.isReportDue.Store(true)
			delay = retryInterval
		}

		timer.Reset(delay)
	}
}

// isOutdated reports whether the node has yet to change a volume, or has a problem with it.
func isOutdated(v *api.Volume) bool {
	data := v.Status.Data
	isTooSmall := data.Size.Bytes() < v.Effective.Size.Bytes()

	return v.Meta.IsDeleting() || isTooSmall || data.HasProblem()
}

// reconcileDue reconciles all volumes except those that retryAt still delays after a failure.
func (r *Reconciler) reconcileDue(ctx context.Context, volumes []*api.Volume, retryAt map[string]time.Time) {
	maps.DeleteFunc(retryAt, func(_ string, at time.Time) bool { return !time.Now().Before(at) })

	for _, v := range volumes {
		// A new size or a deletion changes the key, so it does not wait for the delay after an earlier failure.
		key := fmt.Sprint(api.VolumeDataID(v), v.Meta.Generation, v.Meta.IsDeleting())
		if _, isDelayed := retryAt[key]; isDelayed || v.Status.Data.Removed {
			continue
		}

		startedAt := time.Now()
		wasted := r.reconcile(ctx, v) // 0 on success, so that the next pass is not delayed
		retryAt[key] = startedAt.Add(min(retryCost*wasted, maxRetryDelay))
	}
}

// reconcile resizes or removes one volume, and reports its state. It returns the duration of a failed resize or
// removal, and otherwise 0.
func (r *Reconciler) reconcile(ctx context.Context, v *api.Volume) (wasted time.Duration) {
	defer r.locks.Lock(api.VolumeDataID(v))()

	startedAt := time.Now()

	data, err := r.resizeOrRemove(ctx, v)
	if err != nil {
		wasted = time.Since(startedAt)
		data.Reason = api.ReasonNodeError
		data.Message = err.Error()
	}

	if err != nil && data.Message != v.Status.Data.Message { // the status has a failure that lasts
		r.log.Warn("volume not resized or removed; retrying", "ref", v.Ref(), "error", err)
	}

	if data == v.Status.Data {
		return wasted
	}

	if err := r.reportData(ctx, v, data); err != nil && ctx.Err() == nil {
		r.log.Debug("volume status not written; retrying", "ref", v.Ref(), "error", err)
	}

	return wasted
}

// resizeOrRemove changes the data of a volume as declared. It returns the status to report, even if it fails.
func (r *Reconciler) resizeOrRemove(ctx context.Context, v *api.Volume) (api.VolumeData, error) {
	id := api.VolumeDataID(v)
	previous := v.Status.Data
	data := api.VolumeData{ID: id, Size: previous.Size, Restored: previous.Restored}

	if v.Meta.IsDeleting() {
		err := r.removeOwnData(ctx, v)
		data.Removed = err == nil

		return data, err
	}

	// A move may have left a file under this ID. Settle puts it to use or discards it, by the result of the move.
	if err := r.moves.Settle(ctx, id); err != nil {
		return data, err
	}

	st, err := r.Inspect(id)
	if err != nil {
		return data, err
	}

	// A program that ignores failed writes would pass for healthy, and keep the volume from being checked.
	if st.IsBroken {
		r.failPods(id, "volume "+v.Meta.Name+" is read-only after errors of its disk")
	}

	// Report that this node has taken over the copy that the move has made.
	if v.Status.Move.IsCommitted() && !st.IsSealed && st.Exists {
		data.MoveID = v.Status.Move.ID
	}

	switch loss := describeLoss(v, st); {
	case loss != "":
		data.Reason = api.ReasonDataMissing
		data.Message = loss

		return data, nil
	case !st.Exists || st.Label.IsNew || st.IsSealed:
		// There is nothing to resize. Mount creates the data for the first pod and sends its first report, and sealed
		// data is moving to another node. Neither is a copy that a move has brought here, so there is no MoveID to add.
		return previous, nil
	case st.Damage != "":
		data.Size = cmp.Or(data.Size, v.Effective.Size) // an empty size would mean that it has no data yet
		data.Reason = api.ReasonVolumeDamaged
		data.Message = st.Damage

		return data, nil
	}

	size, err := r.Resize(ctx, v)
	data.Size = formatSize(cmp.Or(size, st.Size), v.Effective.Size)

	// If it has just grown, the percentages in st are outdated. They are unknown until the next pass.
	if data.Size == previous.Size || previous.Size == "" {
		data.SpacePercent = chooseUsageToReport(previous.SpacePercent, st.SpacePercent)
		data.InodesPercent = chooseUsageToReport(previous.InodesPercent, st.InodesPercent)
	}

	return data, err
}

// removeOwnData deletes the data of a volume. If the label under its ID names another volume, as when files were put
// back in the wrong place, the data stays and becomes orphaned.
func (r *Reconciler) removeOwnData(ctx context.Context, v *api.Volume) error {
	id := api.VolumeDataID(v)

	// Inspect returns the label even if it cannot reach the data. That error must not block the deletion.
	st, _ := r.Inspect(id)
	if st.Label.NamesOther(v.Meta.Namespace, v.Meta.Name) {
		return nil
	}

	return r.Remove(ctx, id)
}

// chooseUsageToReport returns the current percentage, or the reported one after a small change. That is not worth a
// write, unless the volume is nearly full. 0 means unknown.
func chooseUsageToReport(reported, current int) int {
	const step = 5

	isMinor := max(reported-current, current-reported) < step && max(reported, current) < api.VolumeFullPercent
	if reported > 0 && (isMinor || current == 0) {
		return reported
	}

	return current
}

// reportData writes the state of a volume's data.
func (r *Reconciler) reportData(ctx context.Context, v *api.Volume, data api.VolumeData) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	updated := *v
	updated.Status.Data = data

	_, err := client.Of(r.client, api.Volumes).PutPart(ctx, &updated, "data")

	return err
}

// reportStored sends the list of all data on the disk if the server may need it. The response names the orphaned data.
// reportStored deletes that if a user has given it up, and otherwise trims it.
func (r *Reconciler) reportStored(ctx context.Context, declared []*api.Volume) error {
	stored, err := r.listStored(ctx, declared)
	if err != nil {
		return err
	}

	free := r.chooseFreeSpaceToReport()

	isDue := r.isReportDue.Swap(false)
	if !isDue && slices.Equal(stored, r.reported) && free == r.freeBytes {
		return nil
	}

	requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	// The request lists all data as orphaned. The server leaves out what belongs to its volumes, and returns the rest.
	node := &api.Node{Meta: api.Meta{Name: r.node}}
	node.Status.Volumes.Orphaned = stored

	if free > 0 {
		node.Status.Volumes.Free = formatSize(free, "")
	}

	node, err = client.Of(r.client, api.Nodes).PutPart(requestCtx, node, "volumes")
	if err != nil {
		return err
	}

	r.reported = stored
	r.freeBytes = free

	for _, orphan := range node.Status.Volumes.Orphaned {
		r.isReportDue.Store(true) // poll for Deleting; SetReported is faster, but needs the stream of nodes

		switch {
		case orphan.Deleting:
			r.removeOrphan(ctx, orphan.ID)
		case r.moves.MayCompare(orphan.ID):
		// A move may still compare this data with its copy, and would take the effect of Trim for a mismatch.
		default:
			if err := r.Trim(ctx, orphan.ID); err != nil {
				r.log.Warn("orphaned volume keeps its whole size", "uid", orphan.ID, "error", err)
			}
		}
	}

	return nil
}

// chooseFreeSpaceToReport returns the free bytes. 0 means unknown, so a full disk reports 1 MiB. After a change below
// 5 % or 16 MiB it repeats the last report, because every node would receive the write.
func (r *Reconciler) chooseFreeSpaceToReport() int64 {
	const minReported, minStep, stepDivisor = 1 << 20, 16 << 20, 20

	free, err := r.FreeSpace()
	if err != nil {
		return 0
	}

	isSmallChange := max(free-r.freeBytes, r.freeBytes-free) < max(r.freeBytes/stepDivisor, minStep)
	if isSmallChange && r.freeBytes > 0 {
		return r.freeBytes
	}

	return max(free, minReported)
}

// listStored returns the data on the disk that pods may have used, which is all but the new data. It removes new
// data that the cluster has no use for.
func (r *Reconciler) listStored(ctx context.Context, declared []*api.Volume) (all []api.StoredVolume, err error) {
	ids, err := r.ListVolumes()
	if err != nil {
		return nil, err
	}

	for _, id := range ids {
		if err := r.moves.Settle(ctx, id); err != nil {
			r.log.Debug("file of a move not settled; retrying", "uid", id, "error", err)
		}

		st, err := r.Inspect(id)
		isDeclared := slices.ContainsFunc(declared, func(v *api.Volume) bool { return api.VolumeDataID(v) == id })

		switch {
		case st.Label.IsNew && !isDeclared:
			r.removeRejected(ctx, id)
		case st.Label.IsNew: // its volume exists, so it stays for the first pod
		case st.Exists || err != nil: // what cannot be read may be data, too
			all = append(all, api.StoredVolume{
				ID:        id,
				Namespace: st.Label.Namespace,
				Name:      st.Label.Name,
				Size:      formatSize(st.Size, ""),
				Sealed:    st.IsSealed,
			})
		}
	}

	return all, nil
}

// removeRejected removes a volume that no pod has used, if a server confirms that it belongs to no volume.
func (r *Reconciler) removeRejected(ctx context.Context, id string) {
	defer r.locks.Lock(id)()

	// Inspect again under the lock: Mount may have given the data to a pod since the caller looked.
	st, err := r.Inspect(id)
	if err != nil || !st.Label.IsNew {
		return
	}

	v, err := r.lookup(ctx, st.Label.Namespace, st.Label.Name)

	// The ID changes when a user recreates the volume, adopts other data for it, or accepts an empty volume.
	hasOtherData := err == nil && api.VolumeDataID(v) != id
	if !hasOtherData && !isNotOnNode(err) {
		return
	}

	if err := r.Remove(ctx, id); err != nil {
		r.log.Warn("unused volume not removed; retrying", "uid", id, "error", err)
	}
}

// removeOrphan deletes an orphaned volume that a user has given up, once its pods have stopped.
func (r *Reconciler) removeOrphan(ctx context.Context, id string) {
	defer r.locks.Lock(id)()

	// Data that cannot be inspected is removed, too. Remove itself fails if the volume cannot be unmounted.
	if st, err := r.Inspect(id); err == nil && st.IsMounted {
		return
	}

	if err := r.Remove(ctx, id); err != nil {
		r.log.Warn("orphaned volume not removed; retrying", "uid", id, "error", err)
		return
	}

	r.log.Info("orphaned volume removed", "uid", id)
	r.wake.Notify()
}

// formatSize returns a size in the notation of the declaration if both are equal.
func formatSize(size int64, declared api.Memory) api.Memory {
	if size == declared.Bytes() {
		return declared
	}

	if size > 0 && size%(1<<30) == 0 {
		return api.Memory(api.Size(size))
	}

	return api.Memory(fmt.Sprintf("%dMi", size>>20))
}
