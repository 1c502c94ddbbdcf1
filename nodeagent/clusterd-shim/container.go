//go:build linux

package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	eventsapi "github.com/containerd/containerd/api/events"
	"github.com/containerd/containerd/v2/core/events"
	"github.com/containerd/containerd/v2/pkg/shim"
	"github.com/containerd/log"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/stats"
)

// drainTimeout limits how long to wait for the end of a log whose pipe is still open in a
// process outside the container.
const drainTimeout = 2 * time.Second

// oomKillTimeout limits how long to wait for the counter of out-of-memory kills after a notification.
const oomKillTimeout = 2 * time.Second

// container has the state of a container that the shim records in the journal. The journal has a file for each
// container, because containerd forgets exit statuses when it restarts.
type container struct {
	id    string
	dir   string // of the journal; empty: none
	log   *containerLog
	lease string // file of the node's run lease, whose expiry kills the container; empty: not needed

	mu       sync.Mutex
	pid      int          // 0 until the container is created, and after its exit
	cgroup   *stats.Group // nil if it is unknown
	record   journal.Record
	recorded chan struct{} // closed once the exit status is in the journal

	isRemoved bool // the task was deleted, so the agent may have deleted the journal
}

// recordStart writes the start time to the journal. A repeated Start request must not move that time.
func (c *container) recordStart() error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.record.StartedAt.IsZero() {
		return nil
	}

	c.record.StartedAt = time.Now()

	return c.save()
}

func (c *container) setPID(pid int) {
	cgroup, _ := stats.OfProcess(pid) // fails if the process has been killed

	c.mu.Lock()
	defer c.mu.Unlock()

	c.pid = pid
	c.cgroup = cgroup
}

func (c *container) recordOOM() {
	c.mu.Lock()
	cgroup := c.cgroup
	known := c.record.OOMKills
	c.mu.Unlock()

	kills := c.waitForOOMKill(cgroup, known)

	c.mu.Lock()
	defer c.mu.Unlock()

	// At the limit of a pod or of all pods, cgroup version 1 notifies every container below it.
	isUnharmed := cgroup != nil && kills == 0 && c.record.OOMKills == 0
	if c.isRemoved || isUnharmed {
		return
	}

	c.record.OOMAt = time.Now()
	c.record.OOMKills = max(kills, c.record.OOMKills)
	c.saveOrLog()
}

