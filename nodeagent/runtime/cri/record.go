//go:build linux

package cri

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/keeper"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/launch"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/message"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// Two helpers serve each container. The launcher is clusterd-init inside it, which gets a launch.Order with the program
// to start. The keeper is a process outside it, which writes its log, records its start and end, and kills it when the
// run lease expires: the node's timed permission to run it.

// record is what the agent keeps about a container.
type record struct {
	ID     string            `json:"-"`
	Pod    string            `json:"pod"`
	Labels map[string]string `json:"labels"`
	Image  string            `json:"image"` // digest

	Launch    launch.Order `json:"launch"`
	LogPath   string       `json:"log_path"`
	Lease     string       `json:"lease"` // see runtime.Container
	Net       string       `json:"net"`   // path of the network namespace
	Mounts    []mount      `json:"mounts"`
	RootFlags uint64       `json:"root_flags"` // of mount_setattr(2)

	IsSystemd bool  `json:"is_systemd"` // the cgroup driver
	PIDLimit  int64 `json:"pid_limit"`
	PodCPU    int64 `json:"pod_cpu"`
	PodMemory int64 `json:"pod_memory"`

	// These are set by Start.
	Process detached.Identity `json:"process,omitzero"` // PID 1
	Boot    string            `json:"boot,omitempty"`   // in which Process is valid
	Layer   string            `json:"layer,omitempty"`  // directory of the writable layer; empty: unknown
}

// openProcess returns the first process of the container, or detached.ErrExited.
func (c *record) openProcess() (*detached.Process, error) {
	// The record survives a reboot, after which another process may have the same identity.
	if c.Process.PID == 0 || c.Boot != lease.BootID() {
		return nil, detached.ErrExited
	}

	return detached.Find(c.Process)
}

// isAlive reports whether the first process runs. In doubt, it returns true.
func (c *record) isAlive() bool {
	process, err := c.openProcess()
	if err == nil {
		process.Release()
	}

	return !errors.Is(err, detached.ErrExited)
}

// signal sends a signal to the first process, if it runs.
func (c *record) signal(number syscall.Signal) error {
	process, err := c.openProcess()
	if errors.Is(err, detached.ErrExited) {
		return nil
	}

	if err != nil {
		return err
	}

	defer process.Release()

	process.Signal(number)

	return nil
}

// Each of these directories has an entry with the ID of a container.
func (c Config) recordsDir() string { return filepath.Join(c.DataDir, "containers") } // see record
func (c Config) statesDir() string  { return filepath.Join(c.DataDir, "states") }     // see keeper.State
func (c Config) exitsDir() string   { return filepath.Join(c.DataDir, "exits") }      // see resolveExit
func (c Config) keepersDir() string { return filepath.Join(c.RunDir, "keepers") }     // see isKept
func (c Config) workDirs() string   { return filepath.Join(c.RunDir, "containers") }  // see workPath

// Files in the working directory of a container.
const (
	socketsDir  = "sockets"      // the container has it mounted
	launcherLog = "launcher.log" // the runtime writes it, until the launcher gets its streams
	keeperLog   = "keeper.log"
	keeperOrder = "order.json"
	seccompFile = "seccomp.json"
)

func (c Config) workPath(id, name string) string { return filepath.Join(c.workDirs(), id, name) }

// prepareDirs creates the directories, and removes the files that a power failure or a killed agent has made useless.
func (c Config) prepareDirs() error {
	pods := podsDir(c.RunDir)

	for _, dir := range []string{c.recordsDir(), c.statesDir(), c.exitsDir(), c.keepersDir(), c.workDirs(), pods} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}

	// Names with a leading dot are the temporary files of atomic writes. Those in statesDir stay, because keepers
	// outlive the agent, and one may be writing now. A file that cannot be removed is harmless: listNames skips it.
	for _, dir := range []string{c.recordsDir(), c.exitsDir(), pods} {
		unfinished, _ := filepath.Glob(filepath.Join(dir, ".*")) // the pattern is valid
		for _, file := range unfinished {
			_ = os.Remove(file)
		}
	}

	ids, err := listNames(c.recordsDir(), c.statesDir(), c.exitsDir())
	if err != nil {
		return err
	}

	for _, id := range ids {
		// Only a missing or damaged record makes the files useless. After any other error, the container may still run.
		if _, err := c.loadRecord(id); !errors.Is(err, runtime.ErrNotFound) {
			continue
		}

		if err := c.removeFiles(id); err != nil {
			return err
		}
	}

	return nil
}

