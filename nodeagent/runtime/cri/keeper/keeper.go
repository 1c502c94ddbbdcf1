//go:build linux

// Package keeper stays with one container of a CRI runtime, and does what clusterd-shim does for containerd: it
// writes the log, enforces the run lease, and records start and end. It needs neither the agent nor the runtime.
//
// Invariants:
//   - The state exists before the program may start.
//   - The log is complete before the state has the end.
//   - After the start, the container has no connection to its keeper but the pipes of its output.
package keeper

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/logfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/launch"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/message"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// Files that a keeper inherits. The next one is a file that it keeps locked by doing nothing.
const (
	LauncherFD = 3 // connection to the launcher, which waits for its order
	ProcessFD  = 4 // pidfd of the launcher, which is PID 1 of the container
)

const (
	// oomInterval is how often the counter of out-of-memory kills is read.
	oomInterval = time.Second
	// drainTimeout limits the wait for the end of a pipe that a process outside the container has open.
	drainTimeout = 2 * time.Second
	// reapTimeout limits the wait for the parent of the container, before which the kernel has no exit status.
	reapTimeout = 2 * time.Second
)

// Order is what the agent tells a keeper.
type Order struct {
	Launch    launch.Order `json:"launch"`
	PID       int          `json:"pid"`
	StatePath string       `json:"state_path"`
	LogPath   string       `json:"log_path"` // empty: the output is discarded
	Lease     string       `json:"lease"`    // see runtime.Container
	OOMFile   string       `json:"oom_file"` // file of the container's cgroup with the line oom_kill
	Cgroup    string       `json:"cgroup"`   // directory of the cgroup for the keeper; empty: it stays
}

// State is what a keeper knows about its container.
type State struct {
	PID       int             `json:"pid"`
	Failure   *launch.Failure `json:"failure,omitempty"`
	StartedAt time.Time       `json:"started_at,omitzero"`
	EndedAt   time.Time       `json:"ended_at,omitzero"`
	Code      *int            `json:"code,omitempty"` // nil before Linux 6.15

	OOMKills int       `json:"oom_kills,omitempty"`
	OOMAt    time.Time `json:"oom_at,omitzero"` // of the last kill
	// HasAllKills is whether the kills were counted after the end. The runtime may have removed the cgroup before.
	HasAllKills bool `json:"has_all_kills,omitempty"`
}

type keeper struct {
	Order

	state   State
	oomFile *os.File
	buffer  [512]byte // for oomFile; a keeper without garbage stays small
}

// Run starts the program of a container, and returns after its end.
func Run(orderPath string) error {
	k := &keeper{}
	if err := message.Read(orderPath, &k.Order); err != nil {
		return err
	}

	go k.enterCgroup()

	if err := lease.Check(k.Lease); err != nil {
		return err
	}

	copyOutput, err := k.openLog()
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}

	if k.oomFile, err = os.Open(k.OOMFile); err != nil {
		return err
	}

	k.state.PID = k.PID
	if err := k.save(); err != nil {
		return err
	}

	ended := make(chan struct{})

	go waitForExit(ended)

	if k.Lease != "" {
		go lease.Enforce(k.Lease, ended, kill)
	}

	drained, err := k.start(copyOutput)
	if err != nil || k.state.Failure != nil {
		kill()
		return errors.Join(err, k.save())
	}

	k.watch(ended)
	k.state.Code = readExitCode()

	select {
	case <-drained:
	case <-time.After(drainTimeout):
	}

	return k.save()
}

// enterCgroup takes 10 to 20 ms, so it runs beside the start.
func (k *keeper) enterCgroup() {
	if k.Cgroup != "" {
		report(os.WriteFile(filepath.Join(k.Cgroup, "cgroup.procs"), []byte("0"), 0))
	}
}

// report prints an error that must not end the keeper, because that would end its container.
func report(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "clusterd-keeper:", err)
	}
}

func (k *keeper) save() error { return message.Write(k.StatePath, k.state) }

// copyFunc copies a stream of the container until it ends.
type copyFunc func(stream string, from io.Reader) error

