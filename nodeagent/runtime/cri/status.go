//go:build linux

package cri

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/keeper"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/message"
)

// A status has three sources: the agent's record of the container, the state that its keeper writes, and the CRI
// runtime. A keeper is a process that stays with one container, writes its log, and records its start and end. A
// container is "kept" while its keeper lives, and "built" while the CRI runtime has it.

// Reasons that runtimes give for the end of a container.
const (
	oomReason     = "OOMKilled"
	unknownReason = "Unknown"
)

// Status returns one container.
func (r *Runtime) Status(ctx context.Context, id string) (runtime.Status, error) {
	c, err := r.config.loadRecord(id)
	if err != nil {
		return runtime.Status{}, err
	}

	built, err := r.findContainer(ctx, id)
	if err != nil {
		return runtime.Status{}, fmt.Errorf("container %s: %w", id, err)
	}

	status, err := r.newStatus(ctx, c, built != nil)
	if err != nil {
		return runtime.Status{}, fmt.Errorf("container %s: %w", id, err)
	}

	return status, nil
}

// List returns all containers.
func (r *Runtime) List(ctx context.Context) ([]runtime.Status, error) { return r.list(ctx, "") }

// list returns the containers of a pod, or all if pod is empty.
func (r *Runtime) list(ctx context.Context, pod string) (list []runtime.Status, err error) {
	records, err := r.config.listRecords(pod)
	if err != nil {
		return nil, fmt.Errorf("list containers: %w", err)
	}

	all, err := r.listContainers(ctx, pod, "")
	if err != nil {
		return nil, err
	}

	isBuilt := map[string]bool{}
	for _, built := range all {
		isBuilt[built.GetLabels()[containerLabel]] = true
	}

	for _, c := range records {
		isHiddenTestPod := pod == "" && c.Pod == verifyID // the pod of Verify is listed only on request

		status, err := r.newStatus(ctx, c, isBuilt[c.ID])
		if errors.Is(err, runtime.ErrNotFound) || isHiddenTestPod {
			continue
		}

		if err != nil {
			return nil, fmt.Errorf("list containers: %s: %w", c.ID, err)
		}

		list = append(list, status)
	}

	return list, nil
}

// newStatus returns what the keeper knows. It asks the runtime only for what the keeper has missed.
func (r *Runtime) newStatus(ctx context.Context, c *record, isBuilt bool) (runtime.Status, error) {
	status := runtime.Status{ID: c.ID, Pod: c.Pod, Labels: c.Labels, Image: c.Image, State: runtime.Created}

	state, isKept, err := r.config.observeKeeper(c.ID)
	switch {
	case err != nil:
		return status, err
	case state == nil && !isBuilt:
		return status, runtime.ErrNotFound // the remains of an interrupted call
	// The program has not started: nobody has tried yet, its launch has failed, or the launch is in progress.
	case state == nil, state.Failure != nil, isKept && isStarting(state):
		return status, nil
	}

	// A container that outlives its keeper is killed, because nothing would write its log or stop it when its lease
	// ends.
	if !isKept && state.EndedAt.IsZero() {
		r.watcher.killIfUnkept(c.ID) // the watcher tries only once, and may have lacked a file descriptor
	}

	status.StartedAt = state.StartedAt
	status.OOMKills = state.OOMKills

	// The container runs as long as a live keeper has recorded no end. Otherwise resolveExit decides.
	if !isKept || !state.EndedAt.IsZero() {
		exit, err := r.resolveExit(ctx, c.ID, state)
		if err != nil {
			return status, err
		}

		if exit != nil {
			status.State = runtime.Exited
			status.Exit = *exit

			return status, nil
		}
	}

	status.State = runtime.Running
	status.PID = state.PID

	return status, nil
}

// observeKeeper returns the state of a container, and whether its keeper may still change it.
func (c Config) observeKeeper(id string) (state *keeper.State, isKept bool, err error) {
	if state, err = c.loadState(id); err != nil || state == nil {
		return nil, false, err
	}

	if c.isKept(id) {
		return state, true, nil
	}

	state, err = c.loadState(id) // the keeper may have written it and ended since the first read

	return state, false, err
}

