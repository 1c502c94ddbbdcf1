//go:build linux

package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/blockcopy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/changes"
)

// A shadow is a second image that equals a volume at one point in time. Backups read it, so that they are
// consistent however long they take. It is a sparse file with only the blocks that the volume uses.
//
// A tracker in the kernel marks each chunk of the volume that is written. A refresh copies the marked chunks in rounds
// while the volume is in use, and then freezes the file system for a last round. Without a tracker, it compares all
// chunks. A scrub also compares all chunks, to check the tracker: one that differs without a mark is a fault.
//
// Copying only the marked chunks is enough if the last refresh has succeeded and the shadow has not changed since. Such
// a shadow is called primed. It is recognized by its stamp, a number that changes when the file is written or replaced:
//  1. A refresh starts with Tracker.Begin, which returns the stamp that the tracker has stored, and clears it.
//  2. Unless that stamp equals the shadow's, the refresh compares all chunks.
//  3. Only a successful refresh stores the shadow's new stamp, with Tracker.Commit.

// The rounds before the freeze end when one is small, or when they are many.
const (
	smallRound = 16 << 20
	maxRounds  = 8
)

func (s *Store) shadow(uid string) string      { return filepath.Join(s.volumes(), uid, "shadow") }
func (s *Store) shadowPoints() string          { return filepath.Join(s.cfg.RunDir, "shadows") }
func (s *Store) shadowPoint(uid string) string { return filepath.Join(s.shadowPoints(), uid) }
func (s *Store) trackers() string              { return filepath.Join(s.cfg.RunDir, "trackers") }
func (s *Store) pins(uid string) string        { return filepath.Join(s.trackers(), uid) }

// omittedFile lists the chunks that a shadow lacks because they were free in the volume. Like the marks of the tracker,
// it lasts until a reboot.
func (s *Store) omittedFile(uid string) string { return filepath.Join(s.cfg.RunDir, "omitted-"+uid) }

// ShadowOptions are the settings of RefreshShadow.
type ShadowOptions struct {
	MaxFreeze    time.Duration               // how long writes wait at most; default blockcopy.DefaultFreezeLimit
	Scrub        bool                        // also compare the chunks without a mark
	BeforeFreeze func(context.Context) error // runs when the bulk is copied; may be nil
	Progress     func(done, total int64)     // bytes of the current pass; may be nil
}

// ShadowResult describes a call of RefreshShadow.
type ShadowResult struct {
	At         time.Time          // the shadow equals the volume at this time
	Frozen     time.Duration      // how long writes had to wait
	IsScrubbed bool               // everything was compared
	Faults     []*blockcopy.Fault // failed checks, after each of which everything was compared again
}

// RefreshShadow makes the shadow of a volume equal to it. It creates a missing one. After an error, which may be
// blockcopy.ErrFreezeLimit, the shadow is no copy, and only Faults of the result is valid. Calls for the shadow of
// one volume must not overlap. If the disk has no room, it removes the shadow and returns an ENOSPC error.
func (s *Store) RefreshShadow(ctx context.Context, uid string, opts ShadowOptions) (result ShadowResult, err error) {
	opts.MaxFreeze = cmp.Or(opts.MaxFreeze, blockcopy.DefaultFreezeLimit)

	for {
		err := s.tryRefreshShadow(ctx, uid, opts, &result)
		if errors.Is(err, unix.ENOSPC) {
			err = fmt.Errorf("the node's disk has no room for a copy of the volume's data (%w): "+
				"free space there, or move the volume", err)

			return result, errors.Join(err, s.RemoveShadow(uid))
		}

		fault, isFault := errors.AsType[*blockcopy.Fault](err)
		if !isFault {
			return result, err
		}

		// The failed attempt has stored no stamp, so the next one compares all chunks.
		result.Faults = append(result.Faults, fault)
		if len(result.Faults) > maxFaults {
			return result, err
		}
	}
}

