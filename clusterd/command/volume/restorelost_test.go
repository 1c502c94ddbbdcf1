package volume

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestLostVolumeThatMayHaveDataIsNotRestored(t *testing.T) {
	twin := api.StoredVolume{ID: "other", Namespace: "shop", Name: "db"}
	withTwin := []*api.Node{{Status: api.NodeStatus{Volumes: api.NodeVolumes{Orphaned: []api.StoredVolume{twin}}}}}

	cases := map[string]struct {
		reason     api.Reason
		nodes      []*api.Node
		isRestored bool
	}{
		"its node was reinstalled":      {reason: api.ReasonDataMissing, isRestored: true},
		"its node was deleted":          {reason: api.ReasonNodeDeleted, isRestored: true},
		"it was empty in the snapshot":  {reason: api.ReasonDataUnclaimed, isRestored: true},
		"its node is dead":              {reason: api.ReasonNodeDead},
		"it has data that may be older": {reason: api.ReasonDataAmbiguous},
		"a node has data with its name": {reason: api.ReasonDataUnclaimed, nodes: withTwin},
	}

	for name, test := range cases {
		v := &api.Volume{
			Meta:   api.Meta{Namespace: "shop", Name: "db"},
			Status: api.VolumeStatus{Phase: api.VolumeLost, Reason: test.reason},
		}
		if err := checkIsBeyondRecovery(v, test.nodes); (err == nil) != test.isRestored {
			t.Errorf("%s: got %v, want a restore: %t", name, err, test.isRestored)
		}
	}
}
