package server

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	// walSyncMetric is the histogram in which the embedded etcd times the fsync that each write waits for.
	walSyncMetric = "etcd_disk_wal_fsync_duration_seconds"

	// A disk is slow after slowPeriods in a row in which a sync has taken api.SlowSync on average. A period has
	// at least syncPeriod and minSyncs, so one stall, as for a snapshot of the virtual machine, is no problem.
	syncPeriod  = 30 * time.Second
	minSyncs    = 5
	slowPeriods = 3
)

// syncTotals are the syncs of the store since the start of the process.
type syncTotals struct {
	count   uint64
	seconds float64
}

// readSyncTotals returns zero with an external etcd.
func readSyncTotals() syncTotals {
	families, _ := prometheus.DefaultGatherer.Gather() // an error concerns single metrics, and the others are returned

	for _, family := range families {
		if family.GetName() == walSyncMetric && len(family.GetMetric()) > 0 {
			histogram := family.GetMetric()[0].GetHistogram()
			return syncTotals{count: histogram.GetSampleCount(), seconds: histogram.GetSampleSum()}
		}
	}

	return syncTotals{}
}

// diskWatch finds out whether the disk of the store is slow.
type diskWatch struct {
	readAt time.Time
	last   syncTotals // at the end of the last period
	slow   int        // periods in a row
}

func (w *diskWatch) isSlow() bool { return w.slow >= slowPeriods }

// observe ends a period if it is due.
func (w *diskWatch) observe(now time.Time, read func() syncTotals) {
	if now.Sub(w.readAt) < syncPeriod {
		return
	}

	w.readAt = now

	totals := read()

	syncs := totals.count - w.last.count
	if syncs < minSyncs {
		return
	}

	mean := (totals.seconds - w.last.seconds) / float64(syncs)
	w.last = totals

	switch limit := api.SlowSync.Seconds(); {
	case mean > limit:
		w.slow++
	case mean < limit/2 || !w.isSlow(): // a disk near the limit must not flap
		w.slow = 0
	}
}