// waitForOOMKill returns the number of killed processes once it exceeds the known number or the
// container has ended, or after oomKillTimeout. Cgroup version 1 sends the notification shortly before it
// updates the counter, and sometimes without a kill.
func (c *container) waitForOOMKill(cgroup *stats.Group, known int) int {
	deadline := time.Now().Add(oomKillTimeout)

	for {
		if kills := countOOMKills(cgroup); kills > known || time.Now().After(deadline) {
			return kills
		}

		select {
		case <-c.recorded:
			return countOOMKills(cgroup)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

func countOOMKills(cgroup *stats.Group) int {
	if cgroup == nil {
		return 0
	}

	return cgroup.CountOOMKills()
}

func (c *container) recordExit(pid, code int, at time.Time) {
	if c.log != nil {
		c.log.waitUntilDrained(drainTimeout)
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.pid != pid {
		return // a late event of an earlier attempt with the same ID
	}

	c.pid = 0 // a container exits only once
	defer close(c.recorded)

	if c.record.StartedAt.IsZero() {
		return // it was created but never started
	}

	c.record.Exit = &journal.Exit{Code: code, At: at}

	// The notification of an out-of-memory kill may arrive after the exit, but the counter is always current. A program
	// that exits with 0 has survived the kill, so its exit is not taken for the time of one.
	c.record.OOMKills = max(c.record.OOMKills, countOOMKills(c.cgroup))
	if c.record.OOMAt.IsZero() && code != 0 && c.record.OOMKills > 0 {
		c.record.OOMAt = at
	}

	c.saveOrLog()
}

func (c *container) save() error {
	if c.dir == "" {
		return nil
	}

	return journal.Save(c.dir, c.id, c.record)
}

// saveOrLog is for events, which have no caller that could handle an error.
func (c *container) saveOrLog() {
	if err := c.save(); err != nil {
		log.L.WithError(err).WithField("id", c.id).Error("journal not written")
	}
}

// waitUntilRecorded waits until the exit status is in the journal.
func (c *container) waitUntilRecorded(ctx context.Context) {
	select {
	case <-c.recorded:
	case <-ctx.Done():
	case <-time.After(drainTimeout + time.Second):
	}
}

// containers are the containers of this shim.
type containers struct {
	mu   sync.Mutex
	byID map[string]*container
}

func (s *containers) add(c *container) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.byID[c.id] = c
}

func (s *containers) get(id string) *container {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.byID[id]
}

func (s *containers) remove(id string) {
	s.mu.Lock()
	c := s.byID[id]
	delete(s.byID, id)
	s.mu.Unlock()

	if c == nil {
		return
	}

	c.mu.Lock()
	c.isRemoved = true
	c.mu.Unlock()

	if c.log != nil {
		c.log.close()
	}
}

// recordingPublisher records events before it publishes them. It drops those of exec processes: their caller waits for
// the process itself, and each health check would wake containerd and the agent three more times.
type recordingPublisher struct {
	shim.Publisher

	containers *containers
}

func (p recordingPublisher) Publish(ctx context.Context, topic string, e events.Event) error {
	switch e := e.(type) {
	case *eventsapi.TaskExecAdded, *eventsapi.TaskExecStarted:
		return nil
	case *eventsapi.TaskExit:
		if e.ID != e.ContainerID {
			return nil
		}

		if c := p.containers.get(e.ContainerID); c != nil {
			c.recordExit(int(e.Pid), int(e.ExitStatus), e.ExitedAt.AsTime())
		}
	case *eventsapi.TaskOOM:
		if c := p.containers.get(e.ContainerID); c != nil {
			c.recordOOM()
		}
	}

	return p.Publisher.Publish(ctx, topic, e)
}

// Stop cleans up after a shim that has died. The containers of that shim have died with it.
func (c commands) Stop(ctx context.Context, id string) (shim.StopStatus, error) {
	cwd, err := os.Getwd()
	if err != nil {
		return shim.StopStatus{}, err
	}

	// containerd runs this command in a bundle directory. The bundles are siblings, named after their containers.
	bundle := filepath.Join(filepath.Dir(cwd), id)

	status, err := c.Shim.Stop(ctx, id)
	if err != nil {
		return status, err
	}

	// A failure to record the exit does not fail the cleanup.
	if err := errors.Join(recordLostExit(bundle, id, status), removeDeadSocket(bundle)); err != nil {
		log.G(ctx).WithError(err).WithField("id", id).Warn("exit status of a dead shim's container not recorded")
	}

	return status, nil
}

// recordLostExit writes an exit status to the journal if the dead shim has not done so.
func recordLostExit(bundle, id string, status shim.StopStatus) error {
	spec, err := readSpec(bundle)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	if err != nil {
		return err
	}

	dir := spec.Annotations[journal.DirAnnotation]
	if dir == "" {
		return nil
	}

	record, err := journal.Load(dir, id)
	if err != nil || record == nil || record.Exit != nil {
		return err
	}

	record.Exit = &journal.Exit{Code: status.ExitStatus, At: status.ExitedAt}

	return journal.Save(dir, id, *record)
}

// removeDeadSocket removes the socket of a dead shim, unless another process, such as the
// pod's next shim, is using it.
func removeDeadSocket(bundle string) error {
	address, err := shim.ReadAddress(filepath.Join(bundle, addressFile))
	if err == nil && isDead(address) {
		err = shim.RemoveSocket(address)
	}

	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	return err
}
