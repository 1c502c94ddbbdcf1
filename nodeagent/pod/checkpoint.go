package pod

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// checkpoint is the state of a pod on disk.
type checkpoint struct {
	Pod    api.Pod     `json:"pod"`
	Record plan.Record `json:"record"`
}

// decodeCheckpoint decodes the checkpoint that was saved for the pod with a UID.
func decodeCheckpoint(uid string, data []byte) (c checkpoint, err error) {
	if err := migrate.Unmarshal(data, &c); err != nil {
		return checkpoint{}, err
	}

	if c.Pod.Meta.UID != uid {
		return checkpoint{}, fmt.Errorf("it has the pod with the UID %q", c.Pod.Meta.UID)
	}

	return c, nil
}

// CheckpointStore keeps the checkpoints of a node's pods, by pod UID.
// Each sync delays the start of a pod, so only what a reboot needs goes to the disk (decision 43).
type CheckpointStore interface {
	// Load returns the newest checkpoints. One that it cannot read is empty, and does not hide the others.
	Load() (map[string][]byte, error)
	// Save replaces a checkpoint so that it survives a power failure.
	Save(uid string, checkpoint []byte) error
	// SaveVolatile replaces a checkpoint of Save until the node reboots.
	SaveVolatile(uid string, checkpoint []byte) error
	// KeepUnreadable keeps a copy of the checkpoint that Load has returned, which Save does not replace.
	KeepUnreadable(uid string) error
	// Delete removes a checkpoint and its copies.
	Delete(uid string) error
}

// ListSavedPods returns the pods of the checkpoints, with the status that they last had on this node. It leaves out
// what it cannot read, which the Manager reports.
func ListSavedPods(store CheckpointStore) (pods []*api.Pod) {
	saved, _ := store.Load()

	for uid, data := range saved {
		if c, err := decodeCheckpoint(uid, data); err == nil {
			c.Pod.Status = c.Record.Status
			pods = append(pods, &c.Pod)
		}
	}

	return pods
}

// saveCheckpoint writes the checkpoint if it has changed. A failure is logged: the pod runs anyway.
func (w *worker) saveCheckpoint() {
	if err := w.writeCheckpoint(); err != nil {
		w.log.Error("checkpoint not written; a restarted agent may not know the pod", "error", err)
	}
}

// writeCheckpoint stores the whole checkpoint if it has changed. It waits for the disk only if the durable part has
// changed, which leaves out what ends with the containers, such as readiness. It compares encodings (w.saved and
// w.durable), because the record changes in place.
func (w *worker) writeCheckpoint() error {
	encoded, err := w.encodeCheckpoint(w.record)
	if err != nil || bytes.Equal(encoded, w.saved) {
		return err
	}

	durable, err := w.encodeCheckpoint(w.record.Durable())
	if err != nil {
		return err
	}

	save := w.cfg.Store.Save
	if bytes.Equal(durable, w.durable) {
		save = w.cfg.Store.SaveVolatile
	}

	if err := save(w.pod.Meta.UID, encoded); err != nil {
		w.durable = nil // the store may have either version, so the next attempt replaces both
		return err
	}

	w.saved = encoded
	w.durable = durable

	return nil
}

func (w *worker) encodeCheckpoint(r plan.Record) ([]byte, error) {
	record, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}

	if err := w.encodePod(); err != nil {
		return nil, err
	}

	return slices.Concat([]byte(`{"pod":`), w.encoded.pod, []byte(`,"record":`), record, []byte("}")), nil
}

// encodedPod is the pod in JSON as checkpoints contain it. It leaves out the revision and
// the status, which change with each report to the API server.
type encodedPod struct {
	meta api.Meta // of the encoded pod, to notice changes
	pod  []byte
}

// encodePod encodes the pod again if it has changed. Usually only the record differs
// between two checkpoints.
func (w *worker) encodePod() error {
	p := w.pod
	p.Meta.Revision = 0
	p.Status = api.PodStatus{}

	// Comparing the metadata is enough, because a change of the spec increases the generation.
	if w.encoded.pod != nil && reflect.DeepEqual(p.Meta, w.encoded.meta) {
		return nil
	}

	b, err := json.Marshal(p)
	if err != nil {
		return err
	}

	w.encoded = encodedPod{meta: p.Meta, pod: b}

	return nil
}

// CheckpointDirs is a CheckpointStore with a file per pod in each of two directories.
type CheckpointDirs struct {
	Disk   string
	Memory string // for volatile checkpoints; a reboot must empty it
}

