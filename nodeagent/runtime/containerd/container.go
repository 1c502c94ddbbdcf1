//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"github.com/containerd/containerd/api/types/runc/options"
	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/pkg/cio"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/containerd/errdefs"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup/stats"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
)

// Create stores the container and its snapshot. Start creates its task.
func (r *Runtime) Create(ctx context.Context, c runtime.Container) error {
	defer r.pods.lock(c.Pod)()

	if _, err := r.load(ctx, c.ID); !errors.Is(err, runtime.ErrNotFound) {
		return err // nil if the container exists
	}

	image, err := r.image(ctx, c.Image)
	if err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, err)
	}

	// remains of a call that a crash interrupted
	if err := r.removeState(ctx, c.Pod, c.ID, c.PodMemoryLimit > 0); err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, err)
	}

	err = r.newContainer(ctx, c, image)
	if errdefs.IsNotFound(err) { // the image was not unpacked yet
		if err = image.Unpack(ctx, snapshotter); err == nil {
			err = r.newContainer(ctx, c, image)
		}
	}

	if isUnknownUser(err) {
		user := "the user of the image"
		if c.Security.User != "" {
			user = "user " + c.Security.User
		}

		err = fmt.Errorf("%w: %s is not in the image's /etc/passwd or /etc/group", runtime.ErrCannotStart, user)
	}

	if err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, err)
	}

	return nil
}

// isUnknownUser reports whether the image lacks the container's user, or the files that
// list users.
func isUnknownUser(err error) bool {
	return errors.Is(err, oci.ErrNoUsersFound) || errors.Is(err, oci.ErrNoGroupsFound) ||
		errors.Is(err, os.ErrNotExist) &&
			(strings.Contains(err.Error(), "etc/passwd") || strings.Contains(err.Error(), "etc/group"))
}

func (r *Runtime) newContainer(ctx context.Context, c runtime.Container, image client.Image) error {
	labels := maps.Clone(c.Labels)
	if labels == nil {
		labels = map[string]string{}
	}

	labels[podLabel], labels[digestLabel] = c.Pod, image.Target().Digest.String()
	if c.PodMemoryLimit > 0 {
		labels[podMemoryLabel] = strconv.FormatInt(c.PodMemoryLimit, 10)
	}

	_, err := r.client.NewContainer(ctx, c.ID,
		client.WithImage(image),
		client.WithSnapshotter(snapshotter),
		client.WithNewSnapshot(c.ID, image),
		r.withRuntime(),
		client.WithNewSpec(r.newSpec(c, image)...),
		client.WithContainerLabels(labels),
	)
	if err != nil {
		err = errors.Join(err, r.removeSnapshot(ctx, c.ID))
	}

	return err
}

// withRuntime makes containerd use clusterd-shim for a container.
func (r *Runtime) withRuntime() client.NewContainerOpts {
	return client.WithRuntime(r.config.Shim, &options.Options{
		BinaryName: r.config.Runc,
		Root:       filepath.Join(r.config.RunDir, "runc"),
		ShimCgroup: r.shimGroup,
	})
}

// Start creates the container's task and starts it.
func (r *Runtime) Start(ctx context.Context, id string) (runtime.Status, error) {
	c, err := r.load(ctx, id)
	if err != nil {
		return runtime.Status{}, fmt.Errorf("start %w", err)
	}

	pod, err := podOf(ctx, c)
	if err != nil {
		return runtime.Status{}, fmt.Errorf("start container %s: %w", id, err)
	}
	defer r.pods.lock(pod)()

	if err := r.start(ctx, c); err != nil {
		return runtime.Status{}, fmt.Errorf("start container %s: %w", id, err)
	}

	return r.Status(ctx, id)
}

func (r *Runtime) start(ctx context.Context, c client.Container) error {
	record, err := journal.Load(r.config.journal(), c.ID())
	if err != nil || record != nil {
		return err // nil if the container was started before
	}

	if _, err := r.config.makeShimGroup(cgroup.Root); err != nil { // an empty group may have been removed
		return err
	}

	t, err := c.NewTask(ctx, cio.NullIO)
	if errdefs.IsAlreadyExists(err) {
		// An earlier call was interrupted between creating and starting the task.
		if t, err = task(ctx, c); err == nil && t != nil {
			err = deleteTask(ctx, t)
		}

		if err == nil {
			t, err = c.NewTask(ctx, cio.NullIO)
		}
	}

	if err != nil {
		if spec, specErr := c.Spec(ctx); specErr == nil && spec.Process != nil {
			err = ulimitError(err, spec.Process.Rlimits)
		}

		return startError(err)
	}

	pod, err := r.limitPodMemory(ctx, c)
	if err != nil {
		return errors.Join(err, deleteTask(context.WithoutCancel(ctx), t))
	}

	if err := t.Start(ctx); err != nil {
		if stats.At(cgroup.Root, filepath.Join(r.config.Cgroup, pod, c.ID())).CountOOMKills() > 0 {
			err = fmt.Errorf("%s: %w", initOOMKilled, err)
		}

		return errors.Join(startError(err), deleteTask(context.WithoutCancel(ctx), t))
	}

	return nil
}

