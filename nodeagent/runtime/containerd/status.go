//go:build linux

package containerd

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	tasks "github.com/containerd/containerd/api/services/tasks/v1"
	tasktypes "github.com/containerd/containerd/api/types/task"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/errdefs"
	"github.com/containerd/errdefs/pkg/errgrpc"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
)

// A status has two sources: containerd's task, and the journal, in which the shim records the start and the exit of its
// container. An exit is unknown if a started container has neither a task nor a recorded exit. If it stays unknown for
// exitTimeout, it counts as lost (lostExits), and no later call waits for it.

// Status returns one container. It always asks the shim.
func (r *Runtime) Status(ctx context.Context, id string) (runtime.Status, error) {
	c, err := r.client.ContainerService().Get(ctx, id)
	if errdefs.IsNotFound(err) {
		return runtime.Status{}, fmt.Errorf("container %s: %w", id, runtime.ErrNotFound)
	}

	if err != nil {
		return runtime.Status{}, fmt.Errorf("container %s: %w", id, err)
	}

	task, err := r.client.TaskService().Get(ctx, &tasks.GetRequest{ContainerID: id})
	if err := errgrpc.ToNative(err); err != nil && !errdefs.IsNotFound(err) {
		return runtime.Status{}, fmt.Errorf("container %s: %w", id, err)
	}

	status, err := r.newStatus(c, task.GetProcess())
	r.running.update(status) // lets List find a running container without its shim

	if err != nil || !status.Exit.Unknown {
		return status, err
	}

	all := []runtime.Status{status}
	err = r.waitForExits(ctx, all)

	return all[0], err
}

// List returns all containers.
func (r *Runtime) List(ctx context.Context) ([]runtime.Status, error) {
	all, err := r.client.ContainerService().List(ctx, fmt.Sprintf("labels.%q", podLabel))
	if err != nil {
		return nil, fmt.Errorf("list containers: %w", r.config.explainFailure(err))
	}

	if err := r.config.checkOwner(all); err != nil {
		return nil, err
	}

	// The periodic list must not wake every shim, which costs memory: see runningProcesses.
	if list, isComplete := r.listWithoutShims(all); isComplete {
		return list, nil
	}

	running, err := r.client.TaskService().List(ctx, &tasks.ListTasksRequest{})
	if err != nil {
		return nil, fmt.Errorf("list tasks: %w", errgrpc.ToNative(err))
	}

	processes := map[string]*tasktypes.Process{}
	for _, process := range running.Tasks {
		processes[process.ID] = process
	}

	list := make([]runtime.Status, 0, len(all))
	for _, c := range all {
		status, err := r.newListedStatus(ctx, c, processes[c.ID])
		if err != nil {
			return nil, fmt.Errorf("list containers: %w", err)
		}

		r.running.update(status)
		list = append(list, status)
	}

	return list, r.waitForExits(ctx, list)
}

// listWithoutShims returns the status of the containers, if the journal and the kernel know that of each.
func (r *Runtime) listWithoutShims(all []containers.Container) (list []runtime.Status, isComplete bool) {
	for _, c := range all {
		var process *tasktypes.Process
		if known, ok := r.running.find(c.ID); ok {
			process = &tasktypes.Process{Status: tasktypes.Status_RUNNING, Pid: uint32(known.PID)}
		}

		status, err := r.newStatus(c, process)
		if err != nil || status.Exit.Unknown {
			// List then asks the shims, and reports an error that persists.
			return nil, false
		}

		list = append(list, status)
	}

	return list, true
}

