//go:build linux

package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	eventsapi "github.com/containerd/containerd/api/events"
	taskapi "github.com/containerd/containerd/api/runtime/task/v3"
	tasktypes "github.com/containerd/containerd/api/types/task"
	"github.com/containerd/containerd/v2/core/events"
	"github.com/containerd/containerd/v2/pkg/shim"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/stats"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// endedTask is containerd's service for a container whose process has just ended.
type endedTask struct{ taskapi.TTRPCTaskService }

func (endedTask) Pids(context.Context, *taskapi.PidsRequest) (*taskapi.PidsResponse, error) {
	return &taskapi.PidsResponse{}, nil
}

func (endedTask) State(context.Context, *taskapi.StateRequest) (*taskapi.StateResponse, error) {
	return &taskapi.StateResponse{Status: tasktypes.Status_STOPPED}, nil
}

// countingPublisher counts the events that would reach containerd.
type countingPublisher struct {
	shim.Publisher

	count int
}

func (p *countingPublisher) Publish(context.Context, string, events.Event) error {
	p.count++
	return nil
}

func TestEventsOfCommandsAreDropped(t *testing.T) {
	for name, test := range map[string]struct {
		event events.Event
		want  int
	}{
		"command added":    {&eventsapi.TaskExecAdded{ContainerID: "main", ExecID: "check"}, 0},
		"command started":  {&eventsapi.TaskExecStarted{ContainerID: "main", ExecID: "check"}, 0},
		"command exited":   {&eventsapi.TaskExit{ContainerID: "main", ID: "check"}, 0},
		"container exited": {&eventsapi.TaskExit{ContainerID: "main", ID: "main"}, 1},
	} {
		next := &countingPublisher{}

		err := recordingPublisher{next, &containers{}}.Publish(t.Context(), "", test.event)
		if err != nil || next.count != test.want {
			t.Errorf("%s: got %d events (%v), want %d", name, next.count, err, test.want)
		}
	}
}

func TestEndIsReportedAfterItIsRecorded(t *testing.T) {
	for name, ask := range map[string]func(context.Context, *service) error{
		"processes": func(ctx context.Context, s *service) error {
			_, err := s.Pids(ctx, &taskapi.PidsRequest{ID: "main"})
			return err
		},
		"state": func(ctx context.Context, s *service) error {
			_, err := s.State(ctx, &taskapi.StateRequest{ID: "main"})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &container{id: "main", recorded: make(chan struct{})}
				s := &service{
					TTRPCTaskService: endedTask{},
					containers:       &containers{byID: map[string]*container{c.id: c}},
				}
				start := time.Now()
				time.AfterFunc(time.Second, func() { close(c.recorded) })

				err := ask(t.Context(), s)
				if took := time.Since(start); err != nil || took != time.Second {
					t.Errorf("got the answer after %s (%v), want it with the record after 1s", took, err)
				}
			})
		})
	}
}

func TestLateOOMEventDoesNotRecreateTheJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &container{id: "main", dir: t.TempDir(), recorded: make(chan struct{})}
		all := &containers{byID: map[string]*container{c.id: c}}
		time.AfterFunc(oomKillTimeout/2, func() { all.remove(c.id) })

		c.recordOOM()

		if record, err := journal.Load(c.dir, c.id); record != nil || err != nil {
			t.Errorf("journal of a removed container = %+v (%v), want none", record, err)
		}
	})
}

func TestOOMEventOfANeighbourIsNotRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &container{id: "main", cgroup: stats.At(t.TempDir(), "/main"), recorded: make(chan struct{})}
		c.recordOOM()

		if !c.record.OOMAt.IsZero() {
			t.Errorf("got a kill at %s, want none, because the cgroup has counted none", c.record.OOMAt)
		}
	})
}