// tryRefreshShadow makes one attempt at a refresh, and fills in result.
func (s *Store) tryRefreshShadow(ctx context.Context, uid string, opts ShadowOptions, result *ShadowResult) error {
	c, err := s.openSource(uid, func(device changes.Device) (*changes.Tracker, error) {
		return s.resumeTracking(uid, device)
	})
	if err != nil {
		return err
	}
	defer c.Close()

	file, err := s.openShadow(uid, c.source.Image)
	if err != nil {
		return fmt.Errorf("create the shadow of the volume: %w", err)
	}
	defer file.Close()

	// A copy that cannot fit must not fill the disk at each attempt.
	if err := checkFreeSpace(file, MeasureUsed(c.source.Point)); err != nil {
		return err
	}

	shadow := shadowFile{File: blockcopy.NewFile(file), handle: file}
	tracker := c.source.Tracker

	stamp, err := shadow.Stamp()
	if err != nil {
		return err
	}

	hasSameStamp := tracker != nil && tracker.Begin() == stamp

	// Without this list it is unknown which chunks the shadow lacks, so a read error means that it is not primed.
	omitted, err := os.ReadFile(s.omittedFile(uid))
	isPrimed := hasSameStamp && err == nil
	if !isPrimed {
		omitted = nil // makes the copier compare all chunks in its first round
	}

	if c.Copier, err = blockcopy.NewSparse(c.source, shadow, omitted); err != nil {
		return err
	}

	c.Progress = opts.Progress
	if err := c.prepareFreeze(ctx, opts, isPrimed); err != nil {
		return err
	}

	result.At = time.Now()
	result.Frozen, err = c.FinishFrozen(ctx, opts.MaxFreeze)
	result.IsScrubbed = opts.Scrub || !isPrimed

	// The rest concerns only the tracker: its faults, and the state from which the next refresh continues.
	if tracker == nil {
		return err
	}

	s.countFault(uid, err) // counts only a *blockcopy.Fault; nil resets the count

	if err != nil {
		return err
	}

	// A partly written file does no harm: without the Commit below, the next refresh ignores it.
	if err := os.WriteFile(s.omittedFile(uid), c.Omitted(), 0o600); err != nil {
		s.log.Warn("state of a shadow not saved; the next backup compares everything", "uid", uid, "error", err)
		return nil
	}

	// After an error the stamp is 0, which matches no shadow, so the next refresh compares everything.
	stamp, err = shadow.Stamp()
	tracker.Commit(stamp)

	return err
}

// shadowFile is a shadow that never grows into the space which the node keeps free. etcd may be on the same disk,
// and ends when it cannot write.
type shadowFile struct {
	blockcopy.File
	handle *os.File
}

func (f shadowFile) Write(ctx context.Context, offset int64, data []byte) error {
	length := int64(len(data))

	if err := checkRoom(f.handle, length); err != nil {
		// Overwriting allocated blocks takes no space, so the write fails only if its range has a hole.
		hole, seekErr := f.handle.Seek(offset, unix.SEEK_HOLE)
		if seekErr != nil || hole < offset+length {
			return err
		}
	}

	return f.File.Write(ctx, offset, data)
}

// prepareFreeze copies as much as possible while the volume is in use.
func (c *Copy) prepareFreeze(ctx context.Context, opts ShadowOptions, isPrimed bool) error {
	if _, err := c.Round(ctx); err != nil {
		return err
	}

	// A shadow that was not primed needs no scrub, because the round above has compared everything.
	if opts.Scrub && isPrimed {
		if err := c.scrubToVerdict(ctx, opts.MaxFreeze); err != nil {
			return err
		}
	}

	if opts.BeforeFreeze != nil {
		if err := opts.BeforeFreeze(ctx); err != nil {
			return err
		}
	}

	// Without a tracker, further rounds are of no use: the last one compares all chunks anyway.
	for i := 0; i < maxRounds && c.IsTracked(); i++ {
		if round, err := c.Round(ctx); err != nil || round.Bytes < smallRound {
			return err
		}
	}

	return nil
}

