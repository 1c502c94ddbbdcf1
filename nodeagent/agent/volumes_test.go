package agent

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/move"
)

// oneVolume is a Storage that has the same mounted data under every ID.
type oneVolume struct {
	Storage
	label      volume.Label
	isRemoved  bool
	inspectErr error
}

func (s *oneVolume) Inspect(string) (volume.State, error) {
	return volume.State{Label: s.label, Exists: true, IsMounted: true}, s.inspectErr
}

func (s *oneVolume) Remove(context.Context, string) error {
	s.isRemoved = true
	return nil
}

// TestDataOfOtherVolumesIsLeftAlone gives the volume shop/db the ID of data with various labels.
func TestDataOfOtherVolumesIsLeftAlone(t *testing.T) {
	own := volume.Label{Namespace: "shop", Name: "db"}

	for name, test := range map[string]struct {
		label volume.Label
		isOwn bool
	}{
		"its own":         {label: own, isOwn: true},
		"no label":        {isOwn: true},
		"other namespace": {label: volume.Label{Namespace: "bank", Name: "db"}},
		"other name":      {label: volume.Label{Namespace: "shop", Name: "logs"}},
	} {
		t.Run(name, func(t *testing.T) {
			storage := &oneVolume{label: test.label}
			keeper := newVolumeKeeper(Config{Storage: storage})
			keeper.moves = &move.Manager{Config: move.Config{Storage: storage}}

			err := keeper.prepare(t.Context(), "id", own)
			if isRefused := err != nil && strings.Contains(err.Error(), "belongs to"); isRefused == test.isOwn {
				t.Errorf("mount: got %v, want a refusal: %t", err, !test.isOwn)
			}

			deleted := &api.Volume{Meta: api.Meta{Namespace: "shop", Name: "db", DeletedAt: new(time.Now())}}

			data, err := keeper.resizeOrRemove(t.Context(), deleted)
			if err != nil || !data.Removed {
				t.Errorf("deletion: got %+v (%v), want it finished", data, err)
			}

			if storage.isRemoved != test.isOwn {
				t.Errorf("the data was removed: %t, want %t", storage.isRemoved, test.isOwn)
			}
		})
	}
}

func TestFailedInspectionRemovesOnlyOwnData(t *testing.T) {
	for namespace, want := range map[string]bool{"shop": true, "other": false} {
		s := &oneVolume{label: volume.Label{Namespace: namespace, Name: "db"}, inspectErr: errors.New("I/O error")}
		k := &volumeKeeper{Storage: s}

		err := k.removeOwnData(t.Context(), &api.Volume{Meta: api.Meta{Namespace: "shop", Name: "db"}})
		if err != nil || s.isRemoved != want {
			t.Errorf("data of %s: removed = %v (error %v), want %v", namespace, s.isRemoved, err, want)
		}
	}
}
