package server

import (
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestPlanRestore(t *testing.T) {
	meta := func(name string) api.Meta { return api.Meta{Namespace: "shop", Name: name, UID: name, Generation: 1} }
	node := func(name string) *api.Node {
		n := &api.Node{Kind: "Node", Meta: api.Meta{Name: name, UID: name}}
		n.Status.Allocatable = api.Resources{CPU: "1", Memory: "1Gi", Pods: 10}

		return n
	}
	app := func(name string, generation int64, phase api.RolloutPhase) *api.App {
		a := &api.App{Kind: "App", Meta: meta(name)}
		a.Meta.Generation = generation
		a.Status.Rollout.Phase = phase

		return a
	}
	pod := func(app, name, node string, cpu api.CPU) *api.Pod {
		p := &api.Pod{Kind: "Pod", Meta: meta(name), Spec: api.PodSpec{App: app, Node: node}}
		p.Spec.CPU = cpu

		return p
	}

	writer := pod("db", "db-new", "w1", "10m")
	writer.Spec.Mounts = map[string]api.Mount{"/data": {Volume: "data"}}

	ended := pod("web", "web-ended", "w1", "10m")
	ended.Status.Phase = api.PhaseFailed

	recreated := &api.Volume{Kind: "Volume", Meta: meta("data")}
	recreated.Meta.UID = "another"

	unchanged := []api.Any{
		node("w1"),
		app("big", 1, api.RolloutComplete),
		app("db", 1, api.RolloutComplete),
		app("paused", 1, api.RolloutPaused),
		app("steady", 1, api.RolloutComplete), pod("steady", "steady-0", "w1", "10m"),
	}
	saved := slices.Concat(unchanged, []api.Any{
		app("web", 1, api.RolloutComplete), pod("web", "web-old", "w1", "300m"),
		app("gone", 1, api.RolloutComplete), pod("gone", "gone-0", "w1", "500m"),
		&api.Volume{Kind: "Volume", Meta: meta("data")},
	})
	current := slices.Concat(unchanged, []api.Any{
		app("web", 2, api.RolloutComplete), pod("web", "web-0", "w1", "300m"), pod("web", "web-1", "w2", "300m"),
		app("late", 1, api.RolloutComplete), pod("late", "late-0", "w1", "10m"),
		pod("big", "big-new", "w1", "400m"), // it does not fit beside the pod that is back
		pod("paused", "paused-new", "w1", "10m"),
		node("w2"), writer, ended, recreated,
	})

	const want = `Forgotten, because they are newer than the snapshot:
  - app/shop/late
  - node/w2: it must join again; take it out of your load balancer until then
  - volume/shop/data: its data stays on its node
Reverted to their spec in the snapshot:
  ~ app/shop/web
Back again, although they were deleted:
  + app/shop/gone
  + volume/shop/data: its data is gone
Pods that stop at once:
  - pod/shop/big-new on w1
  - pod/shop/db-new on w1
  - pod/shop/late-0 on w1
  - pod/shop/paused-new on w1
  - pod/shop/web-1 on w2
Pods that keep running, until a rolling update replaces the outdated ones:
  = pod/shop/web-0 on w1
`
	if got := PlanRestore(saved, current).String(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}

	if got := PlanRestore(saved, saved).String(); got != "The restore stops no pod and changes no object.\n" {
		t.Errorf("without a change: got\n%s", got)
	}
}

func TestRestorePlanNamesVolumesWithOtherData(t *testing.T) {
	volume := func(name, dataID string) api.Any {
		return &api.Volume{
			Kind:   api.Volumes.Name,
			Meta:   api.Meta{Namespace: "shop", Name: name, UID: "uid-" + name},
			Status: api.VolumeStatus{DataID: dataID},
		}
	}

	saved := []api.Any{volume("db", ""), volume("logs", "adopted")}
	current := []api.Any{volume("db", "empty"), volume("logs", "adopted")}

	plan := PlanRestore(saved, current)
	if want := api.Volumes.Ref("shop", "db"); len(plan.OtherData) != 1 || plan.OtherData[0] != want {
		t.Errorf("got %v, want only %v", plan.OtherData, want)
	}

	dir := t.TempDir()
	if err := saveRestoreNotes(dir, RestoreConfig{Plan: plan}); err != nil {
		t.Fatal(err)
	}

	notes, err := loadRestoreNotes(dir)
	if err != nil || len(notes.ReplacedVolumes) != 1 || notes.ReplacedVolumes[0] != plan.OtherData[0] {
		t.Errorf("the restored server gets %v and the error %v, want %v", notes.ReplacedVolumes, err, plan.OtherData)
	}
}
