//go:build linux

package volume

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// create creates a file with an empty file system of size bytes. commit gives the file its name
// last, so an existing file is always complete.
func create(image string, size int64, commit func(*atomicfile.File) error) error {
	if size <= 0 {
		return errors.New("its size is unknown: the API server does not answer")
	}

	if err := atomicfile.RemoveLeftovers(image); err != nil {
		return err
	}

	file, err := atomicfile.Create(image)
	if err != nil {
		return err
	}
	defer file.Discard()

	if err := reserve(file.Name(), size); err != nil {
		return err
	}

	const options = "nodiscard,lazy_itable_init=1,lazy_journal_init=1"
	if err := run("mkfs.ext4", "-q", "-F", "-m", "0", "-E", options, file.Name()); err != nil {
		return err
	}

	return commit(file)
}

func removeFile(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	return nil
}

// reserve grows a file and allocates its blocks, if the disk's file system
// supports that.
func reserve(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()

	// The free space is checked first. A failing allocation first takes all free blocks, so
	// that writes of other programs fail meanwhile.
	if err = checkFreeSpace(f, size); err == nil {
		err = unix.Fallocate(int(f.Fd()), 0, 0, size)
	}

	if errors.Is(err, unix.EOPNOTSUPP) {
		err = f.Truncate(size)
	}

	if err != nil {
		return fmt.Errorf("allocate %d MiB on the node's disk: %w", size>>20, err)
	}

	return f.Sync()
}

// checkFreeSpace returns an ENOSPC error if the disk has no space for f to grow to size bytes.
func checkFreeSpace(f *os.File, size int64) error {
	var disk unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &disk); err != nil {
		return err
	}

	var file unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &file); err != nil {
		return err
	}

	total := int64(disk.Blocks) * disk.Bsize
	free := int64(disk.Bavail) * disk.Bsize
	if !hasRoom(total, free, size-file.Blocks*512) {
		return fmt.Errorf("%d MiB are free, but %d MiB (%d %%) must stay free for the node: %w",
			free>>20, total*keptFree/100>>20, keptFree, unix.ENOSPC)
	}

	return nil
}

// keptFree is the share of a disk in percent that volumes leave free for the node and other
// pods: the agent kills containers that have written much once the disk is 93 % full.
const keptFree = 8

// hasRoom reports whether a volume may take more bytes of a disk.
func hasRoom(disk, free, more int64) bool {
	return more <= 0 || more <= free-disk*keptFree/100
}

// run runs a program of e2fsprogs.
func run(name string, args ...string) error {
	cmd := exec.Command(name, args...)
	cmd.Env = append(os.Environ(), "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin")
	if cmd.Err != nil { // not found in PATH
		for _, dir := range []string{"/usr/sbin/", "/sbin/"} {
			if _, err := os.Stat(dir + name); err == nil {
				cmd.Path = dir + name
				cmd.Err = nil
			}
		}
	}

	out, err := cmd.CombinedOutput()
	if errors.Is(err, exec.ErrNotFound) {
		return fmt.Errorf("%s not found on the node: install e2fsprogs", name)
	}

	text := strings.TrimSpace(string(out))
	if strings.Contains(text, "No space left on device") {
		return fmt.Errorf("%s: %w", name, unix.ENOSPC)
	}

	if err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, text)
	}

	return nil
}

// mountImage creates the directory point, and mounts the file system of a file there.
// It does nothing if something is mounted there already.
func mountImage(image, point string) error {
	if mounts.IsPoint(point) {
		return nil
	}

	if err := os.MkdirAll(point, 0o711); err != nil {
		return err
	}

	device, release, err := attach(image)
	if err != nil {
		return fmt.Errorf("loop device: %w", err)
	}
	defer release()

	if err := unix.Mount(device, point, "ext4", unix.MS_NODEV|unix.MS_NOSUID|unix.MS_NOATIME, ""); err != nil {
		return fmt.Errorf("mount %s: %w", device, err)
	}

	return prepareRoot(point)
}

