package agent

import (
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
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
)

// Storage has the node's volumes and prepares the mounts of its pods.
type Storage interface {
	pod.Storage
	// Resize grows a volume on this node to its declared size and returns its actual
	// size. The size is 0 if the volume is not on this node.
	Resize(ctx context.Context, v *api.Volume) (size int64, err error)
	// Remove deletes the data of a deleted volume. A missing volume is not an error.
	Remove(ctx context.Context, uid string) error
}

// volumeRetryInterval is how often a volume that differs from its declaration is checked.
// A volume is created with its first pod, and may grow only after its last pod has
// stopped.
const volumeRetryInterval = 2 * time.Second

// retryCost is the delay before the next attempt, as a multiple of the duration of the last one.
// It keeps the check of a large file system from occupying the node's disk.
const retryCost = 20

// volumeKeeper keeps the node's volumes as declared.
type volumeKeeper struct {
	node    string
	client  *client.Client
	storage Storage
	log     hclog.Logger
}

// run resizes and removes the node's volumes as declared until ctx ends, and reports
// their state.
func (k volumeKeeper) run(ctx context.Context) {
	var watcher sync.WaitGroup
	defer watcher.Wait()

	var outdated atomic.Pointer[[]*api.Volume]
	outdated.Store(new([]*api.Volume))

	wake := wait.NewSignal()
	watcher.Go(func() {
		followAll(ctx, k.client, api.Volumes, client.By("node", k.node), k.log, func(all []*api.Volume) {
			all = slices.DeleteFunc(all, isVolumeUpToDate)
			outdated.Store(&all)
			wake.Notify()
		})
	})

	timer := time.NewTimer(volumeRetryInterval)
	defer timer.Stop()

	retryAt := map[string]time.Time{} // by UID and generation

	for {
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-timer.C:
		}

		volumes := *outdated.Load()
		k.reconcileDue(ctx, volumes, retryAt)

		if len(volumes) > 0 {
			timer.Reset(volumeRetryInterval)
		}
	}
}

// isVolumeUpToDate reports whether the node has nothing to do about a volume.
func isVolumeUpToDate(v *api.Volume) bool {
	data := v.Status.Data
	isAsDeclared := !v.Meta.IsDeleting() && data.Size == v.Effective.Size && !data.HasProblem()

	return data.Removed || isAsDeclared
}

// reconcileDue reconciles the volumes whose time in retryAt has passed, and updates that time.
func (k volumeKeeper) reconcileDue(ctx context.Context, volumes []*api.Volume, retryAt map[string]time.Time) {
	maps.DeleteFunc(retryAt, func(_ string, at time.Time) bool { return time.Now().After(at) })

	for _, v := range volumes {
		key := fmt.Sprint(v.Meta.UID, v.Meta.Generation, v.Meta.IsDeleting())

		startedAt := time.Now()
		if !startedAt.After(retryAt[key]) {
			continue
		}

		k.reconcile(ctx, v)
		retryAt[key] = time.Now().Add(retryCost * time.Since(startedAt))
	}
}

// resizeOrRemove changes the data of a volume as declared. It returns their state, also with an error.
func (k volumeKeeper) resizeOrRemove(ctx context.Context, v *api.Volume) (api.VolumeData, error) {
	data := api.VolumeData{Size: v.Status.Data.Size}

	if v.Meta.IsDeleting() {
		if err := k.storage.Remove(ctx, v.Meta.UID); err != nil {
			return data, err
		}

		return api.VolumeData{Removed: true}, nil
	}

	size, err := k.storage.Resize(ctx, v)
	if size > 0 {
		data.Size = formatSize(size, v.Effective.Size)
	}

	return data, err
}

// reconcile resizes or removes one volume, and reports its state.
func (k volumeKeeper) reconcile(ctx context.Context, v *api.Volume) {
	data, err := k.resizeOrRemove(ctx, v)
	if err != nil {
		data.Reason = api.ReasonNodeError
		data.Message = err.Error()
		k.log.Warn("volume not resized or removed; retrying", "ref", v.Ref(), "error", err)
	}

	if data == v.Status.Data {
		return
	}

	updated := *v
	updated.Status.Data = data

	_, err = client.Of(k.client, api.Volumes).PutPart(ctx, &updated, "data")
	if err != nil && ctx.Err() == nil {
		k.log.Debug("volume status not written; retrying", "ref", v.Ref(), "error", err)
	}
}

// formatSize returns a size in the notation of the declaration if both are equal.
func formatSize(size int64, declared api.Memory) api.Memory {
	if size == declared.Bytes() {
		return declared
	}

	return api.Memory(fmt.Sprintf("%dMi", size>>20))
}
