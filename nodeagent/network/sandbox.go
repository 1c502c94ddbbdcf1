//go:build linux

package network

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// namespaces are the files of a sandbox in the order in which they are mounted. If the
// last one is mounted, the sandbox is complete.
var namespaces = [...]string{"net", "ipc", "uts"}

// pin creates a sandbox in dir: new namespaces that are bind-mounted as files. It keeps a
// complete sandbox and replaces an incomplete one. If network is open, the sandbox uses
// that network namespace instead of a new one. sysctls are set in the new namespaces.
func pin(dir, hostname string, network netns.NsHandle, sysctls map[string]string) error {
	if isPinned(dir) {
		return nil
	}

	if err := unpin(dir); err != nil {
		return err
	}

	if err := os.MkdirAll(dir, 0o711); err != nil {
		return err
	}

	for _, kind := range namespaces {
		f, err := os.OpenFile(filepath.Join(dir, kind), os.O_CREATE|os.O_RDONLY, 0o444)
		if err != nil {
			return err
		}

		f.Close()
	}

	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		done <- unshare(dir, hostname, network, sysctls)
	}()

	return <-done
}

// unshare creates new namespaces for the calling thread and mounts them in dir.
func unshare(dir, hostname string, network netns.NsHandle, sysctls map[string]string) error {
	kinds := unix.CLONE_NEWIPC | unix.CLONE_NEWUTS
	if network.IsOpen() {
		if err := netns.Set(network); err != nil {
			return fmt.Errorf("enter the node's network namespace: %w", err)
		}
	} else {
		kinds |= unix.CLONE_NEWNET
	}

	if err := unix.Unshare(kinds); err != nil {
		return fmt.Errorf("unshare: %w", err)
	}

	if err := unix.Sethostname([]byte(hostname)); err != nil {
		return fmt.Errorf("hostname %q: %w", hostname, err)
	}

	if !network.IsOpen() { // otherwise the namespace belongs to the node
		if err := allowUnprivilegedNetworking(); err != nil {
			return err
		}
	}

	for _, name := range slices.Sorted(maps.Keys(sysctls)) {
		if err := setSysctl(name, sysctls[name]); err != nil {
			return err
		}
	}

	for _, kind := range namespaces {
		src := "/proc/thread-self/ns/" + kind
		if err := unix.Mount(src, filepath.Join(dir, kind), "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("pin %s namespace: %w", kind, err)
		}
	}

	return nil
}

// allowUnprivilegedNetworking lets containers ping and listen on port 80 without CAP_NET_RAW and
// CAP_NET_BIND_SERVICE. Call it in a network namespace that belongs to the pod.
func allowUnprivilegedNetworking() error {
	if err := os.WriteFile("/proc/sys/net/ipv4/ping_group_range", []byte("0 2147483647"), 0); err != nil {
		return err
	}

	return os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0)
}

// runInNamespace calls f on a thread in a network namespace.
func runInNamespace(ns netns.NsHandle, f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, as in pin

		if err := netns.Set(ns); err != nil {
			done <- fmt.Errorf("enter network namespace: %w", err)
			return
		}

		done <- f()
	}()

	return <-done
}

// SysctlError is a kernel parameter that the kernel refuses.
type SysctlError struct{ Name, Reason string }

func (e *SysctlError) Error() string { return fmt.Sprintf("sysctl %s: %s", e.Name, e.Reason) }

// setSysctl sets a parameter of the calling thread's namespaces.
func setSysctl(name, value string) error {
	err := os.WriteFile("/proc/sys/"+strings.ReplaceAll(name, ".", "/"), []byte(value), 0)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrNotExist):
		return &SysctlError{Name: name, Reason: "the kernel of the node has no such parameter for pods"}
	case errors.Is(err, fs.ErrPermission):
		return &SysctlError{Name: name, Reason: "the kernel of the node does not let pods change it"}
	}

	reason := fmt.Sprintf("the kernel of the node does not accept %q: %v", value, errors.Unwrap(err))

	return &SysctlError{Name: name, Reason: reason}
}

// isPinned reports whether dir has a complete sandbox. After a reboot the files still
// exist, but nothing is mounted on them.
func isPinned(dir string) bool {
	for _, kind := range namespaces {
		var st unix.Statfs_t
		if unix.Statfs(filepath.Join(dir, kind), &st) != nil || st.Type != unix.NSFS_MAGIC {
			return false
		}
	}

	return true
}

// unpin removes a complete or incomplete sandbox.
func unpin(dir string) error {
	for _, kind := range namespaces {
		path := filepath.Join(dir, kind)
		for { // after a crash, a namespace may be mounted more than once
			err := unix.Unmount(path, unix.MNT_DETACH)
			if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
				break
			}

			if err != nil {
				return fmt.Errorf("unmount %s: %w", path, err)
			}
		}
	}

	return os.RemoveAll(dir)
}

// listPinned returns the names of the sandboxes in root, which are the UIDs of their
// pods.
func listPinned(root string) ([]string, error) {
	entries, err := os.ReadDir(root)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	if err != nil {
		return nil, err
	}

	var uids []string
	for _, e := range entries {
		if e.IsDir() {
			uids = append(uids, e.Name())
		}
	}

	return uids, nil
}