// listNames returns the names in directories, without those of unfinished files.
func listNames(dirs ...string) (names []string, err error) {
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}

		for _, entry := range entries {
			if !strings.HasPrefix(entry.Name(), ".") {
				names = append(names, entry.Name())
			}
		}
	}

	return names, nil
}

// loadRecord returns runtime.ErrNotFound if the record is missing, or a power failure has damaged it.
func (c Config) loadRecord(id string) (*record, error) {
	loaded := &record{ID: id}

	err := message.Read(filepath.Join(c.recordsDir(), id), loaded)

	// A keeper outlives no power failure. Its container runs, and would be removed if it counted as missing.
	if errors.Is(err, message.ErrDamaged) && c.isKept(id) {
		return nil, fmt.Errorf("container %s still runs: %w: install the build that started it, or reboot", id, err)
	}

	if errors.Is(err, os.ErrNotExist) || errors.Is(err, message.ErrDamaged) {
		err = runtime.ErrNotFound
	}

	if err != nil {
		return nil, fmt.Errorf("container %s: %w", id, err)
	}

	return loaded, nil
}

func (c Config) saveRecord(r *record) error {
	return message.Write(filepath.Join(c.recordsDir(), r.ID), r)
}

// listRecords returns the records of a pod, or all if pod is empty.
func (c Config) listRecords(pod string) (records []*record, err error) {
	ids, err := listNames(c.recordsDir())
	if err != nil {
		return nil, err
	}

	for _, id := range ids {
		loaded, err := c.loadRecord(id)
		if errors.Is(err, runtime.ErrNotFound) {
			continue
		}

		if err != nil {
			return nil, err
		}

		if pod == "" || loaded.Pod == pod {
			records = append(records, loaded)
		}
	}

	return records, nil
}

// loadState returns nil if no keeper has let the container start. A file that a power failure has damaged gives an
// empty state instead, because its existence shows that the container may have run.
func (c Config) loadState(id string) (*keeper.State, error) {
	state := &keeper.State{}

	err := message.Read(filepath.Join(c.statesDir(), id), state)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, nil
	case errors.Is(err, message.ErrDamaged):
		return &keeper.State{}, nil
	default:
		return state, err
	}
}

// removeFiles removes all files of a container. The record goes last, so that an interrupted removal can be repeated.
func (c Config) removeFiles(id string) error {
	if err := os.RemoveAll(c.workPath(id, "")); err != nil {
		return err
	}

	for _, dir := range []string{c.keepersDir(), c.statesDir(), c.exitsDir(), c.recordsDir()} {
		if err := atomicfile.Remove(filepath.Join(dir, id)); err != nil {
			return err
		}
	}

	return nil
}

// lockKeeper returns a locked file for a new keeper. The kernel unlocks it when the keeper ends.
func (c Config) lockKeeper(id string) (*os.File, error) {
	file, err := os.OpenFile(filepath.Join(c.keepersDir(), id), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}

	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX); err != nil {
		return nil, errors.Join(err, file.Close())
	}

	return file, nil
}

// isKept reports whether a container has a living keeper (decision 80). In doubt, it returns true.
func (c Config) isKept(id string) bool {
	file, err := os.Open(filepath.Join(c.keepersDir(), id))
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	defer file.Close()

	return unix.Flock(int(file.Fd()), unix.LOCK_SH|unix.LOCK_NB) != nil
}
