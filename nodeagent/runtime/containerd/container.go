//go:build linux

package containerd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/containerd/containerd/api/types/runc/options"
	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/leases"
	"github.com/containerd/containerd/v2/pkg/cio"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/containerd/errdefs"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/layerdir"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/podgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/signals"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/starterror"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/stats"
)

// Create stores the container and its snapshot. Start creates its task.
func (r *Runtime) Create(ctx context.Context, c runtime.Container) error {
	defer r.pods.Lock(c.Pod)()

	if _, err := r.load(ctx, c.ID); !errors.Is(err, runtime.ErrNotFound) {
		return err // nil if the container exists
	}

	if err := r.checkCapabilities(ctx, c); err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, err)
	}

	image, err := r.image(ctx, c.Image)
	if err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, err)
	}

	// A crash may have interrupted an earlier call.
	r.removeCgroups(c.Pod, c.ID, c.PodMemoryLimit)

	if err := r.removeState(ctx, c.ID); err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, err)
	}

	if err := r.retryUnpacked(ctx, image, func() error { return r.newContainer(ctx, c, image) }); err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, explainSpecError(err, c))
	}

	return nil
}

// retryUnpacked calls a function that makes a snapshot of an image. If the image was not unpacked yet, it does
// that and calls it again.
func (r *Runtime) retryUnpacked(ctx context.Context, image client.Image, makeSnapshot func() error) error {
	// A power cut may have damaged the image, so its first use since the agent's start checks and repairs it.
	r.checkImageOnce(ctx, image)

	if err := makeSnapshot(); !errdefs.IsNotFound(err) {
		return err
	}

	if err := r.unpack(ctx, image, layerdir.Metadata); err != nil {
		return err
	}

	return makeSnapshot()
}

// explainSpecError returns runtime.ErrCannotStart if a retry cannot help, and otherwise err.
func explainSpecError(err error, c runtime.Container) error {
	if !isUnknownUser(err) {
		return starterror.Explain(err)
	}

	user := "the user of the image"
	if c.Security.User != "" {
		user = "user " + c.Security.User
	}

	return fmt.Errorf("%w: %s is not in the image's /etc/passwd or /etc/group", runtime.ErrCannotStart, user)
}

// isUnknownUser reports whether the image lacks the container's user, or the files that
// list users.
func isUnknownUser(err error) bool {
	if errors.Is(err, os.ErrNotExist) && containsAny(err.Error(), "etc/passwd", "etc/group") {
		return true
	}

	return errors.Is(err, oci.ErrNoUsersFound) || errors.Is(err, oci.ErrNoGroupsFound)
}

func containsAny(text string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
}

func (r *Runtime) newContainer(ctx context.Context, c runtime.Container, image client.Image) error {
	labels := maps.Clone(c.Labels)
	if labels == nil {
		labels = map[string]string{}
	}

	labels[podLabel] = c.Pod

	// The data directory identifies this node, so that a second node refuses to share an external containerd with it.
	labels[ownerLabel] = r.config.DataDir
	labels[digestLabel] = image.Target().Digest.String()

	if c.PodCPU > 0 {
		labels[podCPULabel] = strconv.FormatInt(c.PodCPU, 10)
	}

	if c.PodMemoryLimit > 0 {
		labels[podMemoryLabel] = strconv.FormatInt(c.PodMemoryLimit, 10)
	}

	ctx, err := r.withSharedLease(ctx)
	if err != nil {
		return err
	}

	withTarget := oci.Compose()

	if c.Target != "" {
		labels[targetLabel] = c.Target

		if c, withTarget, err = r.joinTarget(ctx, c); err != nil {
			return err
		}
	}

	_, err = r.client.NewContainer(ctx, c.ID,
		client.WithImage(image),
		client.WithSnapshotter(snapshotter),
		client.WithNewSnapshot(c.ID, image),
		r.withRuntime(c.Sandbox.FirstID),
		client.WithNewSpec(r.withCheckedFiles(c, r.newSpec(c, image)), withTarget, r.config.withoutSecrets(c)),
		client.WithContainerLabels(labels),
	)
	if err != nil {
		err = errors.Join(err, r.removeSnapshot(ctx, c.ID), r.config.removeSpec(c.ID))
	}

	return err
}