// limitPodMemory sets the memory limit of the cgroup of a container's pod, and returns the pod. The
// cgroup exists since the task of the container was created. Memory of ended containers counts there,
// such as files in memory.
func (r *Runtime) limitPodMemory(ctx context.Context, c client.Container) (pod string, err error) {
	info, err := c.Info(ctx, client.WithoutRefreshedMetadata)
	pod = info.Labels[podLabel]
	if err != nil || info.Labels[podMemoryLabel] == "" {
		return pod, err
	}

	swap := cgroup.IgnoreSwap
	if canLimitSwap() {
		swap = cgroup.ForbidSwap
	}

	return pod, cgroup.LimitMemory(cgroup.Root, filepath.Join(r.config.Cgroup, pod), info.Labels[podMemoryLabel], swap)
}

// deleteTask kills and deletes a task.
func deleteTask(ctx context.Context, t client.Task) error {
	if _, err := t.Delete(ctx, client.WithProcessKill); err != nil && !errdefs.IsNotFound(err) {
		return err
	}

	return nil
}

func podOf(ctx context.Context, c client.Container) (string, error) {
	info, err := c.Info(ctx, client.WithoutRefreshedMetadata)
	return info.Labels[podLabel], err
}

// initOOMKilled is in the message of runc if memory ran out before the program started.
const initOOMKilled = "container init was OOM-killed"

// permanentErrors are the beginnings of messages of runc for errors that a retry cannot
// fix. The rest of the message is for users.
var permanentErrors = []string{
	`exec: "`,
	"exec format error",
	"chdir to cwd",
	"unable to find user",
	"unable to find group",
	"environment variable value can't contain null",
}

var (
	// mountError has the path in the container, and the last part of the error.
	mountError  = regexp.MustCompile(`error mounting ".*?" to rootfs at "([^"]+)": .*?([^:]+)(?:: unknown)?$`)
	rlimitError = regexp.MustCompile(`error setting rlimit type (\d+): ([^:]+)`)
	// ulimitNames are the names of ulimits by their number in Linux.
	ulimitNames = []string{
		"cpu", "fsize", "data", "stack", "core", "rss", "nproc", "nofile", "memlock", "as", "locks", "sigpending",
		"msgqueue", "nice", "rtprio", "rttime",
	}
)

// ulimitError returns which of a container's ulimits prevents its start, and otherwise err. The limits
// also apply to runc, which needs some files and memory before it starts the program.
func ulimitError(err error, limits []specs.POSIXRlimit) error {
	for _, l := range limits {
		for _, tooLow := range []struct {
			limit, field, symptom string
			below                 uint64
		}{
			{"RLIMIT_NOFILE", "ulimits.nofile", "too many open files", 64},
			{"RLIMIT_DATA", "ulimits.data", "cannot allocate memory", 1 << 30},
		} {
			if l.Type == tooLow.limit && l.Soft < tooLow.below &&
				strings.HasSuffix(strings.TrimSuffix(err.Error(), ": unknown"), tooLow.symptom) {
				return &runtime.SettingError{
					Field:   tooLow.field,
					Message: fmt.Sprintf("the container cannot start with a limit of %d: %s", l.Soft, tooLow.symptom),
					Advice:  "increase or remove the limit",
				}
			}
		}
	}

	return err
}

// startError returns ErrCannotStart with the part of the message for users if a retry
// cannot help, and otherwise err.
func startError(err error) error {
	if _, ok := errors.AsType[*runtime.SettingError](err); ok {
		return err
	}

	if m := rlimitError.FindStringSubmatch(err.Error()); m != nil {
		if n, err := strconv.Atoi(m[1]); err == nil && n < len(ulimitNames) {
			return &runtime.SettingError{
				Field:   "ulimits." + ulimitNames[n],
				Message: "the kernel of the node refuses the limit: " + m[2],
				Advice:  "change or remove the setting",
			}
		}
	}

	if m := mountError.FindStringSubmatch(err.Error()); m != nil {
		switch strings.TrimSpace(m[2]) {
		case "not a directory":
			return &runtime.SettingError{
				Field:   m[1],
				Message: "a file or directory with this path is in the way, or a directory above it is a file",
				Advice:  "choose another path for the file or mount",
			}
		case "read-only file system":
			return &runtime.SettingError{
				Field:   m[1],
				Message: "does not exist in the read-only mount above it, and cannot be created there",
				Advice:  "create it in the volume, or choose a path outside the mount",
			}
		}
	}

	if strings.Contains(err.Error(), initOOMKilled) {
		return &runtime.SettingError{
			Field:   "memory",
			Message: "the container cannot start within its limit",
			Advice:  "increase memory or limits.memory; files in mounts with memory = true count, too, until the pod is replaced",
		}
	}

	for _, begin := range permanentErrors {
		if i := strings.Index(err.Error(), begin); i >= 0 {
			reason := strings.TrimSuffix(strings.TrimSpace(err.Error()[i:]), ": unknown")
			return fmt.Errorf("%w: %s", runtime.ErrCannotStart, reason)
		}
	}

	return err
}

