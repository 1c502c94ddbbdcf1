//go:build linux

package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/netpolicy"
)

var refusedDesc = prometheus.NewDesc(
	"clusterd_node_access_refused_total",
	"Connections that the node has refused because of access rules, by the list that does not allow them.",
	[]string{"list"},
	nil,
)

// Refusals collects the number of connections that access rules have refused.
type Refusals func(netpolicy.Direction) (uint64, error)

// Describe implements prometheus.Collector.
func (Refusals) Describe(ch chan<- *prometheus.Desc) { ch <- refusedDesc }

// Collect implements prometheus.Collector.
func (count Refusals) Collect(ch chan<- prometheus.Metric) {
	for _, d := range netpolicy.Directions {
		if n, err := count(d); err == nil {
			ch <- prometheus.MustNewConstMetric(refusedDesc, prometheus.CounterValue, float64(n), string(d))
		}
	}
}
