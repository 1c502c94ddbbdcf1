package pod

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
)

// checkpoint is the state of a pod on disk.
type checkpoint struct {
	Pod    api.Pod     `json:"pod"`
	Record plan.Record `json:"record"`
}

// CheckpointStore keeps the checkpoints of a node's pods, by pod UID.
type CheckpointStore interface {
	Load() (map[string][]byte, error)
	Save(uid string, checkpoint []byte) error
	Delete(uid string) error
}

// saveCheckpoint writes the checkpoint if it has changed. A failure is logged: the pod runs anyway.
func (w *worker) saveCheckpoint() {
	encoded, err := w.encodeCheckpoint()
	if err != nil {
		w.log.Error("checkpoint not encoded; a restarted agent may not know the pod", "error", err)
		return
	}

	if bytes.Equal(encoded, w.saved) {
		return
	}

	if err := w.cfg.Store.Save(w.pod.Meta.UID, encoded); err != nil {
		w.log.Error("checkpoint not written; a restarted agent may not know the pod", "error", err)
		return
	}

	w.saved = encoded
}

func (w *worker) encodeCheckpoint() ([]byte, error) {
	record, err := json.Marshal(w.record)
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

// CheckpointDir is a CheckpointStore with one file per pod.
type CheckpointDir string

const checkpointExt = ".json"

func (d CheckpointDir) path(uid string) string { return filepath.Join(string(d), uid+checkpointExt) }

// Load returns all checkpoints.
func (d CheckpointDir) Load() (map[string][]byte, error) {
	entries, err := os.ReadDir(string(d))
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

		b, err := os.ReadFile(d.path(uid))
		if err != nil {
			return out, err
		}

		out[uid] = b
	}

	return out, nil
}

// Save replaces a checkpoint atomically and syncs it to disk.
func (d CheckpointDir) Save(uid string, checkpoint []byte) error {
	return atomicfile.Write(d.path(uid), checkpoint)
}

// Delete removes a checkpoint.
func (d CheckpointDir) Delete(uid string) error { return atomicfile.Remove(d.path(uid)) }

// CheckpointMemory is a CheckpointStore in memory, for simulated nodes.
type CheckpointMemory struct {
	mu          sync.Mutex
	checkpoints map[string][]byte
}

// Load returns all checkpoints.
func (m *CheckpointMemory) Load() (map[string][]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	return maps.Clone(m.checkpoints), nil
}

// Save replaces a checkpoint.
func (m *CheckpointMemory) Save(uid string, checkpoint []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.checkpoints == nil {
		m.checkpoints = map[string][]byte{}
	}

	m.checkpoints[uid] = checkpoint

	return nil
}

// Delete removes a checkpoint.
func (m *CheckpointMemory) Delete(uid string) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	delete(m.checkpoints, uid)

	return nil
}
