//go:build linux

package volume

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
)

// Pods control the files of a volume, and can replace a directory with a link at any moment. So directories in a
// volume are opened without following links, and are then used only through their descriptors.

// mountSubdir mounts the directory m.Path of a volume at point, unless something is mounted there. content is the
// directory with the files of the volume. field names the mount in errors.
func mountSubdir(field, content string, m api.Mount, point string) error {
	if mounts.IsPoint(point) {
		return nil
	}

	dir, err := makeSubdir(content, m.Path)
	if err != nil {
		return explainSubdir(field+".path", m, err)
	}
	defer dir.Close()

	if err := os.MkdirAll(point, 0o711); err != nil {
		return err
	}

	return mounts.Bind(int(dir.Fd()), point)
}

// makeSubdir opens the directory with a relative path in content, or content itself if the path is empty. It creates
// what is missing. Like the top of a volume, new directories let every user write.
func makeSubdir(content, path string) (*os.File, error) {
	dir, err := os.Open(content)
	if err != nil || path == "" {
		return dir, err
	}

	for name := range strings.SplitSeq(path, "/") {
		next, err := openDir(dir, name)
		if errors.Is(err, unix.ENOENT) {
			if err = makeOpenDir(dir, name); err == nil || errors.Is(err, unix.EEXIST) {
				next, err = openDir(dir, name)
			}
		}

		dir.Close()

		if err != nil {
			return nil, err
		}

		dir = next
	}

	return dir, nil
}

// makeOpenDir creates a directory with the mode 0777 in one step. A later chmod could hit another directory, or be
// lost in a crash.
func makeOpenDir(parent *os.File, name string) error {
	return thread.Run(func() error {
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return fmt.Errorf("give the thread its own umask: %w", err)
		}

		unix.Umask(0)

		return unix.Mkdirat(int(parent.Fd()), name, 0o777)
	})
}

// openDir opens an entry of a directory. If that is no directory, isNoDir is true for the error.
func openDir(parent *os.File, name string) (*os.File, error) {
	fd, err := unix.Openat2(int(parent.Fd()), name, &unix.OpenHow{
		Flags:   unix.O_RDONLY | unix.O_DIRECTORY | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV,
	})
	if err != nil {
		return nil, err
	}

	return os.NewFile(uintptr(fd), name), nil
}

func isNoDir(err error) bool { return errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENOTDIR) }

// explainSubdir returns a *PathError if a directory of a volume is unusable until somebody changes the volume.
func explainSubdir(field string, m api.Mount, err error) error {
	switch {
	case isNoDir(err):
		return &PathError{
			Field:   field,
			Message: m.Path + " or a directory above it is a symbolic link or a file in volume " + m.Volume,
			Advice:  "choose another path, or remove the link or file with a pod that mounts the whole volume",
		}
	case errors.Is(err, unix.ENOSPC):
		return &PathError{
			Field:   field,
			Message: "volume " + m.Volume + " has too little free space, or too few free inodes",
			Advice:  "increase the size of the volume",
		}
	}

	return err
}