// withSharedLease returns a context whose snapshots containerd does not collect before their containers exist. All
// containers of an hour share the lease: one for each would cost two transactions on disk. It does not keep a
// snapshot from being removed, and those that a crash has left are collected when it expires.
func (r *Runtime) withSharedLease(ctx context.Context) (context.Context, error) {
	id := "containers-" + time.Now().UTC().Format("2006-01-02-15")

	_, err := r.client.LeasesService().Create(ctx, leases.WithID(id), leases.WithExpiration(24*time.Hour))
	if err != nil && !errdefs.IsAlreadyExists(err) {
		return nil, fmt.Errorf("create lease %s: %w", id, err)
	}

	return leases.WithLease(ctx, id), nil
}

// withRuntime makes containerd use clusterd-shim for a container. root is the ID that its root has on the node.
// That user owns the pipes of the streams, so that programs can open /dev/stdout.
func (r *Runtime) withRuntime(root uint32) client.NewContainerOpts {
	return client.WithRuntime(r.config.Shim, &options.Options{
		BinaryName: r.config.runc(),
		Root:       filepath.Join(r.config.RunDir, "runc"),
		IoUid:      root,
		IoGid:      root,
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

	status, err := r.startInPod(ctx, c, pod)
	if errors.Is(err, errSpecLost) {
		err = cmp.Or(r.Remove(ctx, id), err)
	}

	return status, err
}

func (r *Runtime) startInPod(ctx context.Context, c client.Container, pod string) (runtime.Status, error) {
	defer r.pods.Lock(pod)()

	if err := r.start(ctx, c); err != nil {
		return runtime.Status{}, fmt.Errorf("start container %s: %w", c.ID(), err)
	}

	return r.Status(ctx, c.ID())
}

func (r *Runtime) start(ctx context.Context, c client.Container) error {
	record, err := journal.Load(r.config.journal(), c.ID())
	if err != nil || record != nil {
		return err // nil if the container was started before: the shim records each start in the journal
	}

	if _, err := podgroup.MakeShimGroup(r.config.Cgroup); err != nil { // an empty group may have been removed
		return err
	}

	if err := r.config.MountLayers(); err != nil {
		return err
	}

	t, err := createTask(ctx, c)
	if err != nil {
		if _, targetErr := r.findTargetPID(ctx, c); targetErr != nil {
			return targetErr
		}

		if spec, specErr := c.Spec(ctx); specErr == nil && spec.Process != nil {
			if isSpecLost(spec) {
				return errSpecLost
			}

			err = starterror.ExplainUlimit(err, spec.Process.Rlimits)
		}

		return starterror.Explain(err)
	}

	// runc has created the pod's cgroup with the task. Its limits must be there before the program runs.
	pod, err := r.limitPod(ctx, c)
	if err != nil {
		return errors.Join(err, deleteTask(context.WithoutCancel(ctx), t))
	}

	if err := r.mountTarget(ctx, c, int(t.Pid())); err != nil {
		return errors.Join(err, deleteTask(context.WithoutCancel(ctx), t))
	}

	if err := t.Start(ctx); err != nil {
		// The error need not say that memory ran out, and a start that cannot succeed would be retried forever.
		group := stats.At(cgroup.Root, r.config.podGroup(pod, c.ID()))
		if group.CountOOMKills() > 0 {
			err = fmt.Errorf("%s: %w", starterror.InitOOMKilled, err)
		}

		return errors.Join(starterror.Explain(err), deleteTask(context.WithoutCancel(ctx), t))
	}

	return nil
}

// createTask creates the task of a container. It replaces one that an interrupted call has created but not started.
func createTask(ctx context.Context, c client.Container) (client.Task, error) {
	t, err := c.NewTask(ctx, cio.NullIO)
	if !errdefs.IsAlreadyExists(err) {
		return t, err
	}

	if err := deleteTaskOf(ctx, c); err != nil {
		return nil, err
	}

	return c.NewTask(ctx, cio.NullIO)
}

// deleteTask kills and deletes a task.
func deleteTask(ctx context.Context, t client.Task) error {
	if _, err := t.Delete(ctx, client.WithProcessKill); err != nil && !errdefs.IsNotFound(err) {
		return err
	}

	return nil
}

// deleteTaskOf kills and deletes the task of a container, if it has one.
func deleteTaskOf(ctx context.Context, c client.Container) error {
	t, err := loadTask(ctx, c)
	if err != nil || t == nil {
		return err
	}

	return deleteTask(ctx, t)
}

func podOf(ctx context.Context, c client.Container) (string, error) {
	info, err := c.Info(ctx, client.WithoutRefreshedMetadata)
	return info.Labels[podLabel], err
}

// Signal sends a signal to the first process. SIGKILL ends all processes, because they
// are in its PID namespace.
func (r *Runtime) Signal(ctx context.Context, id, name string) error {
	number, err := signals.Parse(name)
	if err != nil {
		return fmt.Errorf("signal container %s: %w", id, err)
	}

	c, err := r.load(ctx, id)
	if err != nil {
		return fmt.Errorf("signal %w", err)
	}

	t, err := loadTask(ctx, c)
	if err != nil {
		return fmt.Errorf("signal container %s: %w", id, err)
	}

	if t == nil {
		return nil
	}

	if err := t.Kill(ctx, number); err != nil && !errdefs.IsNotFound(err) {
		return fmt.Errorf("signal container %s: %w", id, err)
	}

	return nil
}

// Remove kills and deletes the container. Its log is kept.
func (r *Runtime) Remove(ctx context.Context, id string) error {
	c, err := r.load(ctx, id)
	if errors.Is(err, runtime.ErrNotFound) {
		return r.removeState(ctx, id)
	}

	if err != nil {
		return fmt.Errorf("remove %w", err)
	}

	info, err := c.Info(ctx, client.WithoutRefreshedMetadata)
	if err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	if info.Labels[targetLabel] != "" {
		stopCommands(ctx, c)
	}

	pod := info.Labels[podLabel]
	defer r.pods.Lock(pod)()

	if err := deleteTaskOf(ctx, c); err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	// The layer goes first, so that no space is in use for a container that List does not return.
	if err := os.RemoveAll(r.config.layer(id)); err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	if err := c.Delete(ctx); err != nil && !errdefs.IsNotFound(err) {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	podMemoryLimit, _ := strconv.ParseInt(info.Labels[podMemoryLabel], 10, 64) // 0 without the label
	r.removeCgroups(pod, id, podMemoryLimit)

	if err := r.removeState(ctx, id); err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	return nil
}

// RemovePod removes the cgroup of a pod. It kills the processes there, and fails until they have ended.
func (r *Runtime) RemovePod(_ context.Context, pod string) error {
	if pod == "" {
		return nil // it would stand for all pods
	}

	defer r.pods.Lock(pod)()

	return podgroup.Remove(r.config.podGroup(pod))
}

// removeCgroups removes the cgroup of a container, and that of its pod if it is empty. The cgroup of a pod with a
// memory limit stays until RemovePod, so that memory left by ended containers still counts towards the limit.
func (r *Runtime) removeCgroups(pod, id string, podMemoryLimit int64) {
	if pod == "" {
		// Without a pod, the path below would be the parent cgroup of all pods.
		return
	}

	r.removeCgroup(filepath.Join(pod, id))

	if podMemoryLimit == 0 {
		r.removeCgroup(pod)
	}
}

// removeState deletes the snapshot, the journal and the secrets of a container.
func (r *Runtime) removeState(ctx context.Context, id string) error {
	r.lostExits.Delete(id)
	r.running.forget(id)

	return errors.Join(r.removeSnapshot(ctx, id), journal.Remove(r.config.journal(), id), r.config.removeSpec(id))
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
	cgroup.RemoveIfEmpty(cgroup.Root, r.config.podGroup(name))
}
