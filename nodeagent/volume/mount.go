//go:build linux

package volume

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// PathError is a directory of the node or of a volume that is unusable until somebody changes it or the pod.
type PathError struct {
	Field   string // such as mounts["/data"].host
	Message string
	Advice  string // what the user can do
}

func (e *PathError) Error() string { return e.Field + ": " + e.Message }

// MountHostPaths mounts the host paths of a container at the directories that Mount has returned. Callers must call
// unmount, also after an error, as soon as the runtime has returned. A started container has its own copy of the mounts.
// The error is a PathError if a host path is unusable.
//
// The mounts must not stay. For a backup of a virtual machine, QEMU's guest agent before 10.0 freezes all mounts, the
// newest first. It would freeze the node's disk through a host path, and then wait forever for the older loop devices,
// whose files are on that disk.
func (s *Store) MountHostPaths(p *api.Pod, container string) (unmount func(), err error) {
	unlock := s.locks.Lock(p.Meta.UID) // a debug container may start beside the pod's own
	own := p.Spec.All()[container].Mounts

	var points []string

	p.Spec.EachMount(func(field, target string, m api.Mount) {
		if err != nil || m.Host == "" || own[target].Host != m.Host {
			return
		}

		point := s.podPoint(p, m.Source(target))
		points = append(points, point)

		if !mounts.IsPoint(point) {
			err = mountHost(field+".host", resolveHost(p, m.Host), point)
		}
	})

	return func() {
		defer unlock()

		for _, point := range points {
			s.unmountHost(point)
		}
	}, err
}

// unmountHost removes the mount of a host path, if there is one, and leaves the copies of containers as they are. A
// failure does no harm to the pod, so it is only logged.
func (s *Store) unmountHost(point string) {
	var err error
	if mounts.IsPoint(point) {
		// Otherwise, containers would lose the mounts below the point. From now on, they follow the host path directly.
		err = unix.Mount("", point, "", unix.MS_REC|unix.MS_PRIVATE, "")
	}

	if err == nil {
		err = unmount(point, unix.MNT_DETACH)
	}

	if err != nil {
		s.log.Warn("host path not unmounted", "point", point, "error", err)
	}
}

// mountHost mounts a directory or a regular file of the node at point. No part of its path may be a
// symbolic link. So the pod gets the directory that its namespace permits, even if
// somebody replaces a part of the path by a link. The field of the mount is for errors.
func mountHost(field, path, point string) error {
	how := unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_MAGICLINKS,
	}

	fd, err := unix.Openat2(unix.AT_FDCWD, path, &how)
	switch {
	case errors.Is(err, unix.ELOOP):
		return &PathError{
			Field:   field,
			Message: path + " contains a symbolic link on the node",
			Advice:  "use the path that it points to; a link such as /etc/localtime also works with read_only = true",
		}
	case errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR):
		return &PathError{
			Field:   field,
			Message: path + " does not exist on the node",
			Advice:  "create it there, or require a label of the nodes that have it",
		}
	case err != nil:
		return fmt.Errorf("host path %s: %w", path, err)
	}

	defer unix.Close(fd)

	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return fmt.Errorf("host path %s: %w", path, err)
	}

	kind := st.Mode & unix.S_IFMT
	if kind != unix.S_IFDIR && kind != unix.S_IFREG {
		return &PathError{
			Field:   field,
			Message: path + " is neither a directory nor a regular file on the node",
			Advice:  "mount the directory of a socket, or list a device in security.devices",
		}
	}

	if err := createPoint(point, kind); err != nil {
		return err
	}

	if err := mounts.Copy(fd, point); err != nil {
		return fmt.Errorf("host path %s: %w", path, err)
	}

	return nil
}

// createPoint creates an empty mount point of the kind S_IFDIR or S_IFREG. Nothing may be mounted there.
func createPoint(point string, kind uint32) error {
	if err := removeFile(point); err != nil { // an earlier attempt may have left the other kind
		return err
	}

	if kind == unix.S_IFDIR {
		return os.Mkdir(point, 0o711)
	}

	return os.WriteFile(point, nil, 0o600)
}

