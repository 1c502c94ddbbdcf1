package snapshots

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

var (
	successDesc = prometheus.NewDesc("clusterd_snapshot_last_success_timestamp_seconds",
		"Time of the newest scheduled snapshot that this server has saved to its disk, or uploaded to the repository.",
		[]string{"to"}, nil)
	dueDesc = prometheus.NewDesc("clusterd_snapshot_success_due_timestamp_seconds",
		"When the snapshot after that one is scheduled. Without one, when the server started. Only the leader uploads.",
		[]string{"to"}, nil)
)

// Describe implements prometheus.Collector.
func (s *Saver) Describe(ch chan<- *prometheus.Desc) {
	ch <- successDesc
	ch <- dueDesc
}

// Collect implements prometheus.Collector.
func (s *Saver) Collect(ch chan<- prometheus.Metric) {
	collect := func(to string, last time.Time) {
		due := s.startedAt

		if !last.IsZero() {
			due = s.cfg.Schedule.Next(last)
			ch <- prometheus.MustNewConstMetric(successDesc, prometheus.GaugeValue, float64(last.Unix()), to)
		}

		ch <- prometheus.MustNewConstMetric(dueDesc, prometheus.GaugeValue, float64(due.Unix()), to)
	}

	status := s.Status()
	collect("disk", status.SavedAt)

	if s.cfg.To != "" {
		collect("repository", status.UploadedAt)
	}
}
