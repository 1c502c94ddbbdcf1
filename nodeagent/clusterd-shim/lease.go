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
	if err := lease.Check(path); err != nil {
		return fmt.Errorf("container %s: %w", id, err)
	}

	return nil
}

// enforceLease kills the container when the lease has expired, until ended is closed.
// See decision 37.
func (s *service) enforceLease(id, path string, ended <-chan struct{}) {
	lease.Enforce(path, ended, func() { _ = s.killAll(id) }) // the next call retries
}

// killTimeout limits one attempt to kill a container whose lease has expired.
const killTimeout = 5 * time.Second

func (s *service) killAll(id string) error {
	ctx, cancel := context.WithTimeout(context.Background(), killTimeout)
	defer cancel()

	_, err := s.TTRPCTaskService.Kill(ctx, &taskapi.KillRequest{ID: id, Signal: uint32(unix.SIGKILL), All: true})

	return err
}
