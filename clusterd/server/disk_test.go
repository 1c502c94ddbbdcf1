package server

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func TestDiskIsSlowOnlyIfItStaysSo(t *testing.T) {
	for name, c := range map[string]struct {
		means []float64 // seconds of a sync, for each period
		want  bool
	}{
		"fast":           {[]float64{.002, .002, .002}, false},
		"stalls":         {[]float64{3, .002, 3, 3}, false},
		"slow":           {[]float64{.3, .3, .3}, true},
		"near the limit": {[]float64{.3, .3, .3, .15}, true},
		"repaired":       {[]float64{.3, .3, .3, .01}, false},
	} {
		var watch diskWatch
		var totals syncTotals

		now := time.Now()

		for _, mean := range c.means {
			now = now.Add(syncPeriod)
			totals = syncTotals{count: totals.count + 10, seconds: totals.seconds + 10*mean}
			watch.observe(now, func() syncTotals { return totals })
		}

		if got := watch.isSlow(); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

func TestEtcdTimesItsSyncs(t *testing.T) {
	families, _ := prometheus.DefaultGatherer.Gather()
	for _, family := range families {
		if family.GetName() == walSyncMetric {
			return
		}
	}

	t.Errorf("etcd has no metric %s, so no slow disk would be reported", walSyncMetric)
}
