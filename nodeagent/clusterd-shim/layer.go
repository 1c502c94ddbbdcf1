//go:build linux

package main

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/containerd/containerd/api/types"
	"golang.org/x/sys/unix"
)

// moveLayer changes the mounts of a root file system so that the container writes to a new directory, instead of
// its snapshot. The snapshot is on the node's disk, where nothing limits its size. An empty dir changes nothing.
func moveLayer(rootfs []*types.Mount, dir string) error {
	if dir == "" {
		return nil
	}

	upper := filepath.Join(dir, "fs")
	work := filepath.Join(dir, "work")

	if err := os.RemoveAll(dir); err != nil { // remains of an interrupted start
		return err
	}

	for _, path := range []string{dir, upper, work} {
		if err := os.Mkdir(path, 0o700); err != nil {
			return err
		}
	}

	for _, m := range rootfs {
		// The upper directory gives / of the container its owner and mode.
		if err := copyOwnerAndMode(findWritableDir(m), upper); err != nil {
			return err
		}

		redirect(m, upper, work)
	}

	return nil
}

// findWritableDir returns the directory to which a mount writes.
func findWritableDir(m *types.Mount) string {
	for _, option := range m.Options {
		if dir, ok := strings.CutPrefix(option, "upperdir="); ok {
			return dir
		}
	}

	return m.Source
}

// redirect makes a mount write to upper.
func redirect(m *types.Mount, upper, work string) {
	if m.Type != "overlay" { // an image without layers has a bind mount
		m.Source = upper
		return
	}

	for i, option := range m.Options {
		switch name, _, _ := strings.Cut(option, "="); name {
		case "upperdir":
			m.Options[i] = "upperdir=" + upper
		case "workdir":
			m.Options[i] = "workdir=" + work
		}
	}

	// xino shows all files on one device, although the layers are on two. volatile omits syncs, because no
	// container is started again after a crash.
	m.Options = append(m.Options, "xino=auto", "volatile")
}

// addMountOptions adds options that are separated by commas to the mounts of a root file system.
func addMountOptions(rootfs []*types.Mount, options string) {
	if options == "" {
		return
	}

	for _, m := range rootfs {
		m.Options = append(m.Options, strings.Split(options, ",")...)
	}
}

func copyOwnerAndMode(from, to string) error {
	var st unix.Stat_t
	if err := unix.Stat(from, &st); err != nil {
		return err
	}

	if err := os.Chown(to, int(st.Uid), int(st.Gid)); err != nil {
		return err
	}

	return unix.Chmod(to, st.Mode&^unix.S_IFMT)
}
