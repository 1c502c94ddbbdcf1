package app

import (
	"cmp"
	"math"
	"time"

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

// valueInterval is how often a gauge that has changed is written to the status, unless the number of pods changes.
const valueInterval = time.Minute

// recordMetric notes in a status whether the app's gauge can be read, and its value. m is the last reading, or nil.
func recordMetric(st *api.AppStatus, app *api.App, m *workload.Metric) {
	metric := app.Effective.Metric()
	if metric == nil {
		st.MetricProblem = nil
		st.MetricValue = nil

		return
	}

	// A gauge that has worked before needs no new proof: a broken exporter must not roll back a release. But an app
	// that serves a working gauge itself may lose it with a new revision.
	healthy := api.Deref(st.LastHealthy())
	mayBeDropped := api.MetricSource(app) == app.Meta.Name && healthy.Revision != st.Rollout.Revision &&
		st.MetricProblem == nil

	isProved := m.IsKnown() || healthy.Metric == metric.ID()
	if mayBeDropped {
		problem, isAsked := api.Deref(m).ByRevision[st.Rollout.Revision]
		isProved = isAsked && problem == ""
	}

	if isProved {
		st.Rollout.Metric = metric.ID()
	}

	if last := st.MetricValue; m.IsKnown() &&
		(last == nil || (last.Value != m.Value && m.At.Sub(last.At) >= valueInterval)) {
		st.MetricValue = &api.MetricValue{Value: m.Value, At: m.At}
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
func findMetricFailure(s situation) *api.Cause {
	m := s.state.Metric
	if m == nil {
		return nil
	}

	patience := s.update.Deadline.D()
	if !m.IsSourceChanging { // otherwise the same apply may still be starting the exporter
		patience = min(patience, api.MetricGrace)
	}

	if m.At.Sub(workload.SelectLatest(s.rollout.ProgressAt, s.state.ResumedAt)) < patience {
		return nil
	}

	problem := cmp.Or(m.Problem, m.ByRevision[s.rollout.Revision])

	return &api.Cause{Reason: api.ReasonMetricUnavailable, Message: "scale.metric has no value: " + problem}
}