// scrubToVerdict scrubs, and returns a *blockcopy.Fault if chunks have differed without a mark. The scrub repairs
// those chunks, so no later attempt could find the fault again. It is therefore decided here, and not in the last round
// of the refresh, which an error may prevent.
func (c *Copy) scrubToVerdict(ctx context.Context, maxFreeze time.Duration) error {
	if err := c.Scrub(ctx); err != nil {
		return err
	}

	// A chunk may differ because a pod has just written it. Its mark then clears the suspicion in the next round.
	if _, err := c.Round(ctx); err != nil || !c.HasSuspects() {
		return err
	}

	// Only a frozen file system has no writes in flight that could explain the remaining differences.
	_, err := c.FinishFrozen(ctx, maxFreeze)
	c.store.countFault(c.uid, err)

	return err
}

// openShadow returns the shadow of a volume for writing, with the size of its image.
func (s *Store) openShadow(uid string, image *os.File) (*os.File, error) {
	// An earlier backup may have left the shadow mounted, and its content is about to change.
	if err := unmount(s.shadowPoint(uid), unix.MNT_DETACH); err != nil {
		return nil, err
	}

	want, err := image.Stat()
	if err != nil {
		return nil, err
	}

	file, err := os.OpenFile(s.shadow(uid), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}

	// A needless Truncate would change the stamp, and force a full comparison.
	got, err := file.Stat()
	if err == nil && got.Size() != want.Size() {
		err = file.Truncate(want.Size())
	}

	if err != nil {
		file.Close()
		return nil, err
	}

	return file, nil
}

// resumeTracking returns the tracker of a shadow. It is pinned in a BPF file system, so it outlives the agent.
func (s *Store) resumeTracking(uid string, device changes.Device) (*changes.Tracker, error) {
	s.trackersMu.Lock()
	defer s.trackersMu.Unlock()

	if !mounts.IsPoint(s.trackers()) {
		if err := os.MkdirAll(s.trackers(), 0o700); err != nil {
			return nil, err
		}

		if err := unix.Mount("bpf", s.trackers(), "bpf", 0, "mode=0700"); err != nil {
			return nil, fmt.Errorf("mount a BPF file system: %w", err)
		}
	}

	return changes.Resume(device, s.pins(uid))
}

// stopTracking ends the tracker of a shadow. The caller has locked the volume.
func (s *Store) stopTracking(uid string) error {
	s.copyState(uid).releaseDevice()
	return errors.Join(os.RemoveAll(s.pins(uid)), removeFile(s.omittedFile(uid)))
}

// MountShadow mounts a shadow read-only after RefreshShadow has succeeded, and returns the directory with the
// files of the volume. Callers must call release.
func (s *Store) MountShadow(uid string) (dir string, release func() error, err error) {
	if err := checkUID(uid); err != nil {
		return "", nil, err
	}

	point := s.shadowPoint(uid)
	release = func() error { return unmount(point, unix.MNT_DETACH) }

	if err := mountReadOnly(s.shadow(uid), point); err != nil {
		return "", nil, fmt.Errorf("mount the shadow of the volume: %w", errors.Join(err, release()))
	}

	if dir, err = findContent(point); err != nil {
		return "", nil, errors.Join(err, release())
	}

	return dir, release, nil
}

// mountReadOnly mounts the copy of a frozen file system, which needs no replay of its journal. It gets a new loop
// device, because an existing one may have cached an earlier content.
func mountReadOnly(image, point string) error {
	if err := os.MkdirAll(point, 0o700); err != nil {
		return err
	}

	file, err := openForLoopDevice(image, os.O_RDONLY)
	if err != nil {
		return err
	}
	defer file.Close()

	device, err := createLoopDevice(file)
	if err != nil {
		return fmt.Errorf("loop device: %w", err)
	}
	defer device.Close()

	return unix.Mount(device.Name(), point, "ext4", mountFlags|unix.MS_RDONLY|unix.MS_NOEXEC, "noload")
}

// RemoveShadow deletes the shadow of a volume, and stops tracking writes for it. A missing one is not an error.
func (s *Store) RemoveShadow(uid string) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	defer s.locks.Lock(uid)()

	return s.removeShadow(uid)
}

func (s *Store) removeShadow(uid string) error {
	return errors.Join(s.stopTracking(uid), unmount(s.shadowPoint(uid), unix.MNT_DETACH), removeFile(s.shadow(uid)))
}
