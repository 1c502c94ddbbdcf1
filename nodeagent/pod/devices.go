package pod

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// deviceTimeout is how long a pod waits on its node for devices. After a boot, the driver and its CDI file come later
// than the agent. If they never do, the pod must fail, or it would not be replaced on another node.
const deviceTimeout = 2 * time.Minute

// FailDevice ends a pod, because one of its devices has vanished.
func (m *Manager) FailDevice(uid, message string) {
	m.enqueue(func() {
		if w := m.pods[uid]; w != nil {
			w.enqueue(func() { w.observed.LostDevice = message })
		}
	})
}

func (w *worker) needsDevices(s plan.Step) bool {
	return s.Container == api.MainContainer && len(w.pod.Spec.Devices) > 0
}

// assignDevices adds the pod's devices to its main container.
func (w *worker) assignDevices(s plan.Step, c *runtime.Container) error {
	if !w.needsDevices(s) {
		return nil
	}

	err := w.cfg.Devices.Assign(c, w.pod.Spec.Devices)

	switch {
	case err == nil:
		w.lacksDevicesSince = time.Time{}
		return nil
	case w.lacksDevicesSince.IsZero():
		w.lacksDevicesSince = time.Now()
	case time.Since(w.lacksDevicesSince) >= deviceTimeout:
		w.observed.LostDevice = fmt.Sprintf("got no devices within %s: %s", deviceTimeout, err)
	}

	return fmt.Errorf("%w: %w", plan.ErrNoDevices, err)
}

// startWithDevices starts a container. If it was created with devices that do not belong to the pod, it is removed
// instead, and the error is runtime.ErrNotFound. The next plan then creates it again.
func (w *worker) startWithDevices(ctx context.Context, s plan.Step) (runtime.Status, error) {
	id := w.runID(s)

	if w.needsDevices(s) {
		created, err := w.cfg.Runtime.Status(ctx, id)
		if err != nil {
			return created, err
		}

		if !w.cfg.Devices.CanStart(created) {
			return created, cmp.Or(w.cfg.Runtime.Remove(ctx, id), runtime.ErrNotFound)
		}
	}

	unmount, err := w.cfg.Storage.MountHostPaths(&w.pod, s.Container)
	defer unmount()

	if err != nil {
		return runtime.Status{}, err
	}

	return w.cfg.Runtime.Start(ctx, id)
}
