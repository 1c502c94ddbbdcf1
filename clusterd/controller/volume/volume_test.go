package volume

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestPlanGolden(t *testing.T) {
	type given struct {
		Volume   api.VolumeSpec
		Node     string
		Data     api.VolumeData
		Deleting bool
		Reason   api.Reason // of the previous status
		Hold     api.HoldState
		Other    api.NodeVolumes // of the node w9
		Verdict  *api.Verdict    // of the node, or nil if the node was deleted
		Pods     []struct {
			Name, Node, Mounts string
			Phase              api.Phase
		}
	}
	plantest.Golden(t, "volume", func(_ *testing.T, g given) fmt.Stringer {
		v := &api.Volume{
			Meta:      api.Meta{Name: "data", Namespace: "default"},
			Spec:      g.Volume,
			Effective: g.Volume.WithDefaults(),
		}

		v.Status.Hold.State = g.Hold

		v.Status.Node = g.Node
		v.Status.Data = g.Data
		v.Status.Reason = g.Reason
		if g.Deleting {
			at := plantest.Ago(1)
			v.Meta.DeletedAt = &at
		}

		var node *api.Node
		if g.Verdict != nil {
			node = &api.Node{Status: api.NodeStatus{Health: api.NodeHealth{Verdict: *g.Verdict}}}
		}

		var pods []*api.Pod
		for _, p := range g.Pods {
			pod := &api.Pod{Meta: api.Meta{Name: p.Name}, Status: api.PodStatus{Phase: p.Phase}}
			pod.Spec.Node = p.Node
			pod.Spec.Mounts = map[string]api.Mount{"/d": {Volume: p.Mounts}}
			pods = append(pods, pod)
		}

		other := &api.Node{Meta: api.Meta{Name: "w9"}, Status: api.NodeStatus{Volumes: g.Other}}

		return computePlan(v, pods, node, []*api.Node{other})
	})
}

func TestLostVolumeNamesConfirmOff(t *testing.T) {
	v := &api.Volume{Meta: api.Meta{Name: "data", Namespace: "default"}, Status: api.VolumeStatus{Node: "w2"}}
	dead := &api.Node{Status: api.NodeStatus{Health: api.NodeHealth{Verdict: api.VerdictDead}}}

	for name, test := range map[string]struct {
		node      *api.Node
		isolation string
		want      bool
	}{
		"dead node":             {node: dead, isolation: api.KeepIsolated, want: true},
		"deleted node":          {isolation: api.KeepIsolated, want: true},
		"pod that a lease ends": {node: dead, isolation: api.StopIsolated},
	} {
		t.Run(name, func(t *testing.T) {
			pod := &api.Pod{Meta: api.Meta{Name: "db-0-7"}, Spec: api.PodSpec{Node: "w2", OnIsolation: test.isolation}}
			pod.Spec.Mounts = map[string]api.Mount{"/d": {Volume: "data"}}

			message := computePlan(v, []*api.Pod{pod}, test.node, nil).status.Message
			if got := strings.Contains(message, "confirm-off w2"); got != test.want {
				t.Errorf("message %q names confirm-off: %t, want %t", message, got, test.want)
			}
		})
	}
}

// Without the volume, the source of the move would never remove its file.
func TestDeletedVolumeStaysUntilItsMoveIsVerified(t *testing.T) {
	for step, want := range map[api.MoveStep]bool{"": true, api.MoveVerifying: false} {
		v := &api.Volume{Meta: api.Meta{DeletedAt: new(plantest.Ago(1))}}
		v.Status = api.VolumeStatus{Node: "w2", Data: api.VolumeData{Removed: true}, Move: api.VolumeMove{Step: step}}

		if got := computePlan(v, nil, &api.Node{}, nil).finalizesVolume; got != want {
			t.Errorf("step %q: the volume is removed: %t, want %t", step, got, want)
		}
	}
}

func TestRestoreGetsOnlyANodeThatExists(t *testing.T) {
	nodes := []*api.Node{{Meta: api.Meta{Name: "w1"}}}

	for declared, want := range map[string]string{"": "", "w1": "w1", "typo": ""} {
		v := &api.Volume{Effective: api.VolumeSpec{Node: declared, From: &api.VolumeFrom{BackupOf: "old"}}}

		p := computePlan(v, nil, nil, nodes)
		if isLost := p.status.Phase == api.VolumeLost; p.status.Node != want || isLost != (declared != want) {
			t.Errorf("node %q: got %s, want the node %q", declared, p, want)
		}
	}
}

func TestFailedRestoreNamesTheWayBack(t *testing.T) {
	v := &api.Volume{Meta: api.Meta{Name: "data", Namespace: "default"}}
	v.Status = api.VolumeStatus{Node: "w1", DataID: "new", RestoreFrom: &api.VolumeFrom{}}
	v.Status.Hold.State = api.HoldReleased
	v.Status.Backup.Restore.Reason = api.ReasonRestoreFailed

	node := &api.Node{Meta: api.Meta{Name: "w1"}}
	node.Status.Volumes.Orphaned = []api.StoredVolume{{ID: "old", Namespace: "default", Name: "data"}}

	if got := computePlan(v, nil, node, []*api.Node{node}).status.Message; !strings.Contains(got, "volume adopt data") {
		t.Errorf("got %q, want the command that adopts the previous data", got)
	}
}

func TestDataIsConfirmedAfterRestore(t *testing.T) {
	const unreported, ambiguous = api.HoldAwaitingNodes, api.HoldAmbiguous

	twin := api.NodeVolumes{Orphaned: []api.StoredVolume{{ID: "x", Namespace: "default", Name: "data"}}}
	ready := &api.Node{}
	dead := &api.Node{Status: api.NodeStatus{Health: api.NodeHealth{Verdict: api.VerdictDead}}}

	for name, test := range map[string]struct {
		before api.HoldState
		node   *api.Node
		other  api.NodeVolumes
		want   api.HoldState
	}{
		"all nodes have reported":       {before: unreported, node: ready},
		"a node has not reported":       {unreported, ready, api.NodeVolumes{Outdated: true}, unreported},
		"a twin while its node is dead": {unreported, dead, twin, ambiguous},
		"the twin is gone again":        {before: ambiguous, node: ready, want: ambiguous},
		"its node was deleted":          {before: unreported, want: ambiguous},
		"a twin without a restore":      {node: ready, other: twin},
	} {
		t.Run(name, func(t *testing.T) {
			v := &api.Volume{Meta: api.Meta{Name: "data", Namespace: "default"}}
			v.Status = api.VolumeStatus{Node: "w1", Data: api.VolumeData{Size: "1Gi"}}
			v.Status.Hold.State = test.before
			other := &api.Node{Meta: api.Meta{Name: "w9"}, Status: api.NodeStatus{Volumes: test.other}}

			if got := computePlan(v, nil, test.node, []*api.Node{other}).status.Hold.State; got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

func TestWaysThatKeepDataComeFirst(t *testing.T) {
	v := &api.Volume{Effective: api.VolumeSpec{Backup: &api.Backup{}}, Status: api.VolumeStatus{Node: "w1"}}
	dead := &api.Node{Status: api.NodeStatus{Health: api.NodeHealth{Verdict: api.VerdictDead}}}
	order := regexp.MustCompile(`the machine .*volume restore .*accept-empty`)

	for name, node := range map[string]*api.Node{"deleted": nil, "dead": dead} {
		if _, _, got := describeBinding(v, node); !order.MatchString(got) {
			t.Errorf("%s node: got %q, want the order %s", name, got, order)
		}
	}
}
