package volume

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// HostPathError is a host path that cannot be mounted until somebody changes the node or the pod.
type HostPathError struct {
	Field   string // such as mounts["/data"].host
	Message string
	Advice  string // what the user can do
}

func (e *HostPathError) Error() string { return e.Field + ": " + e.Message }

// mountHost mounts a directory of the node at point. No part of its path may be a
// symbolic link. So the pod gets the directory that its namespace permits, even if
// somebody replaces a part of the path by a link. The field of the mount is for errors.
func mountHost(field, dir, point string) error {
	if mounts.IsPoint(point) {
		return nil
	}

	how := unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_MAGICLINKS,
	}

	fd, err := unix.Openat2(unix.AT_FDCWD, dir, &how)
	switch {
	case errors.Is(err, unix.ELOOP):
		return &HostPathError{
			Field:   field,
			Message: dir + " contains a symbolic link on the node",
			Advice:  "use the path that it points to",
		}
	case errors.Is(err, unix.ENOTDIR):
		return &HostPathError{
			Field:   field,
			Message: dir + " is not a directory on the node",
			Advice:  "mount a directory",
		}
	case errors.Is(err, unix.ENOENT):
		return &HostPathError{
			Field:   field,
			Message: dir + " does not exist on the node",
			Advice:  "create it there, or require a label of the nodes that have it",
		}
	case err != nil:
		return fmt.Errorf("host path %s: %w", dir, err)
	}

	defer unix.Close(fd)

	if err := os.MkdirAll(point, 0o711); err != nil {
		return err
	}

	if err := mounts.Copy(fd, point); err != nil {
		return fmt.Errorf("host path %s: %w", dir, err)
	}

	return nil
}

// mountMemory mounts an empty file system in memory at point. The kernel charges its files to the
// containers that write them.
func mountMemory(size int64, target, point string) error {
	err := os.MkdirAll(point, 0o711)
	if err == nil {
		err = unix.Mount(
			"scratch", point, "tmpfs", unix.MS_NODEV|unix.MS_NOSUID, fmt.Sprintf("size=%d,mode=0777", size),
		)
	}

	if err != nil {
		return fmt.Errorf("scratch space in memory at %s: %w", target, err)
	}

	return nil
}

// unmount removes all mounts at a directory and then the directory itself. It fails if
// the directory is not empty, so data is never deleted.
func unmount(point string, flags int) error {
	for mounts.IsPoint(point) {
		// Host mounts of earlier versions propagate to the node. Without Release, unmounting
		// them would unmount the node's own file systems.
		if err := mounts.Release(point); err != nil {
			return err
		}

		if err := unix.Unmount(point, flags); err != nil {
			return fmt.Errorf("unmount %s: %w", point, err)
		}
	}

	if err := os.Remove(point); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	return nil
}

// attach returns the loop device of a file. If there is none, it creates one that is
// removed automatically when it is neither mounted nor open. A second device would allow
// a second file system on the same blocks.
func attach(image string) (device string, release func(), err error) {
	f, err := os.OpenFile(image, os.O_RDWR, 0)
	if err != nil {
		return "", nil, err
	}
	defer f.Close()

	loops, err := os.ReadDir("/sys/block")
	if err != nil {
		return "", nil, err
	}

	for _, e := range loops {
		if _, err := os.Stat("/sys/block/" + e.Name() + "/loop/backing_file"); err != nil {
			continue // not a loop device, or an unused one
		}

		d, err := os.OpenFile("/dev/"+e.Name(), os.O_RDWR, 0)
		if err != nil {
			continue
		}

		if isBackedBy(d, f) {
			return d.Name(), func() { d.Close() }, nil
		}

		d.Close()
	}

	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return "", nil, err
	}
	defer control.Close()

	for range 64 { // another program may take the free device first
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return "", nil, err
		}

		d, err := os.OpenFile(fmt.Sprintf("/dev/loop%d", n), os.O_RDWR, 0)
		if err != nil {
			return "", nil, err
		}

		conf := unix.LoopConfig{Fd: uint32(f.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
		copy(conf.Info.File_name[:len(conf.Info.File_name)-1], image)

		if err = unix.IoctlLoopConfigure(int(d.Fd()), &conf); err == nil {
			return d.Name(), func() { d.Close() }, nil
		}

		d.Close()

		if !errors.Is(err, unix.EBUSY) {
			return "", nil, err
		}
	}

	return "", nil, errors.New("no free loop device")
}

// isBackedBy reports whether a loop device uses the file.
func isBackedBy(device, file *os.File) bool {
	info, err := unix.IoctlLoopGetStatus64(int(device.Fd()))
	if err != nil {
		return false
	}

	var st unix.Stat_t

	return unix.Fstat(int(file.Fd()), &st) == nil && info.Inode == st.Ino && info.Device == st.Dev
}

// refresh updates the size of a loop device after its file has grown.
func refresh(device string) error {
	d, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer d.Close()

	return unix.IoctlSetInt(int(d.Fd()), unix.LOOP_SET_CAPACITY, 0)
}

func ioctlUint64(fd uintptr, request uint, value uint64) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, uintptr(request), uintptr(unsafe.Pointer(&value))); errno != 0 {
		return errno
	}

	return nil
}
