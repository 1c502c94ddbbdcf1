package volumehold

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestEveryEventInEveryState lists the ways out of each state. All other events must leave it alone.
func TestEveryEventInEveryState(t *testing.T) {
	for checkID, withoutDoubt := range map[string]api.HoldState{"": "", "required": "awaiting_backups"} {
		exits := map[api.HoldState]map[Event]api.HoldState{
			"": {
				ClusterRestored:  "awaiting_nodes",
				ClusterActivated: "awaiting_backups",
				EarlierDataFound: "earlier_data",
			},
			"earlier_data": {
				ClusterRestored:  "ambiguous",
				ClusterActivated: "awaiting_backups",
				OwnDataFound:     withoutDoubt,
			},
			"awaiting_nodes": {
				EarlierDataFound:   "ambiguous",
				NewerDataSuspected: "ambiguous",
				NodesCleared:       withoutDoubt,
			},
			"ambiguous": {}, // only a user ends it
			"awaiting_backups": {
				ClusterRestored:  "awaiting_nodes",
				EarlierDataFound: "earlier_data",
				BackupsCleared:   "",
			},
			"released": { // no report of a node overrules a user
				ClusterRestored:  "awaiting_nodes",
				RestoredUnbound:  withoutDoubt,
				ClusterActivated: "awaiting_backups",
			},
		}

		for state, to := range exits {
			to[RestoredOutdated] = "ambiguous"
			to[DataChosen] = "released"
			to[BackupChosenInDoubt] = "released"
			to[ChosenBeforeCheck] = "awaiting_backups"

			for event := range eventCount {
				before := api.VolumeHold{State: state, CheckID: checkID}
				want := before

				if next, isExit := to[event]; isExit {
					want.State = next
					if event == DataChosen || event == BackupsCleared {
						want.CheckID = ""
					}
				}

				if got := Next(before, event, ""); got != want {
					t.Errorf("event %d after %+v: got %+v, want %+v", event, before, got, want)
				}
			}
		}
	}
}

func TestOnlyACheckAfterTheRestoreEndsItsHold(t *testing.T) {
	for name, test := range map[string]struct {
		check api.BackupCheck
		want  api.HoldState
	}{
		"passed before": {api.BackupCheck{Request: "old"}, api.HoldAwaitingBackups},
		"failed":        {api.BackupCheck{Request: "new", Error: "down"}, api.HoldAwaitingBackups},
		"newer backup":  {api.BackupCheck{Request: "new", Newer: api.BackupInfo{ID: "1"}}, api.HoldAwaitingBackups},
		"passed":        {api.BackupCheck{Request: "new"}, api.HoldNone},
	} {
		v := &api.Volume{Status: api.VolumeStatus{Node: "w1", Data: api.VolumeData{Size: "1Gi"}}}
		v.Status.Hold = Next(api.VolumeHold{CheckID: "old"}, ClusterRestored, "new")
		v.Status.Backup.Check = test.check
		v.Status.Backup.Check.EndedAt = api.Now()

		if got := Observe(v, &api.Node{}, nil).State; got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestNewVolumeWaitsAfterItsTwinIsGone(t *testing.T) {
	v := &api.Volume{Meta: api.Meta{Namespace: "default", Name: "data"}}
	node := &api.Node{}
	node.Status.Volumes.Orphaned = []api.StoredVolume{{ID: "old", Namespace: "default", Name: "data"}}

	v.Status.Hold = Observe(v, nil, []*api.Node{node})
	v.Status.Hold = Observe(v, nil, nil)

	if got := api.Deref(Find(v, nil)).Reason; got != api.ReasonDataUnclaimed {
		t.Errorf("got %q, want %q", got, api.ReasonDataUnclaimed)
	}
}

func TestAdviceChoosesNoneOfSeveralTwins(t *testing.T) {
	v := &api.Volume{Meta: api.Meta{Namespace: "default", Name: "data"}}
	v.Status.Data.Size = "1Gi"
	v.Status.Hold.State = api.HoldAmbiguous
	node := &api.Node{}

	for _, step := range []struct{ twin, want string }{{"older", "--id older"}, {"newer", "--id ID"}} {
		twin := api.StoredVolume{ID: step.twin, Namespace: "default", Name: "data"}
		node.Status.Volumes.Orphaned = append(node.Status.Volumes.Orphaned, twin)

		if got := api.Deref(Find(v, []*api.Node{node})).Message; !strings.Contains(got, step.want) {
			t.Errorf("got %q, want it to contain %q", got, step.want)
		}
	}
}