// newListedStatus is newStatus for a process from containerd's list of tasks. That list leaves out the tasks of
// slow shims, so a container without a process and without an exit status may still be running.
func (r *Runtime) newListedStatus(
	ctx context.Context, c containers.Container, process *tasktypes.Process,
) (runtime.Status, error) {
	status, err := r.newStatus(c, process)

	// A shim whose exit counts as lost is not asked again: if it hangs, it would delay every List.
	_, isLost := r.lostExits.Load(c.ID)
	if err != nil || !status.Exit.Unknown || isLost {
		return status, err
	}

	task, err := r.client.TaskService().Get(ctx, &tasks.GetRequest{ContainerID: c.ID})
	err = errgrpc.ToNative(err)

	if errdefs.IsNotFound(err) || errdefs.IsDeadlineExceeded(err) {
		return status, ctx.Err() // the shim is dead, or hangs
	}

	if err != nil {
		return status, fmt.Errorf("container %s: %w", c.ID, err)
	}

	return r.newStatus(c, task.GetProcess())
}

// waitForExits waits for containerd to write to the journal the exit status of containers whose shim has just died. A
// status that is still missing after exitTimeout counts as lost.
func (r *Runtime) waitForExits(ctx context.Context, list []runtime.Status) error {
	deadline := time.After(exitTimeout)
	for {
		isComplete, err := r.loadExits(list)
		if err != nil || isComplete {
			return err
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(20 * time.Millisecond):
		case <-deadline:
			for _, status := range list {
				if status.Exit.Unknown {
					r.lostExits.Store(status.ID, nil)
				}
			}

			return nil
		}
	}
}

// loadExits fills in the unknown exit statuses that the journal has by now. isComplete means that none is left to wait
// for: each exit is known, or counts as lost.
func (r *Runtime) loadExits(list []runtime.Status) (isComplete bool, err error) {
	isComplete = true

	for i, status := range list {
		if _, isLost := r.lostExits.Load(status.ID); isLost || !status.Exit.Unknown {
			continue
		}

		record, err := journal.Load(r.config.journal(), status.ID)
		if err != nil {
			return false, err
		}

		if record == nil || record.Exit == nil {
			isComplete = false
			continue
		}

		list[i].Exit = newExit(record)
	}

	return isComplete, nil
}

// exitTimeout is how long containerd may take to record the exit status of a dead shim's container.
const exitTimeout = 2 * time.Second

func newExit(r *journal.Record) runtime.Exit {
	return runtime.Exit{Code: r.Exit.Code, OOM: r.OOM(), At: r.Exit.At}
}

// newStatus combines the current state of containerd with the journal. A task shows that
// a container is running. For other containers, only the journal has the exit status.
func (r *Runtime) newStatus(c containers.Container, process *tasktypes.Process) (runtime.Status, error) {
	status := runtime.Status{
		ID:     c.ID,
		Pod:    c.Labels[podLabel],
		Image:  c.Labels[digestLabel],
		State:  runtime.Created,
		Labels: maps.Clone(c.Labels),
	}
	maps.DeleteFunc(status.Labels, func(label, _ string) bool { return isInternalLabel(label) })

	record, err := journal.Load(r.config.journal(), c.ID)
	if err != nil {
		return status, err
	}

	// A container without a record was never started.
	if record == nil {
		return status, nil
	}

	status.StartedAt = record.StartedAt
	status.OOMKills = record.OOMKills

	switch {
	case record.Exit != nil:
		status.State = runtime.Exited
		status.Exit = newExit(record)
	case process == nil || process.Status == tasktypes.Status_UNKNOWN:
		// It was started, and neither its shim nor an exit is left, as after a power failure.
		status.State = runtime.Exited
		status.Exit = runtime.Exit{Unknown: true}
	case process.Status == tasktypes.Status_STOPPED:
		// The shim could not write the journal, so containerd's exit status is used.
		status.State = runtime.Exited
		status.Exit = runtime.Exit{Code: int(process.ExitStatus), At: process.ExitedAt.AsTime()}
	case process.Status == tasktypes.Status_CREATED:
		// The container is being started.
	default:
		status.State = runtime.Running
		status.PID = int(process.Pid)
	}

	return status, nil
}

// isInternalLabel reports whether this package or containerd has added a label.
func isInternalLabel(label string) bool {
	ours := []string{podLabel, ownerLabel, digestLabel, podMemoryLabel, podCPULabel, targetLabel}
	return slices.Contains(ours, label) || strings.HasPrefix(label, "io.containerd.")
}
