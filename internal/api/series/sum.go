package series

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Sum adds up the reports of nodes to the time series of one object, the subject. Its size does not depend on the
// number of nodes. Each of its steps becomes one point, and lasts Window.Step. That is a multiple of the constant Step,
// the interval at which nodes measure.
type Sum struct {
	Window Window
	steps  [MaxPoints]total
}

// total is one step of a Sum.
type total struct {
	measured   int64 // the highest number of measurements of any node
	machine    api.MachineUsage
	hasTraffic bool
	traffic    api.SeriesTraffic
	latency    [buckets]int64
	usage      Usage
	isPartial  bool
}

// Source is what a server knows about the node of a Report. Reports are not trusted, so Add cuts them down to that.
type Source struct {
	JoinedAt  time.Time
	IsEdge    bool
	Capacity  Usage
	IsSubject bool // the series is that of this node
}

// Add adds the report of a node.
func (s *Sum) Add(report *Report, from Source) {
	// The missing steps of a node matter only if it has to do with the subject.
	isInvolved := from.IsSubject || slices.ContainsFunc(report[:], func(sample Sample) bool {
		return sample.Usage.Pods > 0 || api.Deref(sample.Traffic).Requests > 0
	})

	for i, sample := range report[:s.Window.Points] {
		step := &s.steps[i]
		step.measured = max(step.measured, min(sample.Steps, int64(s.Window.Step/Step)))

		if from.IsSubject {
			step.machine = api.MachineUsage{
				CPU:    max(0, sample.Machine.CPU),
				Memory: max(0, sample.Machine.Memory),
				Disk:   max(0, sample.Machine.Disk),
			}
		}

		if sample.Traffic != nil && from.IsEdge {
			step.addTraffic(sample.Traffic)
		}

		if sample.Usage.Pods > 0 {
			step.usage = step.usage.Plus(sample.Usage.clamp(from.Capacity))
		}

		// Gaps until just after the node joined do not count: an agent needs up to two Steps for its first sample.
		if sample.Partial && isInvolved && s.Window.endOf(i-1).Sub(from.JoinedAt) > Step {
			step.isPartial = true
		}
	}
}

func (u Usage) clamp(limit Usage) Usage {
	return Usage{
		Pods:   max(0, min(u.Pods, limit.Pods)),
		CPU:    max(0, min(u.CPU, limit.CPU)),
		Memory: max(0, min(u.Memory, limit.Memory)),
	}
}

// addTraffic adds no more errors and latencies than requests.
func (t *total) addTraffic(traffic *Traffic) {
	serverErrors := min(traffic.ServerErrors, traffic.Requests)

	t.hasTraffic = true
	t.traffic.Requests += int64(traffic.Requests)
	t.traffic.ServerErrors += int64(serverErrors)
	t.traffic.ClientErrors += int64(min(traffic.ClientErrors, traffic.Requests-serverErrors))

	left := traffic.Requests
	for i, n := range traffic.Latency {
		n = min(n, left)
		left -= n
		t.latency[i] += int64(n)
	}
}

// Points returns a point for each step. None ends after now. since is the creation of the subject's namespace, or zero.
// A point that ends less than a Step after it has no values, because they may be those of another team's earlier
// namespace with the same name.
func (s *Sum) Points(since, now time.Time) []api.SeriesPoint {
	points := make([]api.SeriesPoint, s.Window.Points)

	for i := range points {
		end := s.Window.endOf(i)
		if end.After(now) {
			end = now
		}

		if end.Sub(since) >= Step {
			points[i] = s.steps[i].toPoint()
		}

		points[i].At = end.UTC()
	}

	return points
}

func (t *total) toPoint() api.SeriesPoint {
	point := api.SeriesPoint{Seconds: t.measured * int64(Step/time.Second), Partial: t.isPartial}

	if t.machine != (api.MachineUsage{}) {
		point.Machine = new(t.machine)
	}

	if t.hasTraffic {
		point.Traffic = new(t.traffic)
		point.Traffic.P50 = estimatePercentile(&t.latency, 0.5)
		point.Traffic.P95 = estimatePercentile(&t.latency, 0.95)
		point.Traffic.P99 = estimatePercentile(&t.latency, 0.99)
	}

	if t.usage.Pods > 0 {
		point.Usage = &api.SeriesUsage{Pods: t.usage.Pods, CPU: float64(t.usage.CPU) / 1000, Memory: t.usage.Memory}
	}

	return point
}
