package placement

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestOrdinalKeepsItsRoom lets a pod of a higher priority wait for a node that an app with local data fills.
func TestOrdinalKeepsItsRoom(t *testing.T) {
	for name, test := range map[string]struct {
		ofApp, ofPod api.Mount
		ordinal      *int
	}{
		"member":         {api.Mount{Volume: "data", Size: "1Gi"}, api.Mount{Volume: "data-0"}, new(0)},
		"only pod":       {api.Mount{Volume: "data-0"}, api.Mount{Volume: "data-0"}, nil},
		"host directory": {api.Mount{Host: "/srv"}, api.Mount{Host: "/srv"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			member := placementtest.NewPod("db-0", "db", "600m", "64Mi", nil)
			member.Spec.Mounts = map[string]api.Mount{"/data": test.ofPod}
			member.Spec.Ordinal = test.ordinal

			app := &api.App{Meta: api.Meta{Namespace: "default", Name: "db"}}
			app.Effective = api.AppSpec{PodTemplate: member.Spec.PodTemplate, Replicas: new(1)}
			app.Effective.Mounts = map[string]api.Mount{"/data": test.ofApp}
			app.Status.Rollout.HostNodes = []string{"w1"}

			if test.ordinal != nil {
				app.Effective.Stateful = &api.Stateful{}
			}

			s := NewState()
			s.SetNode(placementtest.NewNode("w1", "1", "4Gi"))
			s.SetVolume(
				&api.Volume{Meta: api.Meta{Namespace: "default", Name: "data-0"}, Status: api.VolumeStatus{Node: "w1"}},
			)
			s.SetApp(nil, app)

			rival := placementtest.NewPod("report", "report", "600m", "64Mi", &api.Placement{Priority: new(80)})
			check := func(when string, pod *api.Pod, want string) {
				t.Helper()

				if d := s.Plan(sorted([]Candidate{NewCandidate(pod)}), 1, nil)[0]; d.Node != want || d.Nominated != "" {
					t.Fatalf("%s: got %s, want the node %q", when, d, want)
				}
			}

			check("under a new leader", rival, "")
			check("its own pod", member, "w1")

			member.Spec.Node = "w1"
			s.SetPod(member)
			check("while it runs", rival, "")

			huge := *app
			huge.Effective.CPU = "64"
			s.SetApp(app, &huge)
			s.RemovePod(member.Meta.UID)
			check("during a change that does not fit", rival, "")

			s.SetApp(&huge, nil)
			s.SetApp(nil, &huge)
			check("under a new leader during that change", rival, "")

			if assigned := s.AssignNodes([]*api.Pod{rival}); len(assigned) > 0 {
				t.Fatal("a new pod has got the room, want none")
			}

			if s.SetApp(&huge, nil)&RoomFreed == 0 {
				t.Error("the deletion of the app frees no room, want that it does")
			}

			check("after its deletion", rival, "w1")
		})
	}
}
