package app

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newUsages returns pods that request 100m and 100 bytes, and use a percentage of both. The usage of a
// pod with a negative percentage is unknown.
func newUsages(percent ...int64) (l load) {
	for _, p := range percent {
		pod := podUsage{cpu: 100, memory: 100}
		if p >= 0 {
			pod.used = &api.PodUsage{CPU: p, Memory: p}
		}

		l.ready = append(l.ready, pod)
	}

	return l
}

func (l load) withStarting() load {
	l.hasStarting = true
	return l
}

func (l load) withCanary(percent ...int64) load {
	for _, pod := range newUsages(percent...).ready {
		pod.isCanary = true
		l.ready = append(l.ready, pod)
	}

	return l
}

func TestEstimateReplicas(t *testing.T) {
	s := api.Scale{Min: new(1), Max: 10, CPUPercent: new(50)}
	for _, test := range []struct {
		name    string
		current int
		pods    load
		want    int
	}{
		{"at the target", 2, newUsages(50, 50), 2},
		{"within the tolerance", 2, newUsages(54, 54), 2},
		{"twice the target", 2, newUsages(100, 100), 4},
		{"uneven usage", 3, newUsages(150, 0, 0), 3},
		{"half the target", 4, newUsages(25, 25, 25, 25), 2},
		{"idle", 4, newUsages(0, 0, 0, 0), 1},
		{"more than max can serve", 4, newUsages(500, 500, 500, 500), 10},
		{"all unknown", 4, newUsages(-1, -1, -1, -1), 4},
		{"some unknown, others idle", 4, newUsages(0, 0, 0, -1), 4},
		{"some unknown, others busy", 3, newUsages(100, 100, -1), 5},
		{"some start, others idle", 4, newUsages(0, 0).withStarting(), 4},
		{"some start, others busy", 4, newUsages(100, 100).withStarting(), 4},
		{"none ready", 4, load{}, 4},
		{"some fit no node, others idle", 6, newUsages(0, 0), 1},
		{"some fit no node, others busy", 6, newUsages(100, 100), 4},
		{"surge at the target", 3, newUsages(52, 52, 52, 52, 52), 3},
		{"surge below the target", 3, newUsages(42, 42, 42, 42, 42), 3},
		{"surge at twice the target", 2, newUsages(100, 100, 100), 4},
		{"busy canary", 2, newUsages(50, 50).withCanary(900), 2},
		{"busy pods beside a canary", 2, newUsages(100, 100).withCanary(0), 4},
		{"blue and green share the load", 3, newUsages(25, 25, 25).withCanary(25, 25, 25), 3},
		{"blue and green are idle", 3, newUsages(0, 0, 0).withCanary(0, 0, 0), 1},
		{"only the canary is ready", 3, load{}.withCanary(0), 3},
	} {
		t.Run(test.name, func(t *testing.T) {
			if got := estimateReplicas(s, test.current, test.pods); got != test.want {
				t.Errorf("replicas = %d, want %d", got, test.want)
			}
		})
	}

	both := api.Scale{Min: new(1), Max: 10, CPUPercent: new(100), MemoryPercent: new(25)}
	if got := estimateReplicas(both, 2, newUsages(50, 50)); got != 4 {
		t.Errorf("cpu requires 1 and memory 4 replicas: got %d, want 4", got)
	}
}

// TestPlanScaleKeepsInvariants checks the limits min and max, that unknown usage never removes replicas,
// and that no change is made before its window has passed.
func TestPlanScaleKeepsInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		low := rapid.IntRange(1, 5).Draw(t, "min")
		s := api.Scale{
			Min:        &low,
			Max:        low + rapid.IntRange(0, 10).Draw(t, "max-min"),
			CPUPercent: new(rapid.IntRange(10, 200).Draw(t, "cpu")),
			UpWindow:   "30s",
			DownWindow: "2m",
		}
		n := rapid.IntRange(0, 20).Draw(t, "desired")

		startedAt := plantest.Now
		now := plantest.Now
		var estimates []estimate
		for range rapid.IntRange(1, 30).Draw(t, "rounds") {
			pods := newUsages(rapid.SliceOfN(rapid.Int64Range(-1, 300), 0, 8).Draw(t, "usage")...)
			previous := min(max(n, low), s.Max)

			hasUnknown := false
			for _, pod := range pods.ready {
				hasUnknown = hasUnknown || pod.used == nil
			}

			n, estimates = planScale(s, n, pods, estimates, now)
			elapsed := now.Sub(startedAt)
			switch {
			case n < low || n > s.Max:
				t.Fatalf("%d replicas, want %d to %d", n, low, s.Max)
			case hasUnknown && n < previous:
				t.Fatalf("%d replicas after %d, although the usage of some pods is unknown", n, previous)
			case n > previous && elapsed < 30*time.Second, n < previous && elapsed < 2*time.Minute:
				t.Fatalf("%d replicas after %d, only %s after the start", n, previous, elapsed)
			case len(estimates) > 12:
				t.Fatalf("%d estimates are kept, want at most 12", len(estimates))
			}

			now = now.Add(scaleInterval)
		}
	})
}

func TestEstimateReplicasForRequests(t *testing.T) {
	requests := api.Scale{Min: new(0), Max: 10, Requests: new(20)}
	withCPU := api.Scale{Min: new(0), Max: 10, Requests: new(20), CPUPercent: new(50)}

	for _, test := range []struct {
		name   string
		scale  api.Scale
		pods   load
		demand *workload.Demand
		want   int // with 2 replicas now
	}{
		{"within the tolerance", requests, newUsages(-1, -1), &workload.Demand{Average: 43}, 2},
		{"busy", requests, newUsages(-1, -1), &workload.Demand{Average: 81}, 5},
		{"idle, which is not sleep", requests, newUsages(-1, -1), &workload.Demand{}, 1},
		{"more than max can serve", requests, newUsages(-1, -1), &workload.Demand{Average: 1e9}, 10},
		{"unknown", requests, newUsages(-1, -1), nil, 2},
		{"silent edge, others idle", requests, newUsages(-1, -1), &workload.Demand{Unreachable: []string{"w1"}}, 2},
		{"waiting for a pod", requests, load{}, &workload.Demand{Average: 200}, 2},
		{"cpu needs more", withCPU, newUsages(100, 100), &workload.Demand{Average: 60}, 4},
		{"requests need more", withCPU, newUsages(0, 0), &workload.Demand{Average: 60}, 3},
		{"cpu unknown", withCPU, newUsages(-1, -1), &workload.Demand{}, 2},
	} {
		t.Run(test.name, func(t *testing.T) {
			test.pods.demand = test.demand
			if got := estimateReplicas(test.scale, 2, test.pods); got != test.want {
				t.Errorf("replicas = %d, want %d", got, test.want)
			}
		})
	}
}
