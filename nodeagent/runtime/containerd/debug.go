//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/command"
)

// A debug container joins a running container, its target: see runtime.Container.Target and decision 134.

// resolverFiles are the mounts that a debug container takes over, so that names mean the same as in its target.
var resolverFiles = []string{"/etc/hostname", "/etc/hosts", "/etc/resolv.conf"}

// joinTarget returns a debug container with what it has from its target, and an option that completes its spec.
func (r *Runtime) joinTarget(ctx context.Context, c runtime.Container) (runtime.Container, oci.SpecOpts, error) {
	pid, err := r.findRunningPID(ctx, c.Target)
	if err != nil {
		return c, nil, err
	}

	target, err := r.load(ctx, c.Target)
	if err != nil {
		return c, nil, err
	}

	spec, err := readExecSpec(ctx, target)
	if err != nil {
		return c, nil, fmt.Errorf("target %s: %w", c.Target, err)
	}

	user := spec.Process.User

	c.Command = []string{command.InitPath, "pause"}
	c.Security.User = fmt.Sprintf("%d:%d", user.UID, user.GID) // a name may mean another user in this image
	c.Mounts = slices.Clone(c.Mounts)

	for _, m := range spec.Mounts {
		if slices.Contains(resolverFiles, m.Destination) {
			// KeepsIDs leaves the owner of the target's file alone.
			c.Mounts = append(c.Mounts, runtime.Mount{
				Source:   m.Source,
				Target:   m.Destination,
				ReadOnly: true,
				KeepsIDs: true,
			})
		}
	}

	withGroups := func(_ context.Context, _ oci.Client, _ *containers.Container, s *oci.Spec) error {
		s.Process.User = user // /etc/group of this image must not add groups
		return nil
	}

	return c, oci.Compose(
		withGroups,
		oci.WithLinuxNamespace(specs.LinuxNamespace{Type: specs.PIDNamespace, Path: namespacePath(pid, "pid")}),
		// This makes runc create the mount point for mountTarget, also in a read-only root.
		oci.WithMounts([]specs.Mount{
			{Type: "tmpfs", Source: "tmpfs", Destination: runtime.TargetPath, Options: []string{"ro"}},
		}),
	), nil
}

func namespacePath(pid int, kind string) string { return fmt.Sprintf("/proc/%d/ns/%s", pid, kind) }

// findRunningPID returns the first process of a target, or ErrNotRunning.
func (r *Runtime) findRunningPID(ctx context.Context, target string) (int, error) {
	status, err := r.Status(ctx, target)
	if err != nil && !errors.Is(err, runtime.ErrNotFound) {
		return 0, err
	}

	if status.State != runtime.Running {
		return 0, fmt.Errorf("target %s: %w", target, runtime.ErrNotRunning)
	}

	return status.PID, nil
}

// findTargetPID returns the first process of a container's target, or 0 if it is no debug container.
func (r *Runtime) findTargetPID(ctx context.Context, c client.Container) (int, error) {
	info, err := c.Info(ctx, client.WithoutRefreshedMetadata)
	if err != nil || info.Labels[targetLabel] == "" {
		return 0, err
	}

	return r.findRunningPID(ctx, info.Labels[targetLabel])
}

// mountTarget shows a debug container the files of its target, and does nothing for other containers. pid is the
// container's process, which runc has created but not started.
//
// /proc/1/root would not do: without CAP_SYS_PTRACE, the kernel refuses it once the program has changed its user.
func (r *Runtime) mountTarget(ctx context.Context, c client.Container, pid int) error {
	targetPID, err := r.findTargetPID(ctx, c)
	if err != nil || targetPID == 0 {
		return err
	}

	mountErr := thread.Run(func() error { return mountRootOf(targetPID, pid) })

	// runc and mountRootOf have found the target by its PID. Had it ended before, that could be any other process.
	if _, err := r.findTargetPID(ctx, c); err != nil {
		return err
	}

	if mountErr != nil {
		return fmt.Errorf("mount the files of the target at %s: %w", runtime.TargetPath, mountErr)
	}

	return nil
}

// mountRootOf gives one process a copy of all mounts of another one, at TargetPath. The copies keep their flags, such
// as read-only. It changes the mount namespace of its thread.
func mountRootOf(sourcePID, receiverPID int) error {
	// Both are opened first, because the node's /proc is out of reach afterwards.
	source, err := os.Open(namespacePath(sourcePID, "mnt"))
	if err != nil {
		return err
	}
	defer source.Close()

	receiver, err := os.Open(namespacePath(receiverPID, "mnt"))
	if err != nil {
		return err
	}
	defer receiver.Close()

	// setns refuses a thread that shares its root directory with others.
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return os.NewSyscallError("unshare", err)
	}

	if err := unix.Setns(int(source.Fd()), unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("setns", err)
	}

	tree, err := unix.OpenTree(unix.AT_FDCWD, "/", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(tree)

	if err := unix.Setns(int(receiver.Fd()), unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("setns", err)
	}

	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, runtime.TargetPath, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return os.NewSyscallError("move_mount", err)
	}

	// From here on, paths are relative to the copy, so that no link of an image can redirect them.
	if err := unix.Fchdir(tree); err != nil {
		return os.NewSyscallError("fchdir", err)
	}

	// With the shared mounts of a privileged container, an unmount would reach the target, too.
	if err := unix.Mount("", ".", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return os.NewSyscallError("mount", err)
	}

	// The AppArmor profile protects these two by their usual paths, at which the debug container has its own.
	for _, dir := range []string{"proc", "sys"} {
		if err := unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
			return &os.PathError{Op: "unmount", Path: dir, Err: err}
		}
	}

	return nil
}

// stopCommands lets clusterd-init end and reap the commands of a debug container, such as those of a previous agent.
// If all processes were killed at once, they would stay as zombies of the target's program. Errors are dropped,
// because that kill follows anyway.
func stopCommands(ctx context.Context, c client.Container) {
	const timeout = 3 * time.Second

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// The idle first process ignores the signal. runc cannot send it: only its SIGKILL reaches all processes.
	for pids := listPIDs(ctx, c); len(pids) > 1; pids = listPIDs(ctx, c) {
		for _, pid := range pids {
			_ = unix.Kill(int(pid), command.StopSignal)
		}

		_ = wait.Sleep(ctx, 50*time.Millisecond) // listPIDs returns nothing once ctx has ended
	}
}
