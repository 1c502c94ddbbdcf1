//go:build linux

// Package userns provides the user namespaces of pods: ranges of IDs, the namespaces, and mounts that
// translate the owners of files.
//
// Invariants:
//   - No range is allocated twice on a machine, even if it runs several nodes.
//   - No process remains for a namespace. It is pinned as a file.
package userns

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
)

// Create creates a user namespace with a range of IDs, and network, IPC and UTS namespaces that belong to it.
// It calls the function use with a directory like /proc/self/ns, which has a file for each namespace. To keep a
// namespace after Create has returned, that function must bind-mount its file or enter it.
func Create(ids Range, use func(dir string) error) error {
	raiseLimits()

	// A process with several threads cannot move into a new user namespace, so a child process creates it. The thread
	// that starts the child must outlive it, because Pdeathsig kills the child when that thread ends.
	return thread.Run(func() error {
		var child *os.Process

		err := chooseCreator(ids).AsRoot(func() (err error) {
			child, err = startStopped()
			return err
		})

		// AsRoot can fail after the child has started, so this comes before the check of err.
		if child != nil {
			defer killAndWait(child)
		}

		if err != nil {
			return fmt.Errorf("create a user namespace: %w", err)
		}

		if err := mapIDs(child.Pid, ids); err != nil {
			return fmt.Errorf("create a user namespace: %w", err)
		}

		return use(fmt.Sprintf("/proc/%d/ns", child.Pid))
	})
}

// chooseCreator returns the range whose root user creates the namespace: ids, or 0 for the node's root.
//
// The kernel charges the inotify instances, signals and message queues of a namespace to its creator. The pod's own
// root is preferred, so that one pod cannot use up those of the node and of all other pods. But if the node's root
// lacks CAP_SYS_RESOURCE, it can set the ulimits of containers only in namespaces that it has created itself.
func chooseCreator(ids Range) Range {
	if has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); has != 1 {
		return 0
	}

	return ids
}

// startStopped starts a process in new namespaces. It is traced, so it stops before its first instruction.
//
// CLONE_VM and CLONE_VFORK are only for speed: the child shares this process's memory until exec, which saves a costly
// copy of the page tables. Go omits these flags for a new user namespace, so that the parent can map the IDs before
// exec. This child never runs, so mapIDs can do that afterwards.
func startStopped() (*os.Process, error) {
	const namespaces = unix.CLONE_NEWUSER | unix.CLONE_NEWNET | unix.CLONE_NEWIPC | unix.CLONE_NEWUTS

	return os.StartProcess("/proc/self/exe", []string{"userns"}, &os.ProcAttr{
		Env: []string{},
		Sys: &syscall.SysProcAttr{
			Cloneflags: namespaces | unix.CLONE_VM | unix.CLONE_VFORK,
			Ptrace:     true,
			Pdeathsig:  syscall.SIGKILL,
		},
	})
}

// mapIDs gives the new user namespace of a process its users and groups.
func mapIDs(pid int, ids Range) error {
	mapping := fmt.Appendf(nil, "0 %d %d", ids, Size)

	for _, name := range []string{"uid_map", "gid_map"} {
		if err := os.WriteFile(fmt.Sprintf("/proc/%d/%s", pid, name), mapping, 0); err != nil {
			return err
		}
	}

	return nil
}

// killAndWait kills a traced process, and waits until it is gone. Process.Wait would return when it has stopped.
func killAndWait(child *os.Process) {
	defer child.Release() //nolint:errcheck // it cannot fail on Linux

	_ = child.Kill() // fails if it has ended

	for {
		var status unix.WaitStatus

		_, err := unix.Wait4(child.Pid, &status, 0, nil)
		if !errors.Is(err, unix.EINTR) && !status.Stopped() {
			return
		}
	}
}

// raiseLimits lifts the limits of this process that a new user namespace inherits as limits for all its processes
// together. The ulimits of containers could not exceed them otherwise.
var raiseLimits = sync.OnceFunc(func() {
	unlimited := &unix.Rlimit{Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY}
	inherited := []int{unix.RLIMIT_MEMLOCK, unix.RLIMIT_MSGQUEUE, unix.RLIMIT_NPROC, unix.RLIMIT_SIGPENDING}

	for _, resource := range inherited {
		_ = unix.Setrlimit(resource, unlimited) // if this process cannot raise a limit, neither can runc
	}
})

// AsRoot calls f with the effective user and group of the range's root. The thread keeps its capabilities.
// Call it within thread.Run.
func (r Range) AsRoot(f func() error) error {
	const noSetuidFixup = 1 << 2 // SECBIT_NO_SETUID_FIXUP, see capabilities(7)

	if err := unix.Prctl(unix.PR_SET_SECUREBITS, noSetuidFixup, 0, 0, 0); err != nil {
		return fmt.Errorf("keep the capabilities: %w", err)
	}

	if err := setEffectiveIDs(uint32(r)); err != nil {
		return err
	}

	err := f()

	return errors.Join(err, setEffectiveIDs(0))
}

// setEffectiveIDs sets the user and the group of the calling thread. The functions of Go change all threads.
func setEffectiveIDs(id uint32) error {
	const unchanged = ^uintptr(0)

	for _, call := range []uintptr{unix.SYS_SETRESGID, unix.SYS_SETRESUID} {
		if _, _, errno := unix.RawSyscall(call, unchanged, uintptr(id), unchanged); errno != 0 {
			return fmt.Errorf("become user %d: %w", id, errno)
		}
	}

	return nil
}

// MountReadOnly creates an idmapped mount of source at target. namespace is the path of a user namespace, whose
// processes then see the owners that the files have on disk. Nothing is copied or changed.
func MountReadOnly(source, target, namespace string) error {
	users, err := os.Open(namespace)
	if err != nil {
		return err
	}
	defer users.Close()

	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("copy the mount of %s: %w", source, err)
	}
	defer unix.Close(tree)

	err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{
		Attr_set:    unix.MOUNT_ATTR_IDMAP | unix.MOUNT_ATTR_RDONLY,
		Propagation: unix.MS_PRIVATE, // otherwise a mount on target would also cover source
		Userns_fd:   uint64(users.Fd()),
	})
	if err != nil {
		return fmt.Errorf("create an idmapped mount of %s: %w", source, err)
	}

	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("mount %s at %s: %w", source, target, err)
	}

	return nil
}
