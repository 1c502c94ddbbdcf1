package plugins

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

const (
	checkInterval = 5 * time.Second
	// hangTimeout is how long a mount may take to answer. It is long, because a slow store is not a broken one.
	hangTimeout = time.Minute
)

// watch checks the mount of a volume, and releases it when no pod uses it. It ends when there is none.
func (m *Manager) watch(ctx context.Context, v *volume) {
	for wait.Sleep(ctx, checkInterval) == nil && m.keepWatching(v) {
		_, st := m.read(v)
		if len(st.Pods) > 0 {
			if err := m.check(ctx, v); err != nil && ctx.Err() == nil {
				m.cfg.Log.Warn("mount of a volume does not work", "uid", v.id, "error", err)
			}

			continue
		}

		releaseCtx, cancel := context.WithTimeout(ctx, api.DriverTimeout)
		if err := m.releaseUnused(releaseCtx, v); err != nil {
			m.cfg.Log.Debug("volume not unmounted; retrying", "uid", v.id, "error", err)
		}

		cancel()
	}
}

// keepWatching reports whether the volume has a mount. Otherwise its next mount starts another watcher.
func (m *Manager) keepWatching(v *volume) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	v.isWatched = v.mount != nil

	return v.isWatched
}

// check returns an error unless the mount of a volume works. If it is broken, its pods fail.
func (m *Manager) check(ctx context.Context, v *volume) error {
	// current identifies the mount. st is a copy of its fields, which can be read without the lock.
	current, st := m.read(v)

	// The driver has not mounted it yet.
	if st.Dir == "" {
		return nil
	}

	if st.Broken == "" {
		if err := m.probe(ctx, v, current, st); err != nil {
			return err
		}
	}

	// The probe holds no lock and may take a minute, so the volume may have another mount by now.
	latest, st := m.read(v)
	if latest != current || st.Broken == "" {
		return nil
	}

	message := fmt.Sprintf("the mount of volume %s by driver %s is broken: %s", st.Name, st.Volume.Driver, st.Broken)
	for _, uid := range st.Pods {
		m.cfg.FailPod(uid, message)
	}

	return errors.New(message)
}

// probe marks a mount as broken if it is. It returns an error if that is unknown.
func (m *Manager) probe(ctx context.Context, v *volume, current *mount, st mount) error {
	probeCtx, cancel := stall.WithTimeout(ctx, hangTimeout)
	defer cancel()

	state, err := m.cfg.Host.Inspect(probeCtx, st.Dir)

	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil && probeCtx.Err() != nil:
		// The mount hangs. Abort ends only FUSE mounts. Others are not marked as broken, because the kernel's own
		// clients, such as that of NFS, continue when their server is back.
		if !m.cfg.Host.Abort(st.Dir) {
			return fmt.Errorf("the mount of volume %s has not answered for %s", st.Name, hangTimeout)
		}

		m.markBroken(v, current, fmt.Sprintf("it has not answered for %s", hangTimeout))
	case err != nil:
		m.markBroken(v, current, err.Error())
	case state.Device != st.State.Device:
		m.markBroken(v, current, "the driver has replaced it, which running containers do not see")
	default:
		m.mu.Lock()
		current.State = state
		m.mu.Unlock()
	}

	return nil
}

func (m *Manager) markBroken(v *volume, current *mount, why string) {
	if err := m.update(v, current, func() { current.Broken = why }); err != nil {
		m.cfg.Log.Error("record of a mount not written", "uid", v.id, "error", err)
	}
}

// Check returns an error unless all mounts of a pod work. No container may start otherwise: it could get the empty
// directory below a mount that is gone.
func (m *Manager) Check(ctx context.Context, uid string) error {
	for _, v := range m.listVolumesOf(uid) {
		if err := m.check(ctx, v); err != nil {
			return err
		}
	}

	return nil
}

// Abort ends the FUSE connections of a pod that survives SIGKILL. The other pods of these mounts fail.
func (m *Manager) Abort(uid string) {
	for _, v := range m.listVolumesOf(uid) {
		if current, st := m.read(v); st.Dir != "" && m.cfg.Host.Abort(st.Dir) {
			m.markBroken(v, current, "it was aborted, because one of its pods did not end")
		}
	}
}

// IsFull reports whether the volume with an ID had no space left at its last check.
func (m *Manager) IsFull(id string) bool {
	_, seen := m.read(m.getVolume(id))
	return seen.State.IsFull
}

// Usage is how full a volume was at its last check.
type Usage struct {
	Namespace, Name string
	MountState
}

// Usages returns the usage of the volumes whose mounts work.
func (m *Manager) Usages() (all []Usage) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, v := range m.volumes {
		if st := api.Deref(v.mount); st.Dir != "" && st.Broken == "" {
			all = append(all, Usage{Namespace: st.Namespace, Name: st.Name, MountState: st.State})
		}
	}

	return all
}
