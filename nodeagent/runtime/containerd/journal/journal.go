// Package journal stores the starts and exits of containers. The shim writes it, because
// containerd forgets the exit status of a task that ended before containerd restarted.
//
// Invariants:
//   - The shim writes an event to the journal before it reports the event.
//   - Files are replaced atomically.
//   - A container without a file was never started.
package journal

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// Annotations of a container's spec with settings for the shim.
const (
	DirAnnotation = "clusterd.io/journal" // directory of the journal
	LogAnnotation = "clusterd.io/log"     // log file of the container
	// GroupAnnotation makes containers with the same value share a shim.
	GroupAnnotation = "io.containerd.runc.v2.group"
	// CgroupAnnotation is the directory of the cgroup that the shim enters.
	CgroupAnnotation = "clusterd.io/shim-cgroup"
	// LeaseAnnotation is the file of the node's run lease. The shim kills the container when the lease expires, because
	// the control plane then replaces its pod on another node.
	LeaseAnnotation = "clusterd.io/lease"
	// LayerAnnotation is the directory for the container's writable layer.
	LayerAnnotation = "clusterd.io/layer"
	// RootAnnotation has further mount options of the root file system, separated by commas.
	RootAnnotation = "clusterd.io/root-options"
	// UsersAnnotation is the file of the user namespace for which the container's image is mounted.
	UsersAnnotation = "clusterd.io/users"
	// SpecAnnotation is a file in memory with the container's real spec. containerd has one without values of secrets.
	SpecAnnotation = "clusterd.io/spec"
	// MemoryAnnotation is a directory in memory for the temporary files of the shim.
	MemoryAnnotation = "clusterd.io/memory"
)

// IDMapOption is a mount option that the shim replaces with idmap. If containerd saw idmap itself, it would ask a new
// shim and a new runc at each start whether they support it, which takes a sixth of the start time.
const IDMapOption = "x-clusterd.idmap"

// oomWindow is the longest time between an out-of-memory kill and the end of the
// container for which the kill counts as the cause.
const oomWindow = 10 * time.Second

// Record has the start and the exit of one container.
type Record struct {
	StartedAt time.Time `json:"started_at"`
	Exit      *Exit     `json:"exit,omitempty"`
	OOMAt     time.Time `json:"oom_at,omitzero"`     // last out-of-memory kill of a process
	OOMKills  int       `json:"oom_kills,omitempty"` // number of out-of-memory kills
}

// Exit is the exit status of a container.
type Exit struct {
	Code int       `json:"code"`
	At   time.Time `json:"at"`
}

// OOM reports whether the container ended because it ran out of memory.
func (r Record) OOM() bool {
	// The kill may have hit only a child process. A container that then succeeds, or ends much later, has survived it.
	return r.Exit != nil && r.Exit.Code != 0 && !r.OOMAt.IsZero() && r.Exit.At.Sub(r.OOMAt) < oomWindow
}

func path(dir, id string) string { return filepath.Join(dir, id+".json") }

// Load returns the record of a container, or nil if it was never started. After a power
// failure the file may be empty: the container was started and its exit status is lost.
func Load(dir, id string) (*Record, error) {
	data, err := os.ReadFile(path(dir, id))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}

	if err != nil {
		return nil, fmt.Errorf("read the journal: %w", err)
	}

	var r Record
	if err := json.Unmarshal(data, &r); err != nil {
		return &Record{}, nil
	}

	return &r, nil
}

// Save replaces the record of a container. It does not sync to disk, because a power
// failure also ends the containers.
func Save(dir, id string, r Record) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}

	return atomicfile.WriteVolatile(path(dir, id), data)
}

// Remove deletes the record of a container, and the temporary file of a shim that was killed while it wrote.
func Remove(dir, id string) error { return atomicfile.Remove(path(dir, id)) }
