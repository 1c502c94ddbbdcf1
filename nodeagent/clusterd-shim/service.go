//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	taskapi "github.com/containerd/containerd/api/runtime/task/v3"
	tasktypes "github.com/containerd/containerd/api/types/task"
	"github.com/containerd/log"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
)

// service wraps containerd's task service. It records starts and exits in a journal on disk, because containerd forgets
// exit statuses when it restarts. A request with an ExecID is about a command in a container, which is not recorded.
type service struct {
	taskapi.TTRPCTaskService

	containers *containers
	entering   sync.Once // see enterCgroup
}

// Create creates a container with its log. If its pod may be replaced on another node after a network partition, the
// container needs the node's run lease, and the shim kills it when that lease expires.
func (s *service) Create(ctx context.Context, r *taskapi.CreateTaskRequest) (*taskapi.CreateTaskResponse, error) {
	spec, err := readSpec(r.Bundle)
	if err != nil {
		return nil, fmt.Errorf("read spec of container %s: %w", r.ID, err)
	}

	var background sync.WaitGroup
	defer background.Wait()

	background.Go(func() { s.enterCgroup(spec.Annotations[journal.CgroupAnnotation]) })

	c := &container{
		id:       r.ID,
		dir:      spec.Annotations[journal.DirAnnotation],
		lease:    spec.Annotations[journal.LeaseAnnotation],
		recorded: make(chan struct{}),
	}

	// The agent passes no streams, and names a log file instead. A client that does pass streams keeps them.
	hasStreams := r.Stdout != "" || r.Stderr != "" || r.Terminal
	if path := spec.Annotations[journal.LogAnnotation]; path != "" && !hasStreams {
		output, err := openLog(path)
		if err != nil {
			return nil, fmt.Errorf("open log of container %s: %w", r.ID, err)
		}
		defer output.closeWriters()

		c.log = output
		r.Stdout, r.Stderr = output.paths()
	}

	if err := checkLease(r.ID, c.lease); err != nil {
		return nil, err
	}

	// This must precede moveLayer: it finds the snapshots by the writable directory that moveLayer replaces.
	if err := mapImage(r.Rootfs, r.Bundle, spec.Annotations[journal.UsersAnnotation]); err != nil {
		return nil, fmt.Errorf("mount the image of container %s for its user namespace: %w", r.ID, err)
	}

	if err := mapMounts(r.Bundle, spec.Mounts); err != nil {
		return nil, fmt.Errorf("map the mounts of container %s for its user namespace: %w", r.ID, err)
	}

	if err := moveLayer(r.Rootfs, spec.Annotations[journal.LayerAnnotation]); err != nil {
		return nil, fmt.Errorf("create the writable layer of container %s: %w", r.ID, err)
	}

	addMountOptions(r.Rootfs, spec.Annotations[journal.RootAnnotation])

	// Before Create, so that the first events of the container find it.
	s.containers.add(c)

	response, err := s.TTRPCTaskService.Create(ctx, r)
	if err != nil {
		s.containers.remove(r.ID)
		return nil, err
	}

	c.setPID(int(response.Pid))

	if c.lease != "" {
		go s.enforceLease(r.ID, c.lease, c.recorded)
	}

	return response, nil
}

// enterCgroup moves the shim to the cgroup at dir, unless dir is "". The kernel takes 10 to 20 ms for that, so it runs
// while the first container is created. containerd's option ShimCgroup would delay the creation by that time.
func (s *service) enterCgroup(dir string) {
	if dir == "" {
		return
	}

	s.entering.Do(func() {
		// The PID 0 stands for the process that writes it.
		if err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte("0"), 0); err != nil {
			log.L.WithError(err).Warn("cgroup of the shims not entered")
		}
	})
}

// Start writes the start of a container to the journal, and then starts it.
func (s *service) Start(ctx context.Context, r *taskapi.StartRequest) (*taskapi.StartResponse, error) {
	if c := s.containers.get(r.ID); c != nil && r.ExecID == "" {
		// The lease may have expired since Create.
		if err := checkLease(r.ID, c.lease); err != nil {
			return nil, err
		}

		if err := c.recordStart(); err != nil {
			return nil, fmt.Errorf("write journal of container %s: %w", r.ID, err)
		}
	}

	return s.TTRPCTaskService.Start(ctx, r)
}

// State reports that a container has stopped only after its exit is recorded.
func (s *service) State(ctx context.Context, r *taskapi.StateRequest) (*taskapi.StateResponse, error) {
	state, err := s.TTRPCTaskService.State(ctx, r)
	if err != nil {
		return nil, err
	}

	c := s.containers.get(r.ID)
	if c != nil && r.ExecID == "" && state.Status == tasktypes.Status_STOPPED {
		c.waitUntilRecorded(ctx)
	}

	return state, nil
}

// Pids reports that a container has no processes only after its exit is recorded. When containerd starts, it deletes
// containers without processes. That fails for one that still counts as running, and containerd then forgets it, so
// the shim would never end.
func (s *service) Pids(ctx context.Context, r *taskapi.PidsRequest) (*taskapi.PidsResponse, error) {
	response, err := s.TTRPCTaskService.Pids(ctx, r)
	if err != nil {
		return nil, err
	}

	if c := s.containers.get(r.ID); c != nil && len(response.Processes) == 0 {
		c.waitUntilRecorded(ctx)
	}

	return response, nil
}

// Delete deletes a container or a command. It closes the log of a container.
func (s *service) Delete(ctx context.Context, r *taskapi.DeleteRequest) (*taskapi.DeleteResponse, error) {
	response, err := s.TTRPCTaskService.Delete(ctx, r)
	if err == nil && r.ExecID == "" {
		s.containers.remove(r.ID)
	}

	return response, err
}
