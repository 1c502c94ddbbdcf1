//go:build linux

package process

import (
	"bytes"
	"context"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

const (
	metricsNamespace = "clusterd_edge"
	metricsTimeout   = 3 * time.Second
)

// Gather returns the metrics of the edge, or none if the node serves no routes. A broken edge is not
// an error, because that would hide the other metrics of the node.
func (m *Manager) Gather() ([]*dto.MetricFamily, error) {
	m.mu.Lock()
	last := m.result
	m.mu.Unlock()

	if !last.isWanted {
		return nil, nil
	}

	up := prometheus.NewGauge(prometheus.GaugeOpts{
		Namespace: metricsNamespace,
		Name:      "up",
		Help:      "1 if the edge of the node answers, and 0 if it should but does not.",
	})
	starts := prometheus.NewCounter(prometheus.CounterOpts{
		Namespace: metricsNamespace,
		Name:      "starts_total",
		Help:      "Times that the agent has started the edge.",
	})
	starts.Add(float64(m.group.starts.Load()))

	own := prometheus.NewRegistry()
	own.MustRegister(up, starts)

	if last.instance == nil {
		return own.Gather()
	}

	own.MustRegister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{
		Namespace: metricsNamespace,
		PidFn:     func() (int, error) { return last.instance.PID, nil },
	}))
	up.Set(1)

	all, err := prometheus.Gatherers{own, prometheus.GathererFunc(last.instance.readMetrics)}.Gather()
	if err != nil {
		m.cfg.Log.Debug("metrics of the edge not read", "error", err)
		up.Set(0)

		return own.Gather()
	}

	return all, nil
}

// readMetrics returns the metrics of the proxy. It drops other names, so that a compromised edge
// cannot forge metrics of the node.
func (p *instance) readMetrics() (families []*dto.MetricFamily, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), metricsTimeout)
	defer cancel()

	text, err := p.call(ctx, requestMetrics, nil)
	if err != nil {
		return nil, err
	}

	parser := expfmt.NewTextParser(model.UTF8Validation)

	byName, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	for name, family := range byName {
		if strings.HasPrefix(name, metricsNamespace+"_") {
			families = append(families, family)
		}
	}

	return families, err
}