func (k *keeper) openLog() (copyFunc, error) {
	if k.LogPath == "" {
		return discard, nil
	}

	log, err := logfile.Open(k.LogPath)
	if err != nil {
		return nil, err
	}

	return log.Copy, nil
}

func discard(_ string, from io.Reader) error {
	_, err := io.Copy(io.Discard, from)
	return err
}

// start lets the launcher start the program. drained is closed after the end of its output.
func (k *keeper) start(copyOutput copyFunc) (drained chan struct{}, err error) {
	conn := os.NewFile(LauncherFD, "launcher")
	defer conn.Close()

	startedAt := time.Now()

	streams, err := launch.SendOrder(conn, k.Launch, false)
	if err != nil {
		return nil, fmt.Errorf("send the order to the launcher: %w", err)
	}

	if k.state.Failure = launch.WaitForStart(conn, k.Launch); k.state.Failure != nil {
		return nil, nil
	}

	k.state.StartedAt = startedAt
	if err := k.save(); err != nil {
		return nil, err
	}

	drained = make(chan struct{})

	go func() {
		defer close(drained)

		var copies sync.WaitGroup
		copies.Go(func() { report(copyOutput(logfile.Stdout, streams.Stdout)) })
		copies.Go(func() { report(copyOutput(logfile.Stderr, streams.Stderr)) })
		copies.Wait()
	}()

	return drained, nil
}

// watch records the out-of-memory kills until the container has ended.
func (k *keeper) watch(ended <-chan struct{}) {
	ticker := time.NewTicker(oomInterval)
	defer ticker.Stop()

	for {
		known := k.state.OOMKills

		select {
		case <-ticker.C:
			k.countOOMKills()

			if k.state.OOMKills > known {
				report(k.save())
			}
		case <-ended:
			k.state.HasAllKills = k.countOOMKills()
			k.state.EndedAt = time.Now()

			return
		}
	}
}

// countOOMKills updates the state, unless the cgroup has been removed.
func (k *keeper) countOOMKills() (isCounted bool) {
	n, _ := k.oomFile.ReadAt(k.buffer[:], 0)
	_, rest, _ := bytes.Cut(k.buffer[:n], []byte("\noom_kill "))
	number, _, _ := bytes.Cut(rest, []byte("\n"))

	kills, err := strconv.Atoi(string(number))
	if err == nil && kills > k.state.OOMKills {
		k.state.OOMKills = kills
		k.state.OOMAt = time.Now()
	}

	return err == nil
}

// kill ends all processes of the container, because they are in the PID namespace of the first.
func kill() { _ = unix.PidfdSendSignal(ProcessFD, unix.SIGKILL, nil, 0) }

func waitForExit(ended chan<- struct{}) {
	defer close(ended)

	for {
		if n, _ := unix.Poll([]unix.PollFd{{Fd: ProcessFD, Events: unix.POLLIN}}, -1); n > 0 {
			return
		}
	}
}

// CanReadExitCodes reports whether the kernel tells a process how another one has ended, which is not its child.
func CanReadExitCodes() bool {
	var name unix.Utsname

	_ = unix.Uname(&name) // fails only for an invalid pointer

	var major, minor int

	_, _ = fmt.Sscanf(unix.ByteSliceToString(name.Release[:]), "%d.%d", &major, &minor)

	return slices.Compare([]int{major, minor}, []int{6, 15}) >= 0
}

// readExitCode returns the exit code of the container like a shell, or nil.
func readExitCode() *int {
	if !CanReadExitCodes() {
		return nil
	}

	for begin := time.Now(); time.Since(begin) < reapTimeout; time.Sleep(time.Millisecond) {
		info := unix.PidfdInfo{Mask: unix.PIDFD_INFO_EXIT}
		if unix.IoctlPidfdInfo(ProcessFD, &info) != nil || info.Mask&unix.PIDFD_INFO_EXIT == 0 {
			continue
		}

		status := unix.WaitStatus(info.Exit_code)
		if status.Signaled() {
			return new(128 + int(status.Signal()))
		}

		return new(status.ExitStatus())
	}

	return nil
}