const checkpointExt = ".json"

func checkpointPath(dir, uid string) string { return filepath.Join(dir, uid+checkpointExt) }

// Load returns the newest checkpoints.
func (d CheckpointDirs) Load() (map[string][]byte, error) {
	entries, err := os.ReadDir(d.Disk)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	if err != nil {
		return nil, err
	}

	out := map[string][]byte{}
	for _, e := range entries {
		uid, ok := strings.CutSuffix(e.Name(), checkpointExt)
		if !ok || strings.HasPrefix(uid, ".") {
			continue // a temporary file of an agent that was killed
		}

		b, readErr := os.ReadFile(checkpointPath(d.Memory, uid))
		if readErr != nil { // there may be no volatile checkpoint, as after Save or a reboot
			b, readErr = os.ReadFile(checkpointPath(d.Disk, uid))
		}

		err = errors.Join(err, readErr)
		out[uid] = b
	}

	return out, err
}

// KeepUnreadable keeps a copy of both files of a checkpoint: the next Save replaces the one on disk, too.
func (d CheckpointDirs) KeepUnreadable(uid string) error {
	return errors.Join(
		statefile.KeepUnreadable(checkpointPath(d.Disk, uid)),
		statefile.KeepUnreadable(checkpointPath(d.Memory, uid)),
	)
}

// Save replaces a checkpoint atomically and syncs it to disk.
func (d CheckpointDirs) Save(uid string, checkpoint []byte) error {
	if err := atomicfile.Write(checkpointPath(d.Disk, uid), checkpoint); err != nil {
		return err
	}

	// Load prefers the volatile checkpoint, which is now the older one.
	return atomicfile.Remove(checkpointPath(d.Memory, uid))
}

// SaveVolatile replaces a checkpoint in memory. The file on disk stays as it is: without a sync, a power
// failure could leave it empty.
func (d CheckpointDirs) SaveVolatile(uid string, checkpoint []byte) error {
	return atomicfile.WriteVolatile(checkpointPath(d.Memory, uid), checkpoint)
}

// Delete removes a checkpoint and its copies.
func (d CheckpointDirs) Delete(uid string) (err error) {
	for _, path := range []string{checkpointPath(d.Disk, uid), checkpointPath(d.Memory, uid)} {
		err = errors.Join(err, statefile.RemoveUnreadable(path), atomicfile.Remove(path))
	}

	return err
}

// CheckpointMemory is a CheckpointStore in memory, for simulated nodes.
type CheckpointMemory struct {
	mu      sync.Mutex
	newest  map[string][]byte
	durable map[string][]byte
	kept    map[string]bool
	syncs   int
}

// Load returns the newest checkpoints.
func (m *CheckpointMemory) Load() (map[string][]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	return maps.Clone(m.newest), nil
}

// Save replaces a checkpoint.
func (m *CheckpointMemory) Save(uid string, checkpoint []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.newest == nil {
		m.newest = map[string][]byte{}
		m.durable = map[string][]byte{}
		m.kept = map[string]bool{}
	}

	m.newest[uid] = checkpoint
	m.durable[uid] = checkpoint
	m.syncs++

	return nil
}

// SaveVolatile replaces a checkpoint until Reboot.
func (m *CheckpointMemory) SaveVolatile(uid string, checkpoint []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	// This imitates CheckpointDirs, whose Load finds only pods with a checkpoint on disk.
	if _, isSaved := m.durable[uid]; isSaved {
		m.newest[uid] = checkpoint
	}

	return nil
}

// KeepUnreadable only notes the UID, for ListUnreadable.
func (m *CheckpointMemory) KeepUnreadable(uid string) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.kept[uid] = true

	return nil
}

// ListUnreadable returns the UIDs of the checkpoints that were kept, in place of paths.
func (m *CheckpointMemory) ListUnreadable() []string {
	m.mu.Lock()
	defer m.mu.Unlock()

	return slices.Collect(maps.Keys(m.kept))
}

// Delete removes a checkpoint.
func (m *CheckpointMemory) Delete(uid string) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	delete(m.newest, uid)
	delete(m.durable, uid)
	delete(m.kept, uid)

	return nil
}

// Reboot discards the volatile checkpoints.
func (m *CheckpointMemory) Reboot() {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.newest = maps.Clone(m.durable)
}

// CountSyncs returns how often a disk would have been waited for.
func (m *CheckpointMemory) CountSyncs() int {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.syncs
}
