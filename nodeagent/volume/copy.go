//go:build linux

package volume

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/blockcopy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/changes"
)

// Backups and moves copy the image file of a volume in rounds, while it is in use (see package blockcopy). A tracker, a
// BPF program, marks the chunks of the volume's loop device that are written meanwhile.
//
// Backups copy to a second image file, the shadow, which is kept from one backup to the next. Its tracker is pinned in
// the BPF file system and keeps running, so the next backup copies only the marked chunks.

// maxFaults is the number of failed checks in a row after which the node no longer trusts change tracking.
const maxFaults = 3

// copyState is what copies have changed about a volume. The lock of the volume protects it.
type copyState struct {
	open       int  // copies, which keep the volume mounted and postpone its growth
	isReadOnly bool // for the last round of a copy

	hasTrimFailed bool // e2fsck has failed in Trim, and is too costly to repeat

	// device holds the loop device of a volume with a shadow open from an unmount until the next mount, because the
	// marks are valid only for that device. image is the state of the file at the unmount.
	device *os.File
	image  os.FileInfo
}

func (s *Store) copyState(uid string) *copyState {
	stored, _ := s.copies.LoadOrStore(uid, new(copyState))
	return stored.(*copyState)
}

// TrackingProblem returns why this node does not track the writes to volumes, or "". Without tracking, the last
// round of a copy compares the whole volume.
func (s *Store) TrackingProblem() string {
	if err := changes.CheckSupport(); err != nil {
		return err.Error()
	}

	if s.faults.Load() >= maxFaults {
		return fmt.Sprintf("%d copies in a row failed their checks; a restart of the agent tries again", maxFaults)
	}

	problem, _ := s.trackerProblem.Load().(string)

	return problem
}

// startTracker returns nil if the writes to a device cannot be tracked.
func (s *Store) startTracker(device changes.Device, track trackFunc) *changes.Tracker {
	if changes.CheckSupport() != nil || s.faults.Load() >= maxFaults {
		return nil
	}

	tracker, err := track(device)
	if err != nil {
		s.log.Warn("writes to a volume are not tracked; its copy compares everything", "device", device, "error", err)
		s.trackerProblem.Store(err.Error())

		return nil
	}

	s.trackerProblem.Store("")

	return tracker
}

type trackFunc func(changes.Device) (*changes.Tracker, error)

// countFault counts the tracked copies in a row whose last round has failed its check. A success resets the count.
func (s *Store) countFault(uid string, err error) {
	if err == nil {
		s.faults.Store(0)
	}

	if _, isFault := errors.AsType[*blockcopy.Fault](err); isFault {
		s.faults.Add(1)
		s.log.Error("copy of a volume failed its check", "uid", uid, "error", err)
	}
}

// Copy is a copy of a volume in progress.
type Copy struct {
	*blockcopy.Copier
	store      *Store
	uid        string
	source     blockcopy.Source
	isReadOnly bool // this copy has made the volume read-only
}

// OpenCopy starts a copy of a volume, whose first round compares everything. Until Close, the volume stays
// mounted and does not grow.
func (s *Store) OpenCopy(uid string, target blockcopy.Target) (*Copy, error) {
	c, err := s.openSource(uid, changes.Start)
	if err != nil {
		return nil, err
	}

	// false: the new tracker has missed all earlier writes, so the target may lack more than the marked chunks.
	if c.Copier, err = blockcopy.New(c.source, target, false); err != nil {
		c.Close()
		return nil, err
	}

	return c, nil
}

// openSource returns a Copy that has no Copier yet.
func (s *Store) openSource(uid string, track trackFunc) (*Copy, error) {
	if err := checkUID(uid); err != nil {
		return nil, err
	}

	c := &Copy{store: s, uid: uid}
	if err := c.mount(); err != nil {
		c.Close()
		return nil, err
	}

	c.source.Tracker = s.startTracker(c.source.Device, track)

	return c, nil
}

// mount mounts the volume and opens its image. Close must follow, also after an error.
func (c *Copy) mount() (err error) {
	s := c.store
	defer s.locks.Lock(c.uid)()

	s.copyState(c.uid).open++
	c.source.Point = s.point(c.uid)

	if c.source.Image, err = openDirect(s.image(c.uid), os.O_RDONLY); err != nil {
		return err
	}

	if err := s.mountChecked(c.uid); err != nil {
		return err
	}

	device, err := openMountedDevice(c.source.Point)
	if err != nil {
		return err
	}
	defer device.Close()

	// The copy would read one file, while the pods write to another.
	if !isBackedBy(device, c.source.Image) {
		return fmt.Errorf("%s was replaced while it was mounted: restart the pods of the volume", s.image(c.uid))
	}

	c.source.Device = changes.Device(device.Name())

	return nil
}

