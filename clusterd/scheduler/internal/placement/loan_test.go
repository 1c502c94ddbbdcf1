package placement

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestLoansAreCountedInAnyOrder lets lenders and borrowers come and go, as a cache may show them.
func TestLoansAreCountedInAnyOrder(t *testing.T) {
	pods := []*api.Pod{
		givenPod{Node: "w1", CPU: "300m", Memory: "100Mi"}.build("a"),
		givenPod{Node: "w1", CPU: "200m", Memory: "400Mi", Lender: "a"}.build("b"),
		givenPod{Node: "w1", CPU: "100m", Memory: "200Mi", Lender: "a"}.build("c"),
		givenPod{Node: "w1", CPU: "400m", Memory: "300Mi", Lender: "b"}.build("d"),
	}

	rapid.Check(t, func(t *rapid.T) {
		s := NewState()
		s.SetNode(placementtest.NewNode("w1", "1", "1Gi"))

		isPlaced := make([]bool, len(pods))
		for _, changed := range rapid.SliceOf(rapid.IntRange(0, len(pods)-1)).Draw(t, "changes") {
			isPlaced[changed] = !isPlaced[changed]
			if isPlaced[changed] {
				s.SetPod(pods[changed])
			} else {
				s.RemovePod(pods[changed].Meta.UID)
			}
		}

		var placed []*api.Pod
		for i, pod := range pods {
			if isPlaced[i] {
				placed = append(placed, pod)
			}
		}

		cpu, memory := api.SumReserved(placed)

		want := s.nodes[0].capacity
		want.add(-1, &resources{amounts: amounts{cpu, memory, int64(len(placed))}})

		if got := s.loads[0].free; got.amounts != want.amounts {
			t.Errorf("free = %v, want %v", got, want)
		}
	})
}

func TestForecastFindsStalledRollouts(t *testing.T) {
	const stopFirst = "set update = { surge = 0 }"

	onePer := &api.Placement{OnePer: api.DomainNode}

	for name, c := range map[string]struct {
		nodes     []string // with an old pod each
		placement *api.Placement
		update    api.Update
		replicas  int // of 250Mi; by default one of 700Mi for each node
		want      string
	}{
		"adds replicas":     {nodes: []string{"w1"}, replicas: 4, want: "apply of their own"},
		"adds few replicas": {nodes: []string{"w1"}, replicas: 3},
		"borrows":           {nodes: []string{"w1"}},
		"canary borrows":    {nodes: []string{"w1", "w2"}, update: api.Update{Canary: new(1)}},
		"last pod":          {nodes: []string{"w1"}, placement: onePer, want: stopFirst},
		"no surge":          {nodes: []string{"w1"}, placement: onePer, update: api.Update{Surge: "0"}},
		"may be down":       {nodes: []string{"w1"}, placement: onePer, update: api.Update{MinAvailable: new(0)}},
		"one pod to spare":  {nodes: []string{"w1", "w2"}, placement: onePer},
		"canary": {
			nodes:     []string{"w1", "w2"},
			placement: onePer,
			update:    api.Update{Canary: new(1)},
			want:      stopFirst,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := NewState()

			existing := map[string]*api.Pod{}
			for _, node := range c.nodes {
				pod := givenPod{App: "web", Node: node, CPU: "100m", Memory: "600Mi", Ready: true}.build("web-" + node)
				existing[pod.Meta.UID] = pod

				s.SetNode(placementtest.NewNode(node, "1", "1Gi"))
				s.SetPod(pod)
			}

			spec := api.AppSpec{Replicas: new(len(c.nodes)), Update: &c.update}
			spec.Memory = "700Mi"
			spec.Placement = c.placement

			if c.replicas > 0 {
				spec.Replicas = &c.replicas
				spec.Memory = "250Mi"
			}

			app := &api.App{Meta: api.Meta{Namespace: "default", Name: "web"}, Spec: spec}
			app.Effective = spec.WithDefaults()

			w, err := NewWorkload(app, api.PodPolicy{})
			if err != nil {
				t.Fatal(err)
			}

			before := s.loads[0].free

			got := s.Forecast(w, existing, false)
			hasStall := (got.Stalled == "") == (c.want == "") && strings.Contains(got.Stalled, c.want)

			if got.Fits != got.Wanted || !hasStall {
				t.Errorf("forecast = %+v, want that all fit, and the stall %q", got, c.want)
			}

			if after := s.loads[0].free; after.amounts != before.amounts {
				t.Errorf("free = %v after the forecast, want %v", after, before)
			}
		})
	}
}
