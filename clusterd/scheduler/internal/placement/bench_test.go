//go:build unix

package placement

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// benchmark places pods of many apps in turn. placement returns the placement of an app by its number.
func benchmark(b *testing.B, nodes, apps int, placement func(app int) *api.Placement) {
	const pods, existing = 10_000, 200

	s := NewStateWithoutVolumes()
	for i := range nodes {
		n := placementtest.NewNode(fmt.Sprintf("w%04d", i), fmt.Sprint(8<<(i%3)), fmt.Sprintf("%dGi", 32<<(i%3)))
		n.Meta.Labels = map[string]string{"zone": fmt.Sprint("z", i%3), "pool": fmt.Sprint("p", i%8)}
		n.Status.Allocatable.Pods = 110
		s.SetNode(n)
	}

	for app := range existing { // other apps may have an affinity for it
		pod := placementtest.NewPod(fmt.Sprint("base-", app), fmt.Sprint("app-", app), "50m", "64Mi", nil)
		pod.Spec.Node = fmt.Sprintf("w%04d", app)
		pod.Spec.Revision = "old"
		s.SetPod(pod)
	}

	var pending []Candidate
	for i := range pods {
		app := i % apps
		pending = append(pending, NewCandidate(placementtest.NewPod(
			fmt.Sprintf("p%05d", i),
			fmt.Sprint("app-", app),
			fmt.Sprintf("%dm", 50+10*(app%20)),
			fmt.Sprintf("%dMi", 64+16*(app%10)),
			placement(app),
		)))
	}

	ordered := sorted(pending)
	b.ResetTimer()

	decisions := 0
	used := time.Duration(0)
	for b.Loop() {
		before := getCPUTime(b)
		plan := s.Plan(ordered, pods, nil)
		decisions += len(plan)
		used += getCPUTime(b) - before
		b.StopTimer()

		for _, d := range plan {
			if d.Node == "" {
				b.Fatal(d)
			}

			s.RemovePod(d.Pod.Meta.UID)
		}

		b.StartTimer()
	}

	b.ReportMetric(float64(decisions)/b.Elapsed().Seconds(), "decisions/s")
	b.ReportMetric(float64(decisions)/used.Seconds(), "decisions/cpu-s")
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(decisions), "ns/decision")
}

// getCPUTime returns the CPU time that the process has used. On a busy machine it is more accurate than a clock.
func getCPUTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}

	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// mixPlacements returns placements as in most clusters: some apps prefer a spread, and some require a label.
func mixPlacements(app int) *api.Placement {
	switch app % 4 {
	case 0:
		return &api.Placement{Spread: "zone"}
	case 1:
		return &api.Placement{Require: map[string]string{"pool": fmt.Sprint("p", app%8)}}
	}

	return nil
}

func noPlacement(int) *api.Placement { return nil }

// The benchmarks correspond to scheduler_perf of Kubernetes: basic, spread, affinity and anti-affinity.

func BenchmarkSchedule5000NodesBasic(b *testing.B)    { benchmark(b, 5000, 1, noPlacement) }
func BenchmarkSchedule5000NodesManyApps(b *testing.B) { benchmark(b, 5000, 200, noPlacement) }
func BenchmarkSchedule1000Nodes(b *testing.B)         { benchmark(b, 1000, 200, mixPlacements) }
func BenchmarkSchedule5000Nodes(b *testing.B)         { benchmark(b, 5000, 200, mixPlacements) }

func BenchmarkSchedule5000NodesSpread(b *testing.B) {
	benchmark(b, 5000, 200, func(int) *api.Placement { return &api.Placement{Spread: "zone", MaxSkew: new(1)} })
}

func BenchmarkSchedule5000NodesAffinity(b *testing.B) {
	benchmark(b, 5000, 200, func(app int) *api.Placement {
		return &api.Placement{Affinity: map[string]string{fmt.Sprint("app-", (app+1)%200): "zone"}}
	})
}

func BenchmarkSchedule5000NodesAntiAffinity(b *testing.B) {
	benchmark(b, 5000, 200, func(app int) *api.Placement {
		return &api.Placement{OnePer: "node", AntiAffinity: map[string]string{fmt.Sprint("app-", (app+1)%200): "node"}}
	})
}