// FinishReadOnly makes a volume that no pod uses read-only, and runs the last round. If that succeeds, the target
// equals the image until Close, and no pod can mount the volume. The errors include *blockcopy.Fault.
func (c *Copy) FinishReadOnly(ctx context.Context) error {
	if err := c.setReadOnly(true); err != nil {
		return err
	}

	err := c.FinishIdle(ctx)
	if c.IsTracked() {
		c.store.countFault(c.uid, err)
	}

	if err != nil {
		return errors.Join(err, c.setReadOnly(false))
	}

	return nil
}

func (c *Copy) setReadOnly(wantReadOnly bool) error {
	s := c.store
	defer s.locks.Lock(c.uid)()

	state := s.copyState(c.uid)

	switch {
	case wantReadOnly && s.isUsedByPod(c.uid):
		return errors.New("a pod still mounts the volume")
	case wantReadOnly && state.open > 1:
		return errors.New("another copy still reads the volume")
	}

	// A read-only remount flushes all writes to the image. An unmount would not, as long as another mount namespace has
	// the file system.
	if err := remount(c.source.Point, wantReadOnly); err != nil {
		return err
	}

	c.isReadOnly = wantReadOnly
	state.isReadOnly = wantReadOnly

	return nil
}

// Close ends the copy. A read-only volume becomes writable again, unless its image was renamed.
func (c *Copy) Close() {
	if c.source.Tracker != nil {
		c.source.Tracker.Close()
	}

	c.source.Image.Close()

	s := c.store
	unlock := s.locks.Lock(c.uid)
	state := s.copyState(c.uid)
	state.open--

	if c.isReadOnly {
		state.isReadOnly = false
		s.makeWritable(c.uid)
	}

	unlock()
	s.unmountUnused(c.uid)
}

// makeWritable remounts a read-only volume. One whose image was renamed has left this node, and must not change.
func (s *Store) makeWritable(uid string) {
	var st unix.Statfs_t

	isReadOnly := unix.Statfs(s.point(uid), &st) == nil && st.Flags&unix.ST_RDONLY != 0
	if _, err := os.Stat(s.image(uid)); err != nil || !isReadOnly {
		return
	}

	if err := remount(s.point(uid), false); err != nil {
		s.log.Error("volume stays read-only", "uid", uid, "error", err)
	}
}

func remount(point string, isReadOnly bool) error {
	flags := uintptr(unix.MS_REMOUNT | mountFlags)
	if isReadOnly {
		flags |= unix.MS_RDONLY
	}

	if err := unix.Mount("", point, "", flags, ""); err != nil {
		return fmt.Errorf("remount %s: %w", point, err)
	}

	return nil
}

// undoCopies ends what the copies of a previous agent have left: volumes that are frozen, read-only or mounted
// for them, and mounted shadows.
func (s *Store) undoCopies() error {
	entries, err := os.ReadDir(s.points())
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if uid := entry.Name(); mounts.IsPoint(s.point(uid)) {
			blockcopy.Thaw(s.point(uid))
			s.makeWritable(uid)
			s.unmountUnused(uid)
		}
	}

	_, err = mounts.Unmount(s.shadowPoints(), s.restorePoints())

	return err
}

// unmountKeepingMarks unmounts a volume, but keeps the loop device of one with a shadow. Otherwise each restart of
// its pod would make the next backup compare everything.
func (s *Store) unmountKeepingMarks(uid string) error {
	// Only a volume with a shadow has a pinned tracker.
	_, pinsErr := os.Stat(s.pins(uid))
	if pinsErr != nil {
		return unmountImage(s.point(uid), 0)
	}

	device, err := openMountedDevice(s.point(uid))
	if err != nil {
		// Keeping the device only speeds up the next backup, so this error must not prevent the unmount.
		return unmountImage(s.point(uid), 0)
	}

	state := s.copyState(uid)
	state.releaseDevice() // in case an earlier unmount has kept one

	if err := unmountImage(s.point(uid), 0); err != nil {
		device.Close()
		return err
	}

	state.device = device
	state.image, _ = os.Stat(s.image(uid)) // nil if the image is gone; the next line then releases the device
	s.releaseStaleDevice(uid)

	return nil
}

// releaseStaleDevice gives up the kept loop device and its marks if the image was changed or replaced.
func (s *Store) releaseStaleDevice(uid string) {
	state := s.copyState(uid)
	if state.device == nil {
		return
	}

	image, err := os.Stat(s.image(uid))
	if err == nil && os.SameFile(image, state.image) && image.ModTime().Equal(state.image.ModTime()) {
		return
	}

	// stopTracking closes the device and removes the marks. Closing is not enough: another mount namespace may keep the
	// device, and the outdated marks with it.
	if err := s.stopTracking(uid); err != nil {
		s.log.Warn("marks of a volume not removed", "uid", uid, "error", err)
	}
}

func (c *copyState) releaseDevice() {
	c.device.Close()
	c.device = nil
}