// Signal sends a signal to the first process. SIGKILL ends all processes, because they
// are in its PID namespace.
func (r *Runtime) Signal(ctx context.Context, id, name string) error {
	number, err := signalNumber(name)
	if err != nil {
		return fmt.Errorf("signal container %s: %w", id, err)
	}

	c, err := r.load(ctx, id)
	if err != nil {
		return fmt.Errorf("signal %w", err)
	}

	t, err := task(ctx, c)
	if err != nil || t == nil {
		return err
	}

	if err := t.Kill(ctx, number); err != nil && !errdefs.IsNotFound(err) {
		return fmt.Errorf("signal container %s: %w", id, err)
	}

	return nil
}

// signalNumber parses names and numbers such as SIGTERM, TERM, 15 and SIGRTMIN+3.
func signalNumber(name string) (syscall.Signal, error) {
	if n, err := strconv.Atoi(name); err == nil && n > 0 && n < 65 {
		return syscall.Signal(n), nil
	}

	full := "SIG" + strings.TrimPrefix(strings.ToUpper(name), "SIG")
	if n, ok := strings.CutPrefix(full, "SIGRTMIN"); ok {
		if n == "" {
			return 34, nil
		}

		if d, err := strconv.Atoi(strings.TrimPrefix(n, "+")); err == nil && d >= 0 && d <= 30 {
			return syscall.Signal(34 + d), nil
		}
	}

	if n := unix.SignalNum(full); n != 0 {
		return n, nil
	}

	return 0, fmt.Errorf("signal must be a name such as SIGTERM, got %q", name)
}

// Remove kills and deletes the container. Its log is kept.
func (r *Runtime) Remove(ctx context.Context, id string) error {
	c, err := r.load(ctx, id)
	if errors.Is(err, runtime.ErrNotFound) {
		return r.removeState(ctx, "", id, false)
	}

	if err != nil {
		return fmt.Errorf("remove %w", err)
	}

	info, err := c.Info(ctx, client.WithoutRefreshedMetadata)
	if err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	pod := info.Labels[podLabel]
	defer r.pods.lock(pod)()

	t, err := task(ctx, c)
	if err == nil && t != nil {
		err = deleteTask(ctx, t)
	}

	if err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	if err := c.Delete(ctx); err != nil && !errdefs.IsNotFound(err) {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	if err := r.removeState(ctx, pod, id, info.Labels[podMemoryLabel] != ""); err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	return nil
}

// RemovePod removes the cgroup of a pod.
func (r *Runtime) RemovePod(pod string) {
	defer r.pods.lock(pod)()
	r.removeCgroup(pod)
}

// removeState deletes the cgroup, the snapshot and the journal of a container. With keepPod, the
// pod's cgroup stays until RemovePod: the memory of ended containers no longer counts without it.
func (r *Runtime) removeState(ctx context.Context, pod, id string, keepPod bool) error {
	if pod != "" {
		r.removeCgroup(filepath.Join(pod, id))

		if !keepPod {
			r.removeCgroup(pod)
		}
	}

	r.lostExits.Delete(id)

	return errors.Join(r.removeSnapshot(ctx, id), journal.Remove(r.config.journal(), id))
}

func (r *Runtime) removeSnapshot(ctx context.Context, id string) error {
	if err := r.client.SnapshotService(snapshotter).Remove(ctx, id); err != nil && !errdefs.IsNotFound(err) {
		return fmt.Errorf("snapshot %s: %w", id, err)
	}

	return nil
}

// removeCgroup removes an empty cgroup from every hierarchy. runc creates the pod's
// cgroup as a parent of its containers' and never removes it. If other containers of the
// pod still have a cgroup in it, it stays.
func (r *Runtime) removeCgroup(name string) {
	cgroup.RemoveIfEmpty(cgroup.Root, filepath.Join(r.config.Cgroup, name))
}
