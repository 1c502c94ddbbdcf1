package placement

import (
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var sharedMounts = map[string]api.Mount{"/d": {Volume: "files"}}

func newSharedVolume(node string) *api.Volume {
	return &api.Volume{
		Meta:      api.Meta{Namespace: "default", Name: "files"},
		Effective: api.VolumeSpec{Writers: api.WritersNode, Node: node},
	}
}

func newSharingApp(name string, replicas int, cpu api.CPU) *api.App {
	spec := api.AppSpec{Replicas: &replicas}
	spec.Container = api.Container{
		CPU:               cpu,
		Memory:            "64Mi",
		ContainerSettings: api.ContainerSettings{Mounts: sharedMounts},
	}

	return &api.App{Meta: api.Meta{Namespace: "default", Name: name}, Effective: spec}
}

// addUnequalNodes adds the empty node "small" with 2 cores, and "large", which has 4 of its 8 cores free.
func addUnequalNodes(s *State) *State {
	small := placementtest.NewNode("small", "2", "2Gi")
	large := placementtest.NewNode("large", "8", "8Gi")

	for _, node := range []*api.Node{small, large} {
		node.Status.Health.Verdict = api.VerdictReady
		s.SetNode(node)
	}

	other := placementtest.NewPod("other", "other", "4", "64Mi", nil)
	other.Spec.Node = "large"
	s.SetPod(other)

	return s
}

// TestSharedVolumeGoesWhereAllItsAppsFit also checks that the pods of one plan stay together.
func TestSharedVolumeGoesWhereAllItsAppsFit(t *testing.T) {
	worker := newSharingApp("worker", 3, "1")

	for name, test := range map[string]struct {
		worker *api.App // as it is changed
		want   string
	}{
		"another app needs room": {worker, "large"},
		"it has shrunk":          {newSharingApp("worker", 1, "1"), "small"},
		"it was deleted":         {nil, "small"},
		"no node fits them all":  {newSharingApp("worker", 9, "1"), "large"},
	} {
		t.Run(name, func(t *testing.T) {
			s := addUnequalNodes(NewState())
			s.SetVolume(newSharedVolume(""))
			s.SetApp(nil, newSharingApp("web", 3, "100m"))
			s.SetApp(nil, worker)
			s.SetApp(worker, test.worker)

			var pods []*api.Pod

			for i := range 3 {
				pod := placementtest.NewPod(fmt.Sprint("web-", i), "web", "100m", "64Mi", nil)
				pod.Spec.Mounts = sharedMounts
				pods = append(pods, pod)
			}

			s.AssignNodes(pods)

			for _, pod := range pods {
				if pod.Spec.Node != test.want {
					t.Errorf("%s: got node %q, want %s", pod.Meta.Name, pod.Spec.Node, test.want)
				}
			}
		})
	}
}

func TestForecastKeepsPodsOfASharedVolumeTogether(t *testing.T) {
	s := addUnequalNodes(NewStateWithoutVolumes())

	for _, test := range []struct {
		name   string
		shared []*api.Volume
		want   int
	}{
		{"new volume", []*api.Volume{newSharedVolume("")}, 4},
		{"bound volume", []*api.Volume{newSharedVolume("small")}, 2},
		{"not shared", nil, 5},
	} {
		w, err := NewWorkload(newSharingApp("web", 5, "1"), api.PodPolicy{})
		if err != nil {
			t.Fatal(err)
		}

		w.Volumes = test.shared
		if got := s.Forecast(w, nil); got.Fits != test.want {
			t.Errorf("%s: got %+v, want %d pods", test.name, got, test.want)
		}
	}
}
