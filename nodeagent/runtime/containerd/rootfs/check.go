//go:build linux

package rootfs

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A View resolves paths as a container would see them, in the layers of its image and in its mounts. The places of a
// file are where it is stored on the node, the top layer first. A file without places does not exist.

// maxFileSize limits what ReadFile returns. An /etc/passwd of this size has about 50,000 users.
const maxFileSize = 4 << 20

// Open returns the view of an image whose layers are these directories, the top one first. It returns a
// *runtime.SettingError if the kernel's file systems cannot be mounted at their paths.
func Open(layers []string) (*View, error) {
	v := &View{mounts: map[string][]place{}, isPrivate: map[string]bool{}}
	for _, dir := range layers {
		v.layers = append(v.layers, place{root: dir})
	}

	// runc mounts these as root, and a link could lead the mounts elsewhere (decision 67).
	for _, name := range []string{"dev", "proc", "sys"} {
		f, err := v.lookUp(v.root(), name)
		if err != nil {
			return nil, fmt.Errorf("look up /%s in the image: %w", name, err)
		}

		if len(f.places) > 0 && !f.is(unix.S_IFDIR) {
			return nil, &runtime.SettingError{
				Field:   "image",
				Message: f.path + " is a link or a file, but must be a directory",
				Advice:  "remove it from the image",
			}
		}

		// A file system of the kernel will be mounted here. It hides the image's files, and has no place on the node.
		v.mounts[f.path] = nil
	}

	return v, v.checkOwnPaths()
}

// checkOwnPaths refuses an image that could lead the runtime's own mounts elsewhere, such as over a file of /proc.
// An image that was made from a container has their mount points, which do no harm.
func (v *View) checkOwnPaths() error {
	for name, kind := range map[string]uint32{runtime.InitPath: unix.S_IFREG, runtime.SocketsPath: unix.S_IFDIR} {
		// Both paths are directly below the root, so one lookup finds them without following a link.
		f, err := v.lookUp(v.root(), path.Base(name))
		if err != nil {
			return fmt.Errorf("look up %s in the image: %w", name, err)
		}

		if len(f.places) > 0 && !f.is(kind) {
			return &runtime.SettingError{
				Field:   "image",
				Message: name + " is reserved for clusterd",
				Advice:  "remove it from the image",
			}
		}
	}

	return nil
}

// Mount adds a mount to the view. It returns a *runtime.SettingError if the mount would cover a path of the
// kernel, also through links in the image or in an earlier mount.
func (v *View) Mount(m runtime.Mount) error {
	target := m.Target

	f, err := v.resolve(target)
	if err != nil {
		return explain(target, err)
	}

	if isReserved(f.path, path.Clean(target)) {
		return &runtime.SettingError{
			Field:   target,
			Message: fmt.Sprintf("leads to %q, which is reserved for the kernel or the runtime", f.path),
			Advice:  "choose another path for the file or mount, or remove the link from the image or volume",
		}
	}

	// As in the kernel, a mount hides the earlier ones below it.
	maps.DeleteFunc(v.mounts, func(earlier string, _ []place) bool { return isBelow(earlier, f.path) })
	v.mounts[f.path] = []place{{root: m.Source}}

	// Only the agent writes to a private mount, so FindSharedParent does not report it.
	v.isPrivate[f.path] = m.Private

	return nil
}

// FindSharedParent returns a mount, or /dev/shm, through which a path leads, or "". Another container can put a
// link there after any check.
func (v *View) FindSharedParent(name string) (string, error) {
	f, err := v.resolve(name)
	if err != nil {
		return "", explain(name, err)
	}

	return f.via, nil
}

// isReserved reports whether a mount must not be at a resolved path. runc trusts these paths: it hides files of
// /proc by mounting /dev/null on them, for example. The rest of /dev is allowed only where the user has declared
// it, except for /dev/shm, to which many images link.
func isReserved(resolved, declared string) bool {
	isInside := func(dir string) bool { return isBelow(resolved, dir) }

	switch {
	case resolved == "/", isInside(runtime.InitPath), isInside(runtime.SocketsPath):
		return true
	case slices.ContainsFunc([]string{"/proc", "/sys", "/dev/null", "/dev/ptmx", "/dev/pts"}, isInside):
		return true
	default:
		return resolved != declared && isInside("/dev") && !isInside("/dev/shm")
	}
}

// isBelow reports whether a path is dir or inside it.
func isBelow(name, dir string) bool { return name == dir || strings.HasPrefix(name, dir+"/") }

// ReadFile returns the content of a file, or os.ErrNotExist. It returns a *runtime.SettingError for a file that
// is not regular or larger than 4 MiB.
func (v *View) ReadFile(name string) ([]byte, error) {
	file, size, err := v.openRegular(name)
	if errors.Is(err, errWrongType) {
		return nil, refuseFile(name)
	}

	if err != nil {
		return nil, err
	}

	defer file.Close()

	if size > maxFileSize {
		return nil, refuseFile(name)
	}

	return io.ReadAll(io.LimitReader(file, size))
}

func refuseFile(name string) error {
	return &runtime.SettingError{
		Field:   name,
		Message: fmt.Sprintf("must be a regular file of at most %d MiB", maxFileSize>>20),
		Advice:  "correct it in the image or volume",
	}
}

var errWrongType = errors.New("wrong type of file")

// openRegular opens a regular file for reading. Callers must read at most size bytes, because it may grow.
func (v *View) openRegular(name string) (file *os.File, size int64, err error) {
	f, err := v.resolve(name)
	if err != nil {
		return nil, 0, explain(name, err)
	}

	if len(f.places) == 0 {
		return nil, 0, explain(name, os.ErrNotExist)
	}

	file, size, err = f.places[0].openAs(unix.S_IFREG)
	if err != nil {
		return nil, 0, explain(name, err)
	}

	return file, size, nil
}

// openAs opens a file for reading if it has the type, such as unix.S_IFREG. Otherwise it returns errWrongType.
// It checks the type on an O_PATH descriptor, and then reopens that through /proc. Opening a FIFO or a device of a
// hostile image could already block or have effects.
func (p place) openAs(kind uint32) (opened *os.File, size int64, err error) {
	fd, err := p.open()
	if err != nil {
		return nil, 0, err
	}
	defer unix.Close(fd)

	var f file
	if err := unix.Fstat(fd, &f.stat); err != nil { // it may have been replaced
		return nil, 0, err
	}

	if !f.is(kind) {
		return nil, 0, errWrongType
	}

	// Without O_NONBLOCK, a container that holds a lease on the file could delay this call.
	opened, err = os.OpenFile("/proc/self/fd/"+strconv.Itoa(fd), os.O_RDONLY|unix.O_NONBLOCK, 0)

	return opened, f.stat.Size, err
}

// explain adds the path to an error, and makes it a *runtime.SettingError if a retry cannot help.
func explain(name string, err error) error {
	if errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENAMETOOLONG) {
		return &runtime.SettingError{
			Field:   name,
			Message: "the path is too long, or its links form a loop",
			Advice:  "correct the path, or the links in the image or volume",
		}
	}

	return fmt.Errorf("look up %s in the container: %w", name, err)
}
