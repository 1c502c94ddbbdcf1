package move

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

var movedLabel = volume.Label{Namespace: "shop", Name: "data"}

// fileState is what has become of the file of a move.
type fileState string

const (
	sealed   fileState = "sealed"
	received fileState = "received"
	reopened fileState = "reopened"
	usable   fileState = "usable"
	removed  fileState = "removed"
)

// oneFile is a Storage with the file of one move.
type oneFile struct {
	Storage
	state   fileState
	readErr error
}

func (f *oneFile) Inspect(string) (volume.State, error) {
	return volume.State{
		Label:      movedLabel,
		Exists:     f.state == sealed || f.state == usable,
		IsSealed:   f.state == sealed,
		IsIncoming: f.state == received,
	}, nil
}

func (f *oneFile) DigestSealed(context.Context, string) (string, error) { return "digest", f.readErr }
func (f *oneFile) Remove(context.Context, string) error                 { return f.become(removed) }
func (f *oneFile) Unseal(string) error                                  { return f.become(usable) }
func (f *oneFile) Arrive(string) error                                  { return f.become(usable) }

func (f *oneFile) OpenIncoming(string, volume.Label, int64) (volume.Incoming, error) {
	return &recordedFile{}, f.become(reopened)
}

func (f *oneFile) become(state fileState) error {
	f.state = state
	return nil
}

// newMovingVolume returns a volume in a step of the move m from w1 to w2.
func newMovingVolume(step api.MoveStep) *api.Volume {
	v := &api.Volume{Meta: api.Meta{Namespace: "shop", Name: "data", UID: "id"}, Effective: api.VolumeSpec{Size: "1Gi"}}
	v.Status = api.VolumeStatus{Phase: api.VolumeBound, Node: "w1"}
	v.Status.Move = api.VolumeMove{Step: step, ID: "m", From: "w1", To: "w2", Digest: "digest"}

	if v.Status.Move.IsCommitted() {
		v.Status.Node = "w2"
	}

	return v
}

// newManager returns the manager of a node whose server answers with the volume latest. Without one, it is unavailable.
func newManager(node string, file *oneFile, latest *api.Volume) *Manager {
	server := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if latest == nil {
			w.WriteHeader(http.StatusServiceUnavailable)
		}

		_ = json.NewEncoder(w).Encode(latest) // the client reports a missing answer
	}))

	return New(Config{Node: node, Client: server, Storage: file, Changed: func() {}, Log: hclog.NewNullLogger()})
}

func TestFileOfAMoveIsUsedOrDiscardedOnlyByItsResult(t *testing.T) {
	restored := newMovingVolume("")
	restored.Status.Hold.State = api.HoldAwaitingNodes

	replaced := newMovingVolume("")
	replaced.Status.DataID = "other"

	for name, test := range map[string]struct {
		node       string
		latest     *api.Volume
		file, want fileState
	}{
		"source after a failure":       {"w1", newMovingVolume(api.MoveWaiting), sealed, usable},
		"source before the commit":     {"w1", newMovingVolume(api.MoveSwitching), sealed, sealed},
		"source after the commit":      {"w1", newMovingVolume(api.MoveVerifying), sealed, sealed},
		"source in a restored cluster": {"w1", restored, sealed, sealed},
		"source of replaced data":      {"w1", replaced, sealed, sealed},
		"target before the commit":     {"w2", newMovingVolume(api.MoveSwitching), received, received},
		"target after the commit":      {"w2", newMovingVolume(api.MoveVerifying), received, usable},
		"target without a server":      {"w2", nil, received, received},
		"earlier target":               {"w3", newMovingVolume(api.MoveCopying), received, removed},
	} {
		synctest.Test(t, func(t *testing.T) {
			file := &oneFile{state: test.file}

			err := newManager(test.node, file, test.latest).Settle(t.Context(), "id")
			if file.state != test.want {
				t.Errorf("%s: the file is %s (error %v), want %s", name, file.state, err, test.want)
			}
		})
	}
}

// The request to open a transfer may arrive after the source has given it up, and has completed another.
func TestLateTransferLeavesACompleteCopyAlone(t *testing.T) {
	for step, want := range map[api.MoveStep]fileState{api.MoveCopying: reopened, api.MoveSwitching: received} {
		file := &oneFile{state: received}
		m := newManager("w2", file, newMovingVolume(step))

		if _, err := m.openSession(t.Context(), movedLabel, "m", appendNumbers(nil, 1<<20)); file.state != want {
			t.Errorf("%s: the file is %s (error %v), want %s", step, file.state, err, want)
		}
	}
}

func TestSourceKeepsItsFileWhileItMayBeTheOnlyGoodOne(t *testing.T) {
	committed := newMovingVolume(api.MoveVerifying)

	arrived := api.Clone(committed)
	arrived.Status.Data.MoveID = "m"

	lost := api.Clone(arrived)
	lost.Status.Phase = api.VolumeLost

	mismatched := api.Clone(arrived)
	mismatched.Status.Move.Step = api.MoveMismatch

	for name, test := range map[string]struct {
		seen, latest *api.Volume
		readErr      error
		want         fileState
	}{
		"target has taken over":        {arrived, arrived, nil, removed},
		"target has not reported":      {committed, committed, nil, sealed},
		"target was lost just now":     {arrived, lost, nil, sealed},
		"file cannot be compared":      {arrived, arrived, errors.New("I/O error"), sealed},
		"previous agent saw it differ": {mismatched, mismatched, nil, sealed},
	} {
		synctest.Test(t, func(t *testing.T) {
			file := &oneFile{state: sealed, readErr: test.readErr}
			m := newManager("w1", file, test.latest)

			m.SetOutgoing(t.Context(), []*api.Volume{test.seen})
			time.Sleep(3 * keptFileInterval)
			m.Close()

			if file.state != test.want {
				t.Errorf("%s: the file is %s, want %s", name, file.state, test.want)
			}
		})
	}
}
