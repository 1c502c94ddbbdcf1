package volumes

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/move"
)

// oneVolume is a Storage that has the same data under every ID, and lists it as "id".
type oneVolume struct {
	Storage
	volume.State
	isRemoved  bool
	inspectErr error
}

func (s *oneVolume) Inspect(string) (volume.State, error)               { return s.State, s.inspectErr }
func (s *oneVolume) ListVolumes() ([]string, error)                     { return []string{"id"}, nil }
func (s *oneVolume) FreeSpace() (int64, error)                          { return 0, errors.ErrUnsupported }
func (s *oneVolume) Trim(context.Context, string) error                 { return nil }
func (s *oneVolume) Resize(context.Context, *api.Volume) (int64, error) { return s.Size, nil }

func (s *oneVolume) Create(_ string, label volume.Label, size int64) error {
	s.State = volume.State{Label: label, Exists: true, Size: size}
	return nil
}

func (s *oneVolume) SetLabel(_ string, label volume.Label) error {
	s.Label = label
	return nil
}

func (s *oneVolume) Remove(context.Context, string) error {
	s.isRemoved = true
	return nil
}

// TestDataOfOtherVolumesIsLeftAlone gives the volume shop/db the ID of data with various labels.
func TestDataOfOtherVolumesIsLeftAlone(t *testing.T) {
	for name, test := range map[string]struct {
		label volume.Label
		isOwn bool
	}{
		"its own":         {label: ownLabel, isOwn: true},
		"no label":        {isOwn: true},
		"other namespace": {label: volume.Label{Namespace: "bank", Name: "db"}},
		"other name":      {label: volume.Label{Namespace: "shop", Name: "logs"}},
	} {
		t.Run(name, func(t *testing.T) {
			storage := &oneVolume{State: volume.State{Label: test.label, Exists: true, IsMounted: true}}
			reconciler := New(Config{Storage: storage})
			reconciler.moves = &move.Manager{Config: move.Config{Storage: storage}}

			err := reconciler.prepare(t.Context(), "id", ownLabel)
			if isRefused := err != nil && strings.Contains(err.Error(), "belongs to"); isRefused == test.isOwn {
				t.Errorf("mount: got %v, want a refusal: %t", err, !test.isOwn)
			}

			deleted := &api.Volume{Meta: api.Meta{Namespace: "shop", Name: "db", DeletedAt: new(time.Now())}}

			data, err := reconciler.resizeOrRemove(t.Context(), deleted)
			if err != nil || !data.Removed {
				t.Errorf("deletion: got %+v (%v), want it finished", data, err)
			}

			if storage.isRemoved != test.isOwn {
				t.Errorf("the data was removed: %t, want %t", storage.isRemoved, test.isOwn)
			}
		})
	}
}

func TestReadOnlyVolumeFailsItsPodsAndTakesNoOthers(t *testing.T) {
	storage := &oneVolume{State: volume.State{Exists: true, IsMounted: true, IsBroken: true, Damage: "errors"}}
	reconciler := New(Config{Storage: storage})
	reconciler.moves = &move.Manager{Config: move.Config{Storage: storage}}

	failed := ""
	reconciler.failPods = func(id, _ string) { failed = id }

	if _, err := reconciler.resizeOrRemove(
		t.Context(),
		&api.Volume{Meta: api.Meta{UID: "id"}},
	); err != nil ||
		failed != "id" {
		t.Errorf("got %v, and the pods of %q have failed, want those of the volume", err, failed)
	}

	if err := reconciler.prepare(t.Context(), "id", ownLabel); err == nil {
		t.Error("a further pod has got the mount, which keeps the volume from being checked")
	}
}

func TestFailedInspectionRemovesOnlyOwnData(t *testing.T) {
	for namespace, want := range map[string]bool{"shop": true, "other": false} {
		s := &oneVolume{inspectErr: errors.New("I/O error")}
		s.Label = volume.Label{Namespace: namespace, Name: "db"}
		r := &Reconciler{Storage: s}

		err := r.removeOwnData(t.Context(), &api.Volume{Meta: api.Meta{Namespace: "shop", Name: "db"}})
		if err != nil || s.isRemoved != want {
			t.Errorf("data of %s: removed = %v (error %v), want %v", namespace, s.isRemoved, err, want)
		}
	}
}

func TestOrphanedDataStaysUntilItIsGivenUpAndUnused(t *testing.T) {
	for name, test := range map[string]struct{ isDeleting, isMounted, wantsRemoval bool }{
		"kept":                 {},
		"given up but mounted": {isDeleting: true, isMounted: true},
		"given up":             {isDeleting: true, wantsRemoval: true},
	} {
		n := newVolumeNode()
		n.unknown = []api.StoredVolume{{ID: "id", Deleting: test.isDeleting}}
		n.disk.IsMounted = test.isMounted

		if err := n.reportStored(t.Context(), nil); err != nil || n.disk.isRemoved != test.wantsRemoval {
			t.Errorf("%s: removed = %t (error %v), want %t", name, n.disk.isRemoved, err, test.wantsRemoval)
		}
	}
}

// The node's list of volumes may be outdated, and a pod may have got the data since it was seen as new.
func TestOnlyUnusedDataThatAServerDisownsIsRemoved(t *testing.T) {
	for name, test := range map[string]struct {
		failure             api.Code
		isNew, wantsRemoval bool
	}{
		"its volume exists":     {isNew: true},
		"no server answers":     {failure: api.Unready, isNew: true},
		"a pod has used it":     {failure: api.NotFound},
		"its volume is deleted": {failure: api.NotFound, isNew: true, wantsRemoval: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newVolumeNode()
			n.fails[http.MethodGet] = test.failure
			n.disk.Label.IsNew = test.isNew
			n.removeRejected(t.Context(), "id")

			if n.disk.isRemoved != test.wantsRemoval {
				t.Errorf("%s: removed = %t, want %t", name, n.disk.isRemoved, test.wantsRemoval)
			}
		})
	}
}

// The source of a move removes its file on this report.
func TestTargetConfirmsAMoveOnlyWithItsData(t *testing.T) {
	for exists, want := range map[bool]string{true: "m", false: ""} {
		n := newVolumeNode()
		n.declared.Status.Move = api.VolumeMove{ID: "m", Step: api.MoveVerifying}
		n.disk.Exists = exists

		if data, err := n.resizeOrRemove(t.Context(), &n.declared); err != nil || data.MoveID != want {
			t.Errorf("data exists = %t: got the move %q (error %v), want %q", exists, data.MoveID, err, want)
		}
	}
}

func TestUsageOfAnUnmountedVolumeIsReported(t *testing.T) {
	for name, c := range map[string]struct{ reported, measured, want int }{
		"a job has filled it":   {reported: 2, measured: 97, want: 97},
		"a job has emptied it":  {reported: 98, measured: 2, want: 2},
		"restored":              {measured: 3, want: 3},
		"small change":          {reported: 40, measured: 43, want: 40},
		"unknown after a crash": {reported: 98, want: 98},
	} {
		n := newVolumeNode()
		n.disk.Size = 1 << 30
		n.disk.SpacePercent = c.measured
		n.declared.Status.Data.SpacePercent = c.reported

		if data, err := n.resizeOrRemove(t.Context(), &n.declared); err != nil || data.SpacePercent != c.want {
			t.Errorf("%s: got %d%% (error %v), want %d%%", name, data.SpacePercent, err, c.want)
		}
	}
}
