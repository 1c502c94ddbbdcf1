package placement

import (
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newDiskState returns nodes of 2 cores with the given free disk space, named w1, w2 and so on.
func newDiskState(free ...api.Memory) *State {
	s := NewState()

	for i, space := range free {
		n := placementtest.NewNode("w"+string(rune('1'+i)), "2", "2Gi")
		n.Status.Volumes.Free = space
		s.SetNode(n)
	}

	return s
}

func newDiskVolume(name, node string) *api.Volume {
	v := &api.Volume{Meta: api.Meta{Namespace: "default", Name: name}, Effective: api.VolumeSpec{Size: "6Gi"}}
	if node != "" {
		v.Status = api.VolumeStatus{Node: node, Data: api.VolumeData{Size: "6Gi"}}
	}

	return v
}

func newDiskPod(name, cpu, volume, node string) *api.Pod {
	pod := placementtest.NewPod(name, name, cpu, "64Mi", nil)
	pod.Spec.Node = node

	if volume != "" {
		pod.Spec.Mounts = map[string]api.Mount{"/d": {Volume: volume}}
	}

	return pod
}

func planOne(s *State, pod *api.Pod) Decision {
	return s.Plan(slices.Values([]Candidate{NewCandidate(pod)}), 1, func(string, int) int { return 0 })[0]
}

func TestNewVolumesNeedDiskSpace(t *testing.T) {
	s := newDiskState("1Gi", "10Gi")

	backedUp := newDiskVolume("big", "")
	backedUp.Effective.Backup = &api.Backup{}
	backedUp.Status.Backup.LastGood.UsedBytes = 5 << 30
	s.SetVolume(backedUp)
	s.SetVolume(newDiskVolume("a", ""))
	s.SetVolume(newDiskVolume("b", ""))

	if d := planOne(s, newDiskPod("big", "100m", "big", "")); !strings.Contains(d.Message, "11Gi needed") {
		t.Errorf("a volume with backups: got %s, want that it needs its size and its data", d)
	}

	if d := planOne(s, newDiskPod("a", "100m", "a", "")); d.Node != "w2" {
		t.Errorf("the first volume: got %s, want w2", d)
	}

	if d := planOne(s, newDiskPod("b", "100m", "b", "")); !strings.Contains(d.Message, "4Gi of disk free") {
		t.Errorf("the second volume: got %s, want that the first one has left 4Gi", d)
	}
}

func TestMoveTargetFitsAllPods(t *testing.T) {
	s := newDiskState("10Gi", "10Gi", "1Gi", "10Gi")
	data := newDiskVolume("data", "w1")
	pods := []*api.Pod{newDiskPod("web", "700m", "data", "w1"), newDiskPod("db", "700m", "data", "w1")}
	pods[0].Spec.Placement = &api.Placement{Affinity: map[string]string{"db": api.DomainNode}}

	s.SetVolume(data)

	for _, pod := range append(pods, newDiskPod("other", "1", "", "w2")) {
		s.SetPod(pod)
	}

	find := func(allowed ...string) (target, problem string) {
		isAllowed := func(node string) bool { return slices.Contains(allowed, node) }
		return s.FindMoveTarget([]*api.Volume{data}, pods, isAllowed)
	}

	if target, problem := find("w2", "w3", "w4"); target != "w4" {
		t.Errorf("got %q (%s), want w4", target, problem)
	}

	_, problem := find("w2", "w3")
	if !strings.Contains(problem, "(700m needed), w3 has") || !strings.Contains(problem, "(6Gi needed)") {
		t.Errorf("got %q, want that w2 lacks cpu and w3 disk space", problem)
	}

	data = api.Clone(data)
	data.Status.Move = api.VolumeMove{Step: api.MoveCopying, To: "w4", Reserves: api.Resources{CPU: "1400m", Pods: 2}}
	s.SetVolume(data)

	if target, problem := find("w4"); target != "w4" {
		t.Errorf("with its own reservation: got %q (%s), want w4", target, problem)
	}

	late := newDiskPod("late", "1", "", "")
	late.Spec.Target = "w4"

	if d := planOne(s, late); d.Node != "" {
		t.Errorf("got %s, want that the room on w4 is reserved", d)
	}

	s.SetVolume(newDiskVolume("data", "w1"))

	if d := planOne(s, late); d.Node != "w4" {
		t.Errorf("after the move was cancelled: got %s, want w4", d)
	}
}
