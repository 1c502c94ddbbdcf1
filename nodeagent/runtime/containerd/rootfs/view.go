//go:build linux

// Package rootfs shows the files of a container as it will see them, without mounting anything. It assumes that
// the image and the volumes are hostile.
//
// Invariants:
//   - The kernel follows no link of an image or a volume. This package resolves them inside the container.
//   - Only regular files and directories are opened for reading: a FIFO would block, and a device would be one
//     of the node.
//   - The work for each path is bounded.
package rootfs

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// maxSteps limits the names in a path, including those of the links on its way.
const maxSteps = 255

// View is the root file system of a container with its mounts.
type View struct {
	layers []place
	mounts map[string][]place // by their resolved target; the kernel's file systems have no place

	isPrivate map[string]bool // by the paths of mounts; see runtime.Mount.Private
}

// place is a file on the node.
type place struct {
	root string // a layer, or the source of a mount
	path string // below root, without links; empty: root itself
}

// file is a path of the container.
type file struct {
	path   string
	places []place     // none if it does not exist; several for a directory of several layers, the top one first
	stat   unix.Stat_t // of the first place
	link   string      // target of a symbolic link
	// via is a directory on the way to the file that other containers can change, or empty. Only resolve sets it.
	via string
}

func (f file) is(kind uint32) bool { return f.stat.Mode&unix.S_IFMT == kind }

// resolve follows all links of a path. Like runc, it takes names that do not exist for directories. It stops in
// /proc and /sys, whose links are unknown here.
func (v *View) resolve(name string) (file, error) {
	trail := []file{v.root()}
	rest := strings.Split(name, "/")
	via := ""

	for steps := 0; len(rest) > 0; steps++ {
		if steps > maxSteps {
			return file{}, unix.ELOOP
		}

		next := rest[0]
		rest = rest[1:]

		switch next {
		case "", ".":
			continue
		case "..":
			trail = trail[:max(1, len(trail)-1)]
			continue
		}

		dir := trail[len(trail)-1]
		isMount := len(v.mounts[dir.path]) > 0 || dir.path == "/dev/shm" // the containers of a pod share /dev/shm

		if isMount && !v.isPrivate[dir.path] {
			via = dir.path
		}

		f, err := v.lookUp(dir, next)
		switch {
		case err != nil:
			return file{}, err
		case f.path == "/proc" || f.path == "/sys":
			return file{path: f.path}, nil
		case !f.is(unix.S_IFLNK):
			trail = append(trail, f)
			continue
		case path.IsAbs(f.link):
			trail = trail[:1]
		}

		rest = append(strings.Split(f.link, "/"), rest...)
	}

	found := trail[len(trail)-1]
	found.via = via

	return found, nil
}

func (v *View) root() file {
	return file{path: "/", places: v.layers, stat: unix.Stat_t{Mode: unix.S_IFDIR}}
}

// lookUp returns an entry of a directory, without following a link.
func (v *View) lookUp(dir file, name string) (file, error) {
	full := path.Join(dir.path, name)

	candidates, isMount := v.mounts[full]
	if !isMount && dir.is(unix.S_IFDIR) {
		for _, p := range dir.places {
			candidates = append(candidates, place{root: p.root, path: path.Join(p.path, name)})
		}
	}

	return merge(full, candidates)
}

// merge combines the entries that layers have for a path, by the rules of overlayfs. Images cannot set its other
// attributes, such as redirects: containerd does not unpack them.
func merge(name string, candidates []place) (file, error) {
	merged := file{path: name}

	for i, p := range candidates {
		f, err := p.inspect()
		if errors.Is(err, unix.ENOENT) {
			continue
		}

		if err != nil {
			return file{}, err
		}

		// A device 0:0 marks a file as deleted. Only directories merge, so anything else below one ends the search.
		isWhiteout := f.is(unix.S_IFCHR) && f.stat.Rdev == 0
		isHidden := len(merged.places) > 0 && !f.is(unix.S_IFDIR)

		if isWhiteout || isHidden {
			break
		}

		if len(merged.places) == 0 {
			merged.stat = f.stat
			merged.link = f.link
		}

		merged.places = append(merged.places, p)

		// A file hides all layers below. The test for the last layer is a shortcut: it has nothing to hide.
		if i == len(candidates)-1 || !f.is(unix.S_IFDIR) {
			break
		}

		isOpaque, err := p.isOpaque()
		if err != nil || isOpaque {
			return merged, err
		}
	}

	return merged, nil
}

// open returns a descriptor that names the file without opening it. A running container may change a volume
// meanwhile, so the kernel must refuse links on the way.
func (p place) open() (fd int, err error) {
	root, err := unix.Open(p.root, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil || p.path == "" {
		return root, err
	}

	defer unix.Close(root)

	return unix.Openat2(root, p.path, &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_SYMLINKS,
	})
}

// inspect returns the type of a file, and its target if it is a link.
func (p place) inspect() (f file, err error) {
	fd, err := p.open()
	if err != nil {
		return file{}, err
	}
	defer unix.Close(fd)

	if err := unix.Fstat(fd, &f.stat); err != nil || !f.is(unix.S_IFLNK) {
		return f, err
	}

	target := make([]byte, unix.PathMax)

	n, err := unix.Readlinkat(fd, "", target)
	if err != nil {
		return file{}, err
	}

	f.link = string(target[:n])

	return f, nil
}

// isOpaque reports whether a directory of a layer hides the same directory of the layers below.
func (p place) isOpaque() (bool, error) {
	value := make([]byte, 1)

	_, err := unix.Lgetxattr(path.Join(p.root, p.path), "trusted.overlay.opaque", value)
	if err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.ENOTSUP) {
		return false, fmt.Errorf("read the attributes of a layer: %w", err)
	}

	return value[0] == 'y', nil
}
