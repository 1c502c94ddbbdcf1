package testkit

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/privileges"
)

// isolatedVariable is set in the environment after Isolate has restarted the test program.
const isolatedVariable = "CLUSTERD_TEST_ISOLATED"

var checkPrivileges = sync.OnceValue(privileges.Check)

// Root requires the privileges to run containers on Linux.
func Root() error {
	if err := checkPrivileges(); err != nil {
		return fmt.Errorf("needs root on a machine or in a privileged container: %w", err)
	}

	return nil
}

// Isolate moves the test program into its own network and mount namespaces. The network has only loopback,
// so no packet leaves the machine. All mounts are shared, as under systemd. Links, rules and mounts that
// remain after the tests disappear with the namespaces.
//
// It restarts the program, so call it first in TestMain. It does nothing if the requirement Root is missing,
// because the tests that need isolation do not run then.
func Isolate() {
	if os.Getenv(isolatedVariable) != "" || Root() != nil {
		return
	}

	fmt.Fprintln(os.Stderr, "isolate the tests:", restartIsolated())
	os.Exit(1)
}

// restartIsolated returns only if it fails.
func restartIsolated() error {
	runtime.LockOSThread() // exec keeps the namespaces of the calling thread

	if err := unix.Unshare(unix.CLONE_NEWNS | unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("create namespaces: %w", err)
	}

	if err := isolateMounts(); err != nil {
		return err
	}

	if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}); err != nil {
		return fmt.Errorf("start loopback: %w", err)
	}

	program, err := os.Executable()
	if err != nil {
		return err
	}

	err = syscall.Exec(program, os.Args, append(os.Environ(), isolatedVariable+"=1"))

	return fmt.Errorf("restart %s: %w", program, err)
}

func isolateMounts() error {
	// Make the mounts private first: until then, unmounting something here also unmounts it on the machine.
	if err := unix.Mount("", "/", "", unix.MS_PRIVATE|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("make the mounts private: %w", err)
	}

	if err := remountSysfs(); err != nil {
		return err
	}

	// Local clusters register their networks here, and read their settings. containerd and Docker have fixed
	// paths for some of their files. Those of the machine are out of reach.
	private := []string{
		"/run/clusterd", "/run/netns", "/etc/clusterd", "/run/containerd", "/var/lib/cni", "/run/docker", "/etc/docker",
	}

	for _, dir := range private {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}

		if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=755"); err != nil {
			return fmt.Errorf("mount %s: %w", dir, err)
		}
	}

	if err := unix.Mount("", "/", "", unix.MS_SHARED|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("make the mounts shared: %w", err)
	}

	return nil
}

// remountSysfs makes /sys show the links of the new network namespace, and keeps the cgroups below it.
func remountSysfs() error {
	const cgroups = "/sys/fs/cgroup"

	tree, err := unix.OpenTree(unix.AT_FDCWD, cgroups, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err != nil {
		return fmt.Errorf("copy the mounts of %s: %w", cgroups, err)
	}
	defer unix.Close(tree)

	if err := unix.Unmount("/sys", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount /sys: %w", err)
	}

	if err := unix.Mount("sysfs", "/sys", "sysfs", 0, ""); err != nil {
		return fmt.Errorf("mount /sys: %w", err)
	}

	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, cgroups, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("mount %s: %w", cgroups, err)
	}

	return nil
}

// Sysctl sets a kernel parameter, such as "fs/protected_regular", until the test ends. It
// affects the whole machine, so a lock serializes the test programs that use it.
func Sysctl(t testing.TB, name, value string) {
	t.Helper()
	path := filepath.Join("/proc/sys", name)

	lock, err := os.OpenFile("/run/clusterd-test-sysctl.lock", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { lock.Close() })

	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		t.Fatal(err)
	}

	old, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	set := func(value string) {
		if err := os.WriteFile(path, []byte(strings.TrimSpace(value)), 0); err != nil {
			t.Errorf("set %s: %v", name, err)
		}
	}
	t.Cleanup(func() { set(string(old)) })
	set(value)
}
