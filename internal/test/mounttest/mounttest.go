//go:build linux

// Package mounttest gives tests the mounts and kernel settings of a machine with systemd,
// without affecting the machine that runs the tests.
package mounttest

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// entered is set in the environment after Enter has restarted the test program.
const entered = "CLUSTERD_TEST_MOUNTS"

// Enter moves the test program into its own mount namespace, in which all mounts are
// shared, as on a machine with systemd. It restarts the program, so call it first in
// TestMain. Mounts that remain after the tests disappear with the namespace.
//
// Without root it does nothing, since such tests cannot mount file systems.
func Enter() {
	if os.Geteuid() != 0 || os.Getenv(entered) != "" {
		return
	}
	if err := enter(); err != nil {
		fmt.Fprintln(os.Stderr, "mounttest:", err)
		os.Exit(1)
	}
}

func enter() error {
	runtime.LockOSThread() // exec keeps the mount namespace of the calling thread
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("create a mount namespace: %w", err)
	}
	// Make the mounts private first: until then, unmounting something here also unmounts it
	// on the machine.
	if err := unix.Mount("", "/", "", unix.MS_PRIVATE|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("make the mounts private: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_SHARED|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("make the mounts shared: %w", err)
	}
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	return fmt.Errorf("restart %s: %w", exe, syscall.Exec(exe, os.Args, append(os.Environ(), entered+"=1")))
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
