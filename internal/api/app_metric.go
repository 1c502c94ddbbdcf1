package api

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/lazyregexp"
)

// ScaleMetric declares the Prometheus gauge that the number of pods follows. See decision 128.
type ScaleMetric struct {
	App    string            `json:"app,omitempty" doc:"App that reports the gauge, such as a Redis with an exporter. That app must be in the same namespace, and serve the gauge at a port named metrics. Each of its pods must report the whole value. By default, the pods of the scaled app report the gauge, and their values are added up."`
	Name   string            `json:"name" doc:"Name of the gauge, such as redis_key_size."`
	Labels map[string]string `json:"labels,omitempty" doc:"Labels that a series must have. The values of all matching series are added."`
	PerPod int               `json:"per_pod" doc:"How much of the gauge one pod can handle. With 100, a gauge of 250 needs 3 pods."`
}

var (
	metricNameRE  = lazyregexp.New(`^[a-zA-Z_:][a-zA-Z0-9_:]{0,199}$`)
	metricLabelRE = lazyregexp.New(`^[a-zA-Z_][a-zA-Z0-9_]{0,62}$`)
)

func (m ScaleMetric) validate() error {
	const maxLabels, maxLabelValue = 8, 256

	var errs Errors
	errs.Add("per_pod", checkMin(&m.PerPod, 1))

	if m.App != "" {
		errs.Add("app", CheckName(m.App))
	}

	if !metricNameRE.MatchString(m.Name) {
		errs.Addf("name", "%.80q is not the name of a metric: use one such as queue_length, "+
			"without PromQL, and select its series with labels", m.Name)
	}

	if len(m.Labels) > maxLabels {
		errs.Addf("labels", "must have at most %d entries, got %d", maxLabels, len(m.Labels))
		return errs.Err()
	}

	for _, name := range slices.Sorted(maps.Keys(m.Labels)) {
		if !metricLabelRE.MatchString(name) {
			errs.Addf("labels", "%.80q is not the name of a label: use at most 63 letters, digits and '_'", name)
		} else if size := len(m.Labels[name]); size > maxLabelValue {
			errs.Addf("labels."+name, "must have at most %d bytes, got %d", maxLabelValue, size)
		}
	}

	return errs.Err()
}

// Gauge returns the series that the metric selects.
func (m ScaleMetric) Gauge() Gauge { return Gauge{Name: m.Name, Labels: m.Labels} }

// ID returns a hash of what is read, and where. It is "" for nil.
func (m *ScaleMetric) ID() string {
	if m == nil {
		return ""
	}

	return shortHash([]string{m.App, m.Gauge().String()})
}

// Metric returns scale.metric, or nil.
func (s AppSpec) Metric() *ScaleMetric { return Deref(s.Scale).Metric }

// MetricSource returns the name of the app that serves the scale.metric of an app, or "" if it has none.
func MetricSource(a *App) string {
	if metric := a.Effective.Metric(); metric != nil {
		return cmp.Or(metric.App, a.Meta.Name)
	}

	return ""
}

// DescribeMetricSource returns why the spec of an app keeps it from serving a gauge all the time, or "". The text
// continues the name of the app. source is nil if it does not exist.
func DescribeMetricSource(source *App) string {
	switch {
	case source == nil || source.Meta.IsDeleting():
		return "does not exist"
	case source.Effective.MetricsPort() == 0:
		return "has no TCP port named metrics"
	case source.Effective.CanSleep():
		return "has no pod while it sleeps"
	case source.Effective.Replicas != nil && *source.Effective.Replicas == 0:
		return "has replicas = 0"
	}

	return ""
}

// MetricsPort returns the number of the TCP port named metrics in any container, or 0.
func (t PodTemplate) MetricsPort() int {
	if port := t.AllPorts()["metrics"]; port.Protocol() == "tcp" {
		return port.Number()
	}

	return 0
}

// MetricsPath returns the path of a pod's metrics, which the label metrics_path can change. The value of a label cannot
// begin with a slash.
func MetricsPath(pod *Pod) string {
	// With "..", the path of a pod could lead Prometheus to any other path of the API.
	return path.Clean("/" + cmp.Or(pod.Meta.Labels["metrics_path"], "metrics"))
}

// Gauge selects series in the metrics of a pod.
type Gauge struct {
	Name   string
	Labels map[string]string
}

// String returns the gauge as Prometheus writes it, such as queue_length{queue="mail"}.
func (g Gauge) String() string {
	if len(g.Labels) == 0 {
		return g.Name
	}

	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(g.Labels)) {
		pairs = append(pairs, fmt.Sprintf("%s=%q", name, g.Labels[name]))
	}

	return g.Name + "{" + strings.Join(pairs, ",") + "}"
}

// Query returns the gauge as the parameters of a request.
func (g Gauge) Query() url.Values {
	query := url.Values{"metric": {g.Name}}
	for _, name := range slices.Sorted(maps.Keys(g.Labels)) {
		query.Add("label", name+"="+g.Labels[name])
	}

	return query
}

// ParseGauge is the reverse of Gauge.Query.
func ParseGauge(query url.Values) (Gauge, error) {
	metric := ScaleMetric{Name: query.Get("metric"), Labels: map[string]string{}, PerPod: 1}

	for _, pair := range query["label"] {
		name, value, _ := strings.Cut(pair, "=")
		metric.Labels[name] = value
	}

	if err := metric.validate(); err != nil {
		return Gauge{}, Errorf(BadRequest, "invalid metric: %s", err)
	}

	return metric.Gauge(), nil
}

// GaugeReading is the response to GET …/pods/{name}/gauge.
type GaugeReading struct {
	Value   *float64 `json:"value,omitempty" doc:"Sum of the matching series. Missing if there is no usable one."`
	Message string   `json:"message,omitempty" doc:"Why the gauge has no usable value."`
}

// MetricGrace is how long a gauge may be unavailable without a consequence, such as while its exporter restarts.
const MetricGrace = time.Minute

// MetricValue is a reading of the scale.metric of an app.
type MetricValue struct {
	Value float64   `json:"value" doc:"Value of the gauge."`
	At    time.Time `json:"at" doc:"When it was read."`
}

// MetricProblem is why the scale.metric of an app has no usable value.
type MetricProblem struct {
	Message string    `json:"message" doc:"The cause for people."`
	Since   time.Time `json:"since" doc:"Time of the first failed reading."`
}

// IsLasting reports whether the problem is older than MetricGrace. It is false for nil.
func (p *MetricProblem) IsLasting(now time.Time) bool {
	return p != nil && clock.Since(p.Since, now) >= MetricGrace
}
