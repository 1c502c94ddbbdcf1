//go:build linux

package volume

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// FreeSpace returns the bytes that further volumes can take.
func (s *Store) FreeSpace() (int64, error) {
	disk, err := diskspace.Read(s.volumes())
	return max(0, disk.Free-computeKeptFree(disk.Size)), err
}

// WatchRoom returns a context for a program that writes to dir, which may be nil. If dir is on the node's disk, the
// context ends when only the space is left that the node keeps free. Callers must call stop, which returns an error
// if that has happened.
func (s *Store) WatchRoom(ctx context.Context, dir *os.File) (_ context.Context, stop func() error) {
	const interval = 50 * time.Millisecond

	var own, other unix.Stat_t

	// Fstat fails for a nil dir, so nothing is watched then.
	err := errors.Join(unix.Stat(s.volumes(), &own), unix.Fstat(int(dir.Fd()), &other))
	if err != nil || own.Dev != other.Dev {
		return ctx, func() error { return nil }
	}

	ctx, cancel := context.WithCancel(ctx)
	result := make(chan error, 1)

	go func() {
		defer cancel()

		// Asking for room for one byte fails as soon as the disk is down to the space that the node keeps free.
		err := checkRoom(dir, 1)
		for err == nil && wait.Sleep(ctx, interval) == nil {
			err = checkRoom(dir, 1)
		}

		result <- err
	}()

	return ctx, func() error {
		cancel()
		return <-result
	}
}

// trimmedMark exists while the image of a volume may lack the blocks of its free space.
func (s *Store) trimmedMark(uid string) string { return filepath.Join(s.volumes(), uid, "trimmed") }

// Trim gives the free space within data that belongs to no volume back to the node's disk. It keeps all files, and
// does nothing while the data is in use. The next mount allocates the space again.
func (s *Store) Trim(ctx context.Context, uid string) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	defer s.locks.Lock(uid)()

	state := s.copyState(uid)

	// The data is in use while a copy of it is open, or while it is mounted. A failed check is too costly to repeat.
	if state.open > 0 || state.hasTrimFailed || mounts.IsPoint(s.point(uid)) || isPresent(s.trimmedMark(uid)) {
		return nil
	}

	// The shadow is a second image, which only backups read.
	if err := s.removeShadow(uid); err != nil {
		return err
	}

	image := s.image(uid)
	if !isPresent(image) {
		// A move to another node may have set the image aside under this name.
		image = s.sealedImage(uid)
	}

	if mayBeAttached(image) { // another mount namespace, or a person, has mounted it
		return nil
	}

	// The bitmaps of a damaged file system may call blocks free that a repair would bring back.
	if err := runContext(ctx, "e2fsck", "-f", "-n", image); err != nil {
		state.hasTrimFailed = true
		return err
	}

	// The mark comes first, so that a crash leaves no sparse image without one.
	if err := atomicfile.Write(s.trimmedMark(uid), nil); err != nil {
		return err
	}

	// e2fsck discards nothing once it has changed something, so it must not optimize.
	return checkFS(image, "-f", "-p", "-E", "discard,no_optimize_extents")
}

// mayBeAttached reports false if an image is known to have no loop device.
func mayBeAttached(image string) bool {
	file, err := os.Open(image)
	if err != nil {
		return true
	}
	defer file.Close()

	device, err := findLoopDevice(file)
	device.Close()

	return device != nil || err != nil
}

// undoTrim allocates what Trim has freed. On a sparse image, a full disk would fail the writes of a database. The
// caller has locked the volume.
func (s *Store) undoTrim(uid string) error {
	if !isPresent(s.trimmedMark(uid)) {
		return nil
	}

	var image unix.Stat_t
	if err := unix.Stat(s.image(uid), &image); err != nil {
		return err
	}

	// The data may take most of the space that the node keeps free. Otherwise, a switch to other data on a nearly full
	// disk would trim the working image, and then mount neither of the two.
	check := func(_ *os.File, size int64) error {
		const keptFree = 160 << 20 // a node is ready down to 128 MiB

		disk, err := diskspace.Read(s.volumes())
		if err == nil && disk.Free-(size-image.Blocks*512) < min(keptFree, computeKeptFree(disk.Size)/2) {
			return unix.ENOSPC
		}

		return err
	}

	if err := reserveIf(s.image(uid), image.Size, check); err != nil {
		return fmt.Errorf("needs its whole size again; free space on the node: %w", err)
	}

	return atomicfile.Remove(s.trimmedMark(uid))
}