// resolveExit returns the exit of a container whose keeper has finished or died, or nil if the runtime has not
// noticed it yet. It saves an answer of the runtime, which may forget the container.
func (r *Runtime) resolveExit(ctx context.Context, id string, state *keeper.State) (*runtime.Exit, error) {
	// With the exit code known, the runtime could only add whether a failure was an out-of-memory kill. The keeper
	// knows that too if it has counted the kills before the runtime removed the cgroup (HasAllKills).
	if state.Code != nil && (*state.Code == 0 || state.HasAllKills) {
		return new(newExit(state, nil)), nil
	}

	defer r.exits.Lock(id)()

	path := filepath.Join(r.config.exitsDir(), id)
	exit := &runtime.Exit{}

	// An earlier call may have saved the exit. If the file is missing or unreadable, the runtime is asked again.
	if message.Read(path, exit) == nil {
		return exit, nil
	}

	reported, err := r.askForStatus(ctx, id)
	if err != nil {
		return nil, err
	}

	c, err := r.config.loadRecord(id) // it may have been removed, or even created again
	if err != nil {
		return nil, err
	}

	if c.isAlive() || reported.GetState() == criapi.ContainerState_CONTAINER_RUNNING {
		// Subscribers are told to ask again, after a delay that grows with the time since the end.
		r.watcher.notifyLater(id, time.Since(state.EndedAt))
		return nil, nil
	}

	*exit = newExit(state, reported)

	// A new container with this ID must not get the exit of the previous one.
	if c.Process.PID == state.PID {
		if err := message.Write(path, exit); err != nil {
			r.config.Log.Warn("exit status of a container not saved", "container", id, "error", err)
		}
	}

	return exit, nil
}

// askForStatus returns nil if the runtime does not have the container.
func (r *Runtime) askForStatus(ctx context.Context, id string) (*criapi.ContainerStatus, error) {
	built, err := r.findContainer(ctx, id)
	if err != nil || built == nil {
		return nil, err
	}

	reply, err := r.client.ContainerStatus(ctx, &criapi.ContainerStatusRequest{ContainerId: built.GetId()})
	if grpcstatus.Code(err) == codes.NotFound {
		return nil, nil
	}

	return reply.GetStatus(), err
}

// newExit combines what the keeper has seen with the report of the runtime, which may be nil.
// The keeper's exit code and time win. The report only fills in what the keeper has missed.
func newExit(state *keeper.State, reported *criapi.ContainerStatus) runtime.Exit {
	ended := journal.Exit{Code: int(reported.GetExitCode()), At: state.EndedAt}

	switch {
	case state.Code != nil:
		ended.Code = *state.Code
	case !hasExitCode(state, reported):
		return runtime.Exit{Unknown: true}
	case ended.At.IsZero():
		ended.At = time.Unix(0, reported.GetFinishedAt())
	}

	seen := journal.Record{Exit: &ended, OOMAt: state.OOMAt}

	// The runtime also gives this reason for an earlier kill that the container has survived. So it counts only if the
	// keeper may have missed the last kill.
	if !state.HasAllKills && reported.GetReason() == oomReason {
		seen.OOMAt = ended.At
	}

	return runtime.Exit{Code: ended.Code, At: ended.At, OOM: seen.OOM()}
}

// hasExitCode reports whether a runtime knows how a container has ended. If it does not, CRI-O reports -1, and
// containerd 255, with the time at which it noticed. So 255 counts only if it has seen the end when the keeper did.
func hasExitCode(state *keeper.State, reported *criapi.ContainerStatus) bool {
	const lost, tolerance = 255, time.Second

	hasExited := reported.GetState() == criapi.ContainerState_CONTAINER_EXITED
	if !hasExited || reported.GetExitCode() < 0 || reported.GetReason() == unknownReason {
		return false
	}

	return reported.GetExitCode() != lost || time.Unix(0, reported.GetFinishedAt()).Before(state.EndedAt.Add(tolerance))
}
