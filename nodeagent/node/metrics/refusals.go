//go:build linux

package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

// NewAccessRefusals collects the number of connections that access rules have refused.
func NewAccessRefusals(count func(netpolicy.Direction) (uint64, error)) prometheus.Collector {
	desc := prometheus.NewDesc(
		"clusterd_node_access_refused_total",
		"Connections that the node has refused because of access rules, by the list that does not allow them.",
		[]string{"list"},
		nil,
	)

	return refusals[netpolicy.Direction]{desc: desc, labels: netpolicy.Directions, count: count}
}

// NewNetworkRefusals collects the number of packets that the node has stopped for other reasons.
// A stranger is a machine that is neither a node nor in one of the configured routed networks.
func NewNetworkRefusals[R ~string](reasons []R, count func(R) (uint64, error)) prometheus.Collector {
	desc := prometheus.NewDesc(
		"clusterd_node_network_refused_total",
		"Packets that the node has stopped: of strangers, to metadata services, or above a pod's connection limit.",
		[]string{"reason"},
		nil,
	)

	return refusals[R]{desc: desc, labels: reasons, count: count}
}

// refusals collects a counter of the firewall for each value of one label.
type refusals[L ~string] struct {
	desc   *prometheus.Desc
	labels []L
	count  func(L) (uint64, error)
}

// Describe implements prometheus.Collector.
func (r refusals[L]) Describe(ch chan<- *prometheus.Desc) { ch <- r.desc }

// Collect implements prometheus.Collector.
func (r refusals[L]) Collect(ch chan<- prometheus.Metric) {
	for _, label := range r.labels {
		if n, err := r.count(label); err == nil {
			ch <- prometheus.MustNewConstMetric(r.desc, prometheus.CounterValue, float64(n), string(label))
		}
	}
}
