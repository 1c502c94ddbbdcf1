package agent

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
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

// retryCost is how many times the duration of an attempt the next one is delayed. So the
// check of a large file system does not keep the node's disk busy.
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
	var mu sync.Mutex
	volumes := map[string]*api.Volume{} // by UID
	wake := make(chan struct{}, 1)
	change := func(f func()) {
		mu.Lock()
		f()
		mu.Unlock()

		select {
		case wake <- struct{}{}:
		default:
		}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		follow(ctx, k.client, api.Volumes, client.By("node", k.node), k.log,
			func(all []*api.Volume) {
				change(func() {
					clear(volumes)

					for _, v := range all {
						volumes[v.Meta.UID] = v
					}
				})
			},
			func(ev api.WatchEvent[*api.Volume]) {
				change(func() {
					switch ev.Type {
					case api.EventPut:
						volumes[ev.Object.Meta.UID] = ev.Object
					case api.EventDelete:
						delete(volumes, ev.Object.Meta.UID)
					}
				})
			})
	})
	retryAt := map[string]time.Time{} // by UID and generation
	timer := time.NewTimer(volumeRetryInterval)
	defer timer.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-timer.C:
		}

		mu.Lock()

		var all []*api.Volume
		for _, v := range volumes {
			data := v.Status.Data
			if !data.Removed && (v.Meta.IsDeleting() || data.Size != v.Effective.Size || data.HasProblem()) {
				all = append(all, v)
			}
		}

		mu.Unlock()
		maps.DeleteFunc(retryAt, func(_ string, at time.Time) bool { return time.Now().After(at) })

		for _, v := range all {
			key := fmt.Sprint(v.Meta.UID, v.Meta.Generation, v.Meta.IsDeleting())
			if startedAt := time.Now(); startedAt.After(retryAt[key]) {
				k.reconcile(ctx, v)
				retryAt[key] = time.Now().Add(retryCost * time.Since(startedAt))
			}
		}

		if len(all) > 0 {
			timer.Reset(volumeRetryInterval)
		}
	}
}

// reconcile resizes or removes one volume, and reports its state.
func (k volumeKeeper) reconcile(ctx context.Context, v *api.Volume) {
	data := api.VolumeData{Size: v.Status.Data.Size}
	var err error
	if v.Meta.IsDeleting() {
		if err = k.storage.Remove(ctx, v.Meta.UID); err == nil {
			data = api.VolumeData{Removed: true}
		}
	} else {
		var size int64
		if size, err = k.storage.Resize(ctx, v); size > 0 {
			data.Size = formatSize(size, v.Effective.Size)
		}
	}

	if err != nil {
		data.Reason = api.ReasonNodeError
		data.Message = err.Error()
		k.log.Warn("volume not resized or removed; retrying", "ref", v.Ref(), "error", err)
	}

	if data == v.Status.Data {
		return
	}

	o := *v
	o.Status.Data = data
	if _, err := client.Of(k.client, api.Volumes).PutPart(ctx, &o, "data"); err != nil && ctx.Err() == nil {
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
