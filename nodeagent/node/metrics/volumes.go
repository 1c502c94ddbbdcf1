//go:build linux

package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// volumeMetric is a metric of a mounted volume, under the name that the kubelet uses.
type volumeMetric struct {
	desc  *prometheus.Desc
	value func(u volume.Usage) int64
}

var volumeMetrics = []volumeMetric{
	newVolume("kubelet_volume_stats_capacity_bytes",
		"Size of the volume's file system.",
		func(u volume.Usage) int64 { return u.Size }),
	newVolume("kubelet_volume_stats_used_bytes",
		"Used space of the volume.",
		func(u volume.Usage) int64 { return u.Used }),
	newVolume("kubelet_volume_stats_available_bytes",
		"Space that programs can still use.",
		func(u volume.Usage) int64 { return u.Available }),
	newVolume("kubelet_volume_stats_inodes",
		"Files that fit into the volume.",
		func(u volume.Usage) int64 { return u.Files }),
	newVolume("kubelet_volume_stats_inodes_used",
		"Files in the volume.",
		func(u volume.Usage) int64 { return u.UsedFiles }),
}

func newVolume(name, help string, value func(volume.Usage) int64) volumeMetric {
	return volumeMetric{
		prometheus.NewDesc(name, help, []string{"namespace", "persistentvolumeclaim", "node"}, nil),
		value,
	}
}

// collectVolumes sends the metrics of mounted volumes.
func (m *Node) collectVolumes(out sink) {
	for _, u := range m.Volumes() {
		for _, metric := range volumeMetrics {
			out.sendGauge(metric.desc, float64(metric.value(u)), u.Namespace, u.Name, m.Name)
		}
	}
}
