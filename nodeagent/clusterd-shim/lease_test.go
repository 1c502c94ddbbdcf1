//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	taskapi "github.com/containerd/containerd/api/runtime/task/v3"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// killableTask is containerd's service for a container that only SIGKILL for all its processes ends.
type killableTask struct {
	taskapi.TTRPCTaskService

	isKilled atomic.Bool
}

func (*killableTask) Create(context.Context, *taskapi.CreateTaskRequest) (*taskapi.CreateTaskResponse, error) {
	return &taskapi.CreateTaskResponse{}, nil
}

func (*killableTask) Start(context.Context, *taskapi.StartRequest) (*taskapi.StartResponse, error) {
	return &taskapi.StartResponse{}, nil
}

func (k *killableTask) Kill(_ context.Context, r *taskapi.KillRequest) (*emptypb.Empty, error) {
	k.isKilled.Store(r.All && r.Signal == uint32(unix.SIGKILL))
	return &emptypb.Empty{}, nil
}

// Each case changes the lease after the creation of the container.
func TestContainerRunsOnlyWithALease(t *testing.T) {
	for name, test := range map[string]struct {
		change func(path string) error
		mayRun bool
	}{
		"valid":   {func(string) error { return nil }, true},
		"expired": {func(path string) error { return lease.Write(path, lease.Lease{Until: lease.Boot()}) }, false},
		"missing": {os.Remove, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				path := filepath.Join(dir, "lease")
				annotations := map[string]string{journal.DirAnnotation: dir, journal.LeaseAnnotation: path}
				task := &killableTask{}
				s := &service{TTRPCTaskService: task, containers: &containers{byID: map[string]*container{}}}

				encoded, err := json.Marshal(spec{Annotations: annotations})
				if err := errors.Join(
					err,
					os.WriteFile(filepath.Join(dir, specFile), encoded, 0o600),
					lease.Write(path, lease.Lease{Until: lease.Boot() + time.Hour}),
				); err != nil {
					t.Fatal(err)
				}

				_, err = s.Create(t.Context(), &taskapi.CreateTaskRequest{ID: "main", Bundle: dir})
				if err := errors.Join(err, test.change(path)); err != nil {
					t.Fatal(err)
				}

				defer close(s.containers.get("main").recorded)

				if _, err := s.Start(t.Context(), &taskapi.StartRequest{ID: "main"}); (err == nil) != test.mayRun {
					t.Errorf("start: got the error %v, want success = %t", err, test.mayRun)
				}

				time.Sleep(lease.CheckInterval)
				synctest.Wait()

				if got := task.isKilled.Load(); got == test.mayRun {
					t.Errorf("got killed = %t, want %t", got, !test.mayRun)
				}
			})
		})
	}
}
