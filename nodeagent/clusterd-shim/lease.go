//go:build linux

package main

import (
	"context"
	"fmt"
	"time"

	taskapi "github.com/containerd/containerd/api/runtime/task/v3"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// Pods that may be replaced on another node after a network partition need the node's run
// lease. The shim kills their containers when the lease expires, because it runs as long as
// they do, even if agent, supervisor and containerd are stopped or hang.

// checkLease returns an error if the container needs a lease and the node has none.
func checkLease(id, path string) error {
	if path != "" && lease.Remaining(path, lease.Boot) == 0 {
		return fmt.Errorf("container %s: the node has no valid run lease", id)
	}

	return nil
}

// enforceLease kills the container when the lease has expired. It repeats that until
// ended is closed.
func (s *service) enforceLease(id, path string, ended <-chan struct{}) {
	tick := time.NewTicker(lease.CheckInterval)
	defer tick.Stop()

	var until time.Duration // the file is read again only after this time
	for {
		select {
		case <-ended:
			return
		case <-tick.C:
		}

		if lease.Boot() < until {
			continue
		}

		if current, err := lease.Read(path); err == nil {
			until = current.Until
		}

		if lease.Boot() < until {
			continue
		}

		_ = s.killAll(id) // the next tick retries
	}
}

// killTimeout limits one attempt to kill a container whose lease has expired.
const killTimeout = 5 * time.Second

func (s *service) killAll(id string) error {
	ctx, cancel := context.WithTimeout(context.Background(), killTimeout)
	defer cancel()

	_, err := s.TTRPCTaskService.Kill(ctx, &taskapi.KillRequest{ID: id, Signal: uint32(unix.SIGKILL), All: true})

	return err
}
