package move

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// given describes a namespace in a golden file. The nodes w1 to w3 are ready unless it says otherwise.
type given struct {
	Volumes []struct {
		Name, Declares string
		Node           string // w1 by default
		Backup         *api.Backup
		Status         api.VolumeStatus
		Deleting       bool
	}
	Pods []struct {
		plantest.Pod
		App    string
		Mounts []string
	}
	Apps  map[string]api.AppSpec
	Nodes map[string]struct {
		Drain   string // its phase
		Verdict api.Verdict
	}
	Full []string // nodes that the scheduler refuses
}

func (g given) build() state {
	s := state{nodes: map[string]*api.Node{}, newID: "new", now: plantest.Now}

	for _, name := range []string{"w1", "w2", "w3"} {
		n := &api.Node{Meta: api.Meta{Name: name}}
		n.Status.Health.Verdict = cmp.Or(g.Nodes[name].Verdict, api.VerdictReady)

		if phase := g.Nodes[name].Drain; phase != "" {
			n.Effective = api.NodeSpec{Drain: &api.Drain{}}.WithDefaults()
			n.Status.Drain = &api.DrainStatus{Phase: phase}
		}

		s.nodes[name] = n
	}

	for _, given := range g.Volumes {
		v := &api.Volume{Meta: api.Meta{Namespace: "default", Name: given.Name}, Status: given.Status}
		v.Effective = api.VolumeSpec{Size: "1Gi", Node: given.Declares, Backup: given.Backup}
		v.Status.Node = cmp.Or(given.Node, "w1")
		v.Status.Data.Size = "1Gi"

		if given.Deleting {
			v.Meta.DeletedAt = &plantest.Now
		}

		s.volumes = append(s.volumes, v)
	}

	for _, given := range g.Pods {
		pod := given.Build(given.App, "r1")
		pod.Spec.Mounts = map[string]api.Mount{}

		for _, name := range given.Mounts {
			pod.Spec.Mounts["/"+name] = api.Mount{Volume: name}
		}

		s.pods = append(s.pods, pod)
	}

	for _, name := range slices.Sorted(maps.Keys(g.Apps)) {
		spec := g.Apps[name]
		s.apps = append(s.apps, &api.App{Meta: api.Meta{Name: name}, Spec: spec, Effective: spec.WithDefaults()})
	}

	s.findTarget = func(_ []*api.Volume, _ []*api.Pod, isAllowed func(string) bool) (target, problem string) {
		for _, name := range slices.Sorted(maps.Keys(s.nodes)) {
			if isAllowed(name) && !slices.Contains(g.Full, name) {
				return name, ""
			}
		}

		return "", "no node fits"
	}

	return s
}

func TestPlanGolden(t *testing.T) {
	plantest.Golden(t, "move", func(_ *testing.T, g given) fmt.Stringer { return computePlan(g.build()) })
}