// resolveHost returns the path to mount for a host path of a pod. That is the path itself, except for a link in /etc
// to a file in /usr, such as /etc/localtime, which no container of the pod can write to. Only the owner of the node
// can create such a link, and the files of /usr are those of its packages.
func resolveHost(p *api.Pod, path string) string {
	isWritable := false

	p.Spec.EachMount(func(_, _ string, m api.Mount) {
		isWritable = isWritable || (m.Host == path && !api.Deref(m.ReadOnly))
	})

	if isWritable || filepath.Dir(path) != "/etc" {
		return path
	}

	target, err := filepath.EvalSymlinks(path)
	if err != nil || !strings.HasPrefix(target, "/usr/") {
		return path
	}

	if info, err := os.Lstat(target); err != nil || !info.Mode().IsRegular() {
		return path
	}

	return target
}

// mountMemory mounts an empty file system in memory at point. The kernel charges its files to the
// containers that write them.
func mountMemory(size int64, target, point string) error {
	if err := os.MkdirAll(point, 0o711); err != nil {
		return fmt.Errorf("scratch space in memory at %s: %w", target, err)
	}

	options := fmt.Sprintf("size=%d,mode=0777", size)

	err := unix.Mount("scratch", point, "tmpfs", unix.MS_NODEV|unix.MS_NOSUID, options)
	if err != nil {
		return fmt.Errorf("scratch space in memory at %s: %w", target, err)
	}

	return nil
}

// unmount removes all mounts at a directory and then the directory itself. It fails if
// the directory is not empty, so data is never deleted.
func unmount(point string, flags int) error {
	for mounts.IsPoint(point) {
		if err := unix.Unmount(point, flags); err != nil {
			return fmt.Errorf("unmount %s: %w", point, err)
		}
	}

	return removeFile(point)
}

// attach returns the loop device of a file. If there is none, it creates one that is
// removed automatically when it is neither mounted nor open. A second device would allow
// a second file system on the same blocks.
func attach(image string) (device string, release func(), err error) {
	file, err := openForLoopDevice(image, os.O_RDWR)
	if err != nil {
		return "", nil, err
	}
	defer file.Close()

	loop, err := findLoopDevice(file)
	if err == nil && loop == nil {
		loop, err = createLoopDevice(file)
	}

	if err != nil {
		return "", nil, err
	}

	return loop.Name(), func() { loop.Close() }, nil
}

// findLoopDevice opens the loop device of a file. It returns nil if there is none.
func findLoopDevice(file *os.File) (*os.File, error) {
	devices, err := os.ReadDir("/sys/block")
	if err != nil {
		return nil, err
	}

	for _, device := range devices {
		if _, err := os.Stat("/sys/block/" + device.Name() + "/loop/backing_file"); err != nil {
			continue // not a loop device, or an unused one
		}

		loop, err := os.OpenFile("/dev/"+device.Name(), os.O_RDWR, 0)
		if err != nil {
			continue
		}

		if isBackedBy(loop, file) {
			return loop, nil
		}

		loop.Close()
	}

	return nil, nil
}

// createLoopDevice returns a new loop device for a file of openForLoopDevice. The kernel takes direct I/O from the
// flags of the file.
func createLoopDevice(file *os.File) (*os.File, error) {
	// What mkfs or a copy has left in the page cache is of no use to a device with direct I/O.
	_ = unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)

	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()

	config := unix.LoopConfig{Fd: uint32(file.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	copy(config.Info.File_name[:len(config.Info.File_name)-1], file.Name())

	for range 64 { // another program may take the free device first
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, err
		}

		loop, err := openLoopDevice(number)
		if err != nil {
			return nil, err
		}

		err = unix.IoctlLoopConfigure(int(loop.Fd()), &config)
		if err == nil {
			return loop, nil
		}

		loop.Close()

		if !errors.Is(err, unix.EBUSY) {
			return nil, err
		}
	}

	return nil, errors.New("no free loop device")
}

// openLoopDevice opens /dev/loopN. It creates the file if needed, because new devices do not appear in a container.
func openLoopDevice(number int) (*os.File, error) {
	path := fmt.Sprintf("/dev/loop%d", number)

	if id, err := os.ReadFile(fmt.Sprintf("/sys/block/loop%d/dev", number)); err == nil {
		var major, minor uint32
		if _, err := fmt.Sscanf(string(id), "%d:%d", &major, &minor); err == nil {
			_ = unix.Mknod(path, unix.S_IFBLK|0o600, int(unix.Mkdev(major, minor))) // usually it exists
		}
	}

	return os.OpenFile(path, os.O_RDWR, 0)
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
	loop, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer loop.Close()

	return unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_SET_CAPACITY, 0)
}

func ioctlUint64(fd uintptr, request uint, value uint64) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, uintptr(request), uintptr(unsafe.Pointer(&value))); errno != 0 {
		return errno
	}

	return nil
}
