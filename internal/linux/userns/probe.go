//go:build linux

package userns

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Probe returns why containers cannot have user namespaces on this machine, with the fix, or nil. runDir
// will have their root file systems, and dataDirs their images and files. It writes nothing to dataDirs, so that
// a full disk does not change the result.
func Probe(runDir string, dataDirs ...string) error {
	if err := CheckReachable(runDir); err != nil {
		return err
	}

	return ProbeMounts(runDir, dataDirs...)
}

// ProbeMounts is the part of Probe that creates a user namespace, and mounts dataDirs for it below runDir.
func ProbeMounts(runDir string, dataDirs ...string) error {
	// The two errors stay apart, because they have different fixes.
	var mountErr error

	err := Create(firstRange, func(namespaces string) error {
		for _, dir := range dataDirs {
			if mountErr == nil {
				mountErr = probeOverlay(dir, filepath.Join(runDir, "probe"), filepath.Join(namespaces, "user"))
			}
		}

		return nil
	})
	if err != nil {
		return fmt.Errorf(
			"%w: the sysctl user.max_user_namespaces must be above 0, and kernel.yama.ptrace_scope below 3",
			err,
		)
	}

	if mountErr != nil {
		return fmt.Errorf("%w: use Linux 5.19 or later, and a data directory on ext4, XFS or Btrfs", mountErr)
	}

	return nil
}

// CheckReachable returns an error unless all users may pass through dir. runc enters the root file system of a
// container as the root of its pod.
func CheckReachable(dir string) error {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}

	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		info, err := os.Stat(dir)
		if err != nil {
			return err
		}

		if info.Mode()&0o001 == 0 {
			return fmt.Errorf("only its owner can pass through %s: run chmod o+x %[1]s", dir)
		}
	}

	return nil
}

// probeOverlay mounts an overlay at point, with an idmapped mount of dir as a layer, and removes it again.
func probeOverlay(dir, point, namespace string) error {
	if err := os.MkdirAll(point, 0o700); err != nil {
		return err
	}

	defer os.Remove(point)

	if err := unix.Mount("probe", point, "tmpfs", 0, "mode=0700"); err != nil {
		return fmt.Errorf("mount tmpfs at %s: %w", point, err)
	}

	defer unix.Unmount(point, unix.MNT_DETACH) //nolint:errcheck // it also removes the mounts below

	// An overlay without an upper directory needs at least two layers.
	mapped := filepath.Join(point, "mapped")
	empty := filepath.Join(point, "empty")

	for _, layer := range []string{mapped, empty} {
		if err := os.Mkdir(layer, 0o700); err != nil {
			return err
		}
	}

	if err := MountReadOnly(dir, mapped, namespace); err != nil {
		return err
	}

	if err := unix.Mount("probe", empty, "overlay", unix.MS_RDONLY, "lowerdir="+mapped+":"+empty); err != nil {
		return fmt.Errorf("mount an overlay on an idmapped mount of %s: %w", dir, err)
	}

	return nil
}
