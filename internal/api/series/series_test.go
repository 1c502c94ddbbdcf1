package series

import (
	"encoding/json"
	"math"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var (
	noon     = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	edgeNode = Source{IsEdge: true, IsSubject: true, Capacity: Usage{Pods: 10, CPU: 4e6, Memory: 1 << 30}}
)

func TestEveryWindowCanBeReported(t *testing.T) {
	for length := Step; length <= Retention; length += Step {
		for _, age := range []time.Duration{0, 7 * time.Minute, 23 * time.Hour, Retention} {
			w := NewWindow(length, noon.Add(-age), noon)
			isExpired := w.Step == Step && noon.Sub(w.Start()) > FineRetention

			if !w.IsValid() || isExpired || w.End.Sub(w.Start()) < length || w.End.Before(noon.Add(-age)) {
				t.Fatalf("%s until %s ago: got %+v, want a valid window of stored steps", length, age, w)
			}
		}
	}
}

// FuzzSum checks that no report of a node leads to impossible numbers.
func FuzzSum(f *testing.F) {
	f.Add(`[{"traffic":{"requests":4294967295,"client_errors":4294967295,"server_errors":4294967295}}]`)
	f.Add(`[{"traffic":{"requests":1,"server_errors":7,"latency":[4294967295,4294967295]}}]`)
	f.Add(`[{"usage":{"pods":9223372036854775807,"cpu":9223372036854775807,"memory":-1}}]`)
	f.Add(`[{"steps":9223372036854775807,"machine":{"cpu":-1,"memory":1,"disk":-1}},{"steps":-1}]`)

	f.Fuzz(func(t *testing.T, text string) {
		var report Report
		if json.Unmarshal([]byte(text), &report) != nil {
			return
		}

		sum := Sum{Window: NewWindow(time.Hour, noon, noon)}
		sum.Add(&report, edgeNode)
		sum.Add(&report, edgeNode)

		for _, point := range sum.Points(time.Time{}, noon) {
			if m := api.Deref(point.Machine); min(m.CPU, m.Memory, m.Disk, point.Seconds) < 0 || point.Seconds > 30 {
				t.Errorf("got %+v in %d seconds", m, point.Seconds)
			}

			r := api.Deref(point.Traffic)
			if r.ClientErrors+r.ServerErrors > r.Requests || r.P50 > r.P99 || math.IsNaN(r.P99) {
				t.Errorf("got the traffic %+v", r)
			}

			if u := api.Deref(point.Usage); min(u.Pods, int64(u.CPU), u.Memory) < 0 || u.Pods > 20 || u.CPU > 8000 {
				t.Errorf("got the usage %+v, want at most the capacity of two nodes", u)
			}
		}
	})
}
