package gauge

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	maxLine = 64 << 10
	// Only the series with the gauge's name are parsed, which costs far more than to skip a line.
	maxSeries      = 5000
	maxSeriesBytes = 1 << 20
	// maxLabelCost bounds the sum of the squared numbers of labels, as expfmt's search for duplicates is quadratic.
	maxLabelCost = maxSeries * 12 * 12
	// maxAge is the age at which Prometheus, too, takes a sample for stale.
	maxAge = 5 * time.Minute
)

// sumSeries adds the series of a gauge in Prometheus' text format. It gives expfmt one line at a time, because that
// keeps all of its input in memory, and rejects it for an error in any other metric.
func sumSeries(metrics io.Reader, g api.Gauge, now time.Time) (sum float64, err error) {
	var named, namedBytes, labelCost, matching int

	name := []byte(g.Name)
	typePrefix := []byte("# TYPE " + g.Name + " ")

	lines := bufio.NewScanner(metrics)
	lines.Buffer(nil, maxLine)

	for lines.Scan() {
		line := bytes.TrimSpace(lines.Bytes())

		// A counter never falls, so the app would stay at its maximum.
		if kind, isType := bytes.CutPrefix(line, typePrefix); isType && !isGaugeType(string(kind)) {
			return 0, fmt.Errorf("%s has the type %.20q, but must be a gauge", g.Name, kind)
		}

		if rest, hasName := bytes.CutPrefix(line, name); !hasName || bytes.IndexAny(rest, "{ \t") != 0 {
			continue
		}

		labels := bytes.Count(line, []byte("="))
		labelCost += labels * labels
		named++
		namedBytes += len(line)

		if named > maxSeries || namedBytes > maxSeriesBytes || labelCost > maxLabelCost {
			return 0, fmt.Errorf("%s has more than %d series, or too many labels", g.Name, maxSeries)
		}

		series := parseSeries(line, g.Name)
		if series == nil {
			return 0, fmt.Errorf("a series of %s is not in Prometheus' text format", g.Name)
		}

		if !hasLabels(series, g.Labels) {
			continue
		}

		value := series.GetUntyped().GetValue()
		sum += value
		matching++

		switch {
		case value < 0:
			return 0, fmt.Errorf("%s is negative", g)
		case math.IsNaN(sum) || math.IsInf(sum, 0):
			return 0, fmt.Errorf("%s is %v", g, sum)
		case series.TimestampMs != nil && series.GetTimestampMs() < now.Add(-maxAge).UnixMilli():
			return 0, fmt.Errorf("%s is stale: its timestamp is more than %.0f minutes old", g, maxAge.Minutes())
		}
	}

	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return 0, fmt.Errorf("a line of its metrics exceeds %d KiB", maxLine>>10)
	case err != nil:
		return 0, fmt.Errorf("its metrics are incomplete: %w", err)
	case named == 0:
		return 0, fmt.Errorf("its metrics have no %s", g.Name)
	case matching == 0:
		return 0, fmt.Errorf("its metrics have no %s, only series with other labels", g)
	}

	return sum, nil
}

// isGaugeType also accepts metrics without a type, which OpenMetrics calls unknown.
func isGaugeType(kind string) bool { return kind == "gauge" || kind == "untyped" || kind == "unknown" }

// parseSeries returns nil unless the line is a valid sample of the metric.
func parseSeries(line []byte, name string) *dto.Metric {
	parser := expfmt.NewTextParser(model.UTF8Validation)

	families, err := parser.TextToMetricFamilies(bytes.NewBufferString(string(line) + "\n"))
	if series := families[name].GetMetric(); err == nil && len(series) == 1 {
		return series[0]
	}

	return nil
}

// hasLabels treats a missing label as an empty one, like Prometheus.
func hasLabels(series *dto.Metric, want map[string]string) bool {
	got := map[string]string{}
	for _, label := range series.GetLabel() {
		got[label.GetName()] = label.GetValue()
	}

	for name, value := range want {
		if got[name] != value {
			return false
		}
	}

	return true
}
