package pod

import (
	"context"
	"maps"
	"path"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Drivers gives access to the CSI drivers that run as pods on the node, and to the volumes that they have mounted. It
// sets nothing up: Storage.Mount creates a pod's directories and mounts beforehand. uid is the UID of a pod.
type Drivers interface {
	// DirsOf returns the directories of a driver's pod: for its socket, and for the volumes that it mounts.
	DirsOf(uid string) (socket, mounts string)
	// KeepsIDs reports whether a volume stores the node's user and group IDs, so that its mount must not be idmapped.
	KeepsIDs(volumeID string) bool
	// IsFull reports whether a volume had no space left at its last check, a few seconds ago.
	IsFull(volumeID string) bool
	// Check returns an error unless the mounts of a pod work.
	Check(ctx context.Context, uid string) error
	// Abort ends the connections of a pod's mounts, on which its processes may hang.
	Abort(uid string)
}

// FailMount ends a pod, because the mount of one of its volumes is broken. Its containers cannot get another one.
func (m *Manager) FailMount(uid, message string) {
	m.enqueue(func() {
		if w := m.pods[uid]; w != nil {
			w.enqueue(func() { w.observed.BrokenMount = message })
		}
	})
}

// FailVolume is FailMount for the running pods that use the data of a volume with an ID.
func (m *Manager) FailVolume(id, message string) {
	for uid, view := range m.Views() {
		if view.Phase == api.PhaseRunning && slices.Contains(slices.Collect(maps.Values(view.pod.Spec.VolumeIDs)), id) {
			m.FailMount(uid, message)
		}
	}
}

// hasDriver reports whether a driver provides the volume with a name.
func (w *worker) hasDriver(volume string) bool { return w.pod.Spec.VolumeDrivers[volume] != "" }

// keepsIDs reports whether a volume stores the user IDs of the node, and not those that containers see.
func (w *worker) keepsIDs(volume string) bool {
	return w.hasDriver(volume) && w.cfg.Drivers.KeepsIDs(w.pod.Spec.VolumeIDs[volume])
}

// needsSharedIDs reports whether the pod must have the same user IDs on the node as other pods of its volumes.
func (w *worker) needsSharedIDs() bool {
	for volume := range w.pod.Spec.VolumeDrivers {
		if w.keepsIDs(volume) {
			return true
		}
	}

	return false
}

// listDriverMounts returns the directories that a container needs to be a driver.
func (w *worker) listDriverMounts(container string) []runtime.Mount {
	declared := w.pod.Spec.Driver
	if declared == nil || container != api.MainContainer {
		return nil
	}

	socket, mounts := w.cfg.Drivers.DirsOf(w.pod.Meta.UID)

	all := []runtime.Mount{{Source: socket, Target: path.Dir(declared.Socket)}}
	if declared.ServesNode() {
		// A driver that mounts volumes is given paths of the node, so the directory has the same path in its container.
		// Follow and Shared together are bidirectional mount propagation: the node sees what the driver mounts.
		all = append(all, runtime.Mount{Source: mounts, Target: mounts, Follow: true, Shared: true})
	}

	return all
}

// addNodeDevices gives a driver that mounts volumes the node's /dev. A privileged container only has a copy from
// its start, without later disks and the links of udev. The mount comes first, so that it covers no other one.
func (w *worker) addNodeDevices(container string, mounts []runtime.Mount) []runtime.Mount {
	// Driver is nil for an ordinary pod, and ServesNode is then false.
	if container != api.MainContainer || !w.pod.Spec.Driver.ServesNode() {
		return mounts
	}

	return append([]runtime.Mount{{Source: "/dev", Target: "/dev", Follow: true}}, mounts...)
}
