//go:build linux

// Package privileges finds out whether this process may run containers. The user ID does not tell:
// root in a container usually may not.
package privileges

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
)

// Check tries what a node does, and returns an error that names the first missing privilege. It leaves no trace.
//
// `make demo` decides before it compiles, so find_obstacle in .ci/local.sh tries the same operations.
func Check() error {
	// The thread ends afterwards, and the new namespaces with it.
	if err := thread.Run(tryNamespaces); err != nil {
		return err
	}

	if err := checkCgroups("/sys/fs/cgroup"); err != nil {
		return err
	}

	loop, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("loop devices are not available (%w)", err)
	}

	return loop.Close()
}

// tryNamespaces moves the calling thread into new namespaces, and changes them.
func tryNamespaces() error {
	if err := unix.Unshare(unix.CLONE_NEWNS | unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("creating namespaces needs the capability CAP_SYS_ADMIN (%w)", err)
	}

	if err := unix.Mount("", "/", "", unix.MS_PRIVATE|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("mounts are not allowed, as under AppArmor or in a chroot (%w)", err)
	}

	if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}); err != nil {
		return fmt.Errorf("configuring networks needs the capability CAP_NET_ADMIN (%w)", err)
	}

	return nil
}

// checkCgroups returns an error unless cgroups with limits can be created below root.
func checkCgroups(root string) error {
	if unix.Access(filepath.Join(root, "memory/cgroup.procs"), unix.W_OK) == nil {
		return nil // version 1
	}

	if err := unix.Access(filepath.Join(root, "cgroup.procs"), unix.W_OK); err != nil {
		return fmt.Errorf("the cgroups at %s are not writable (%w)", root, err)
	}

	// Only the machine's root cgroup, which has no type, may have both processes and children with limits.
	_, err := os.Stat(filepath.Join(root, "cgroup.type"))
	if pids, _ := os.ReadFile(filepath.Join(root, "cgroup.procs")); err == nil && len(pids) > 0 {
		return errors.New("the private cgroup namespace of this container allows no cgroups with limits")
	}

	return nil
}