// prepareRoot permits any user to write to a new file system, and removes its directory
// lost+found, because some programs require an empty directory. e2fsck may create it again in
// a file system that is in use, whose owner and mode stay. There is no sticky bit: with
// fs.protected_regular, Debian's default, not even root could then append to a file of another
// user.
func prepareRoot(point string) error {
	lost := filepath.Join(point, "lost+found")
	if fi, err := os.Lstat(lost); err != nil || !fi.IsDir() {
		return nil
	}

	entries, err := os.ReadDir(point)
	if err != nil {
		return err
	}

	var st unix.Stat_t
	if err := unix.Lstat(point, &st); err != nil {
		return err
	}

	isNew := len(entries) == 1 && st.Uid == 0 && st.Mode&0o7777 == 0o755
	if isNew {
		if err := os.Chmod(point, 0o777); err != nil {
			return err
		}
	}

	_ = os.Remove(lost) // stays if it has files that e2fsck has recovered

	return nil
}

// openDevice returns a loop device of the image with the current size of the file.
func openDevice(image string) (device string, release func(), err error) {
	device, release, err = attach(image)
	if err != nil {
		return "", nil, fmt.Errorf("loop device: %w", err)
	}

	if err := refresh(device); err != nil {
		release()
		return "", nil, fmt.Errorf("loop device %s: %w", device, err)
	}

	return device, release, nil
}

// repair checks the file system of an image that is not mounted here, as machines do with
// their disks at boot. A clean file system takes milliseconds.
func repair(image string) error {
	device, release, err := openDevice(image)
	if err != nil {
		return err
	}
	defer release()

	if isInUse(device) {
		return nil // another mount namespace has it mounted
	}

	if err := checkFS(device, "-p"); err != nil {
		return fmt.Errorf(
			"the file system is damaged; repair it on the node with e2fsck -f %s, or restore a backup: %w",
			image, err,
		)
	}

	return nil
}

// checkFS runs e2fsck. Successful repairs are not an error.
func checkFS(device string, flags ...string) error {
	const repaired = 1
	err := run("e2fsck", append(flags, device)...)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == repaired {
		return nil
	}

	return err
}

// isInUse reports whether a block device is mounted in any mount namespace.
func isInUse(device string) bool {
	fd, err := unix.Open(device, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	if err == nil {
		unix.Close(fd)
	}

	return errors.Is(err, unix.EBUSY)
}

// grow grows the file system of an image to at least size bytes. point is its mount
// point. It completes an interrupted resize, which leaves a file that is larger than its
// file system.
func grow(image, point string, size int64) error {
	current, err := sizeOf(image, point)
	if err != nil || size <= current {
		return err
	}

	mounted := mounts.IsPoint(point)
	if mounted && !canResizeOnline() {
		return errors.New("a volume in use can only be resized with CAP_SYS_RESOURCE, " +
			"which the node's agent lacks: it is resized once no pod uses it")
	}

	if err := reserve(image, size); err != nil {
		return err
	}

	// e2fsck and resize2fs get the device instead of the file, because they then refuse a
	// file system that another mount namespace has mounted, instead of damaging it.
	device, release, err := openDevice(image)
	if err != nil {
		return err
	}
	defer release()

	if mounted {
		return growOnline(point, size)
	}

	if err := checkFS(device, "-f", "-p"); err != nil {
		return err
	}

	return run("resize2fs", device, fmt.Sprintf("%dK", size>>10))
}

// resizeIoctl is EXT4_IOC_RESIZE_FS. Its argument is the new size in blocks.
const resizeIoctl = 0x40086610

// growOnline grows the file system that is mounted at point.
func growOnline(point string, size int64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(point, &st); err != nil {
		return err
	}

	dir, err := os.Open(point)
	if err != nil {
		return err
	}
	defer dir.Close()

	if err := ioctlUint64(dir.Fd(), resizeIoctl, uint64(size/st.Bsize)); err != nil {
		return fmt.Errorf("resize the file system: %w", err)
	}

	return nil
}

// canResizeOnline reports whether this process may resize a mounted file system.
func canResizeOnline() bool {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData

	return unix.Capget(&header, &data[0]) == nil && data[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0
}
