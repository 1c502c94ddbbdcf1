//go:build linux

package runtimetest

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// NewSandbox creates the namespaces of a pod like the agent does. They are mounted in the directory ns-POD below
// parent until the test ends.
func NewSandbox(tb testing.TB, parent, pod string, spec SandboxSpec) runtime.Sandbox {
	tb.Helper()

	dir := filepath.Join(parent, "ns-"+pod)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		tb.Fatal(err)
	}

	tb.Cleanup(func() {
		if _, err := mounts.Unmount(dir); err != nil {
			tb.Error(err)
		}

		os.RemoveAll(dir)
	})

	sandbox := spec.describe(pod)
	sandbox.Net = filepath.Join(dir, "net")
	sandbox.IPC = filepath.Join(dir, "ipc")
	sandbox.UTS = filepath.Join(dir, "uts")

	var err error
	if spec.HasUsers {
		sandbox.User = filepath.Join(dir, "user")
		sandbox.FirstID, err = pinWithUsers(dir)
	} else {
		err = thread.Run(func() error { return pinWithoutUsers(dir, spec.HostNetwork) })
	}

	if err != nil {
		tb.Fatal(err)
	}

	if err := thread.Run(func() error { return configure(sandbox) }); err != nil {
		tb.Fatal(err)
	}

	return sandbox
}

func pinWithUsers(dir string) (firstID uint32, err error) {
	ids, err := userns.MachineAllocator.Allocate(dir)
	if err != nil {
		return 0, err
	}

	err = userns.Create(ids, func(from string) error { return pin(from, dir, "user", "net", "ipc", "uts") })

	return uint32(ids), err
}

// pinWithoutUsers moves the calling thread into new namespaces, and mounts them on files in dir. With hostNetwork,
// it uses that network namespace.
func pinWithoutUsers(dir, hostNetwork string) (err error) {
	if hostNetwork != "" {
		err = enter(hostNetwork)
	} else {
		err = unix.Unshare(unix.CLONE_NEWNET)
	}

	if err := errors.Join(err, unix.Unshare(unix.CLONE_NEWIPC|unix.CLONE_NEWUTS)); err != nil {
		return err
	}

	return pin("/proc/thread-self/ns", dir, "net", "ipc", "uts")
}

func pin(from, dir string, kinds ...string) error {
	for _, kind := range kinds {
		file := filepath.Join(dir, kind)
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			return err
		}

		if err := unix.Mount(filepath.Join(from, kind), file, "", unix.MS_BIND, ""); err != nil {
			return err
		}
	}

	return nil
}

// configure moves the calling thread into a sandbox, and sets its host name, its sysctls and its loopback link.
func configure(sandbox runtime.Sandbox) error {
	if err := errors.Join(enter(sandbox.Net), enter(sandbox.IPC), enter(sandbox.UTS)); err != nil {
		return err
	}

	if err := unix.Sethostname([]byte(sandbox.Hostname)); err != nil {
		return err
	}

	for name, value := range sandbox.Sysctls {
		if err := os.WriteFile(sysctlPath(name), []byte(value), 0); err != nil {
			return err
		}
	}

	if sandbox.HostNetwork {
		return nil // the loopback link belongs to the host
	}

	return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}})
}

func sysctlPath(name string) string { return "/proc/sys/" + strings.ReplaceAll(name, ".", "/") }

// enter moves the calling thread into a namespace.
func enter(path string) error {
	namespace, err := os.Open(path)
	if err != nil {
		return err
	}
	defer namespace.Close()

	return unix.Setns(int(namespace.Fd()), 0)
}
