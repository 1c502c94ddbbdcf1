package app

import (
	"cmp"
	"math"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// estimateForMetric returns how many replicas scale.metric requires, or the current number if it is unknown.
func estimateForMetric(s api.Scale, current int, m *workload.Metric) int {
	if !m.IsKnown() {
		return current
	}

	// The limit comes before the conversion, which overflows for a huge value.
	return int(min(math.Ceil(m.Value/float64(s.Metric.PerPod)), float64(s.Max)))
}

// recordMetric notes in a status whether the app's gauge can be read. m is the last reading, or nil.
func recordMetric(st *api.AppStatus, metric *api.ScaleMetric, m *workload.Metric) {
	if metric == nil {
		st.MetricProblem = nil
		return
	}

	// A gauge that has worked before needs no new proof: a broken exporter must not roll back a release.
	if id := metric.ID(); m.IsKnown() || api.Deref(st.LastHealthy()).Metric == id {
		st.Rollout.Metric = id
	}

	switch {
	case m.IsKnown(), awaitsMetric(&st.Rollout, metric): // the rollout reports what it waits for
		st.MetricProblem = nil
	case m != nil: // a new leader keeps the problem until its first reading
		since := cmp.Or(api.Deref(st.MetricProblem).Since, m.At)
		st.MetricProblem = &api.MetricProblem{Message: m.Problem, Since: since}
	}
}

// awaitsMetric reports whether a rollout must not succeed yet, because its gauge has never been read. Otherwise an
// apply with a mistyped name would be green.
func awaitsMetric(ro *api.Rollout, metric *api.ScaleMetric) bool {
	return metric != nil && ro.Phase == api.RolloutInProgress && ro.Metric != metric.ID()
}

// findMetricFailure returns a cause if a rollout whose pods are healthy has waited long enough for its gauge, or nil.
// Each reading leads to a plan, so it needs no requeue.
func (p *planner) findMetricFailure() *api.Cause {
	m := p.state.Metric
	if m == nil {
		return nil
	}

	patience := p.update.Deadline.D()
	if !m.IsSourceChanging { // otherwise the same apply may still be starting the exporter
		patience = min(patience, api.MetricGrace)
	}

	if m.At.Sub(workload.SelectLatest(p.rollout.ProgressAt, p.state.ResumedAt)) < patience {
		return nil
	}

	return &api.Cause{Reason: api.ReasonMetricUnavailable, Message: "scale.metric has no value: " + m.Problem}
}
