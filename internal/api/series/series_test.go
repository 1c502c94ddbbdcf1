package series

import (
	"encoding/json"
	"fmt"
	"math"
	"testing"
	"time"
	"unsafe"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var (
	noon     = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	web      = App("shop", "web")
	webQuery = Query{Traffic: web, Usage: []Subject{web}, End: noon}
	onePod   = map[Subject]Usage{web: {Pods: 1, CPU: 2500, Memory: 64}}
	edgeNode = Source{IsEdge: true, Capacity: Usage{Pods: 10, CPU: 4e6, Memory: 1 << 30}}
)

// countRequests returns the counts of an edge that has answered n requests for web, each after some seconds.
func countRequests(n int, seconds float64) *Counts {
	counter := NewCounter()
	for range n {
		counter.Add(Target{Namespace: "shop", Route: "site", App: "web"}, 200, seconds, true)
	}

	return &Counts{Period: Step, Traffic: counter.Take().Traffic}
}

func sumStores(stores ...*Store) []api.SeriesPoint {
	sum := Sum{End: noon}
	for _, store := range stores {
		sum.Add(store.Read(webQuery), edgeNode)
	}

	return sum.Points(time.Time{})
}

func TestPercentilesAreThoseOfAllNodes(t *testing.T) {
	var fast, slow Store
	fast.Record(noon, onePod, countRequests(970, 0.004))
	slow.Record(noon, onePod, countRequests(30, 2))

	got := sumStores(&fast, &slow)[Steps-1]
	isNear := func(got, want float64) bool { return want/bucketFactor < got && got < want*bucketFactor }

	if r := got.Traffic; r.Requests != 1000 || !isNear(r.P50, 0.004) || !isNear(r.P95, 0.004) || !isNear(r.P99, 2) {
		t.Errorf("got %+v, want 1000 requests with a p50 and p95 of 4 ms, and a p99 of 2 s", r)
	}

	if want := (api.SeriesUsage{Pods: 2, CPU: 5, Memory: 128}); *got.Usage != want {
		t.Errorf("got %+v, want %+v", got.Usage, want)
	}
}

func TestUnknownStepsAreNotZeros(t *testing.T) {
	late := countRequests(9000, 1)
	late.Period = 10 * time.Minute

	restarted := countRequests(1, 1)
	restarted.IsLost = true

	for name, tc := range map[string]struct {
		counts                *Counts
		hasTraffic, isPartial bool
	}{
		"no requests":                      {counts: countRequests(0, 0), hasTraffic: true},
		"no edge":                          {},
		"an edge that does not answer":     {counts: &Counts{IsLost: true}, isPartial: true},
		"an edge that has restarted":       {counts: restarted, hasTraffic: true, isPartial: true},
		"counts of the agent's time off":   {counts: late, isPartial: true},
		"too many other apps have traffic": {counts: countBusyApps(maxSubjects + 1), isPartial: true},
	} {
		t.Run(name, func(t *testing.T) {
			var store Store
			store.Record(noon, onePod, tc.counts)

			points := sumStores(&store)
			if got := points[Steps-1]; (got.Traffic != nil) != tc.hasTraffic || got.Partial != tc.isPartial {
				t.Errorf("got %+v, want traffic: %t, partial: %t", got, tc.hasTraffic, tc.isPartial)
			}

			if got := points[Steps-2]; got.Traffic != nil || got.Usage != nil {
				t.Errorf("a step that was not recorded: got %+v, want no values", got)
			}
		})
	}
}

func TestOnlyInvolvedNodesMakeStepsPartial(t *testing.T) {
	var steady, restarted, unrelated Store
	steady.Record(noon.Add(-Step), onePod, nil)
	steady.Record(noon, onePod, nil)
	restarted.Record(noon, onePod, nil)
	unrelated.Record(noon, nil, countRequests(0, 0))

	if got := sumStores(&steady, &unrelated)[Steps-2]; got.Partial {
		t.Errorf("a node without the app lacks the step: got %+v, want a complete point", got)
	}

	if got := sumStores(&steady, &restarted)[Steps-2]; !got.Partial || got.Usage.Pods != 1 {
		t.Errorf("a node with the app lacks the step: got %+v, want a partial point with one pod", got)
	}
}

func countBusyApps(n int) *Counts {
	counts := &Counts{Period: Step, Traffic: map[Subject]Traffic{}}
	for i := range n {
		counts.Traffic[App("other", fmt.Sprint(i))] = Traffic{Requests: 1}
	}

	return counts
}

func TestStoreIsBounded(t *testing.T) {
	var store Store
	for i := range 3 * Steps {
		store.Record(noon.Add(time.Duration(i)*Step), onePod, nil)
	}

	if len(store.steps) > Steps+1 {
		t.Errorf("got %d steps, want at most %d", len(store.steps), Steps+1)
	}

	store.Record(noon, nil, countBusyApps(2*maxSubjects)) // the clock was set back

	if len(store.steps) != 1 {
		t.Fatalf("got %d steps, want none from the future", len(store.steps))
	}

	if got := (Steps + 1) * cap(store.steps[0].traffic) * int(unsafe.Sizeof(entry[Traffic]{})); got > 37e6 {
		t.Errorf("a full store has %d bytes, want at most 37 MB", got)
	}
}

// FuzzSum checks that no report of a node leads to impossible numbers.
func FuzzSum(f *testing.F) {
	f.Add(`[{"traffic":{"requests":4294967295,"client_errors":4294967295,"server_errors":4294967295}}]`)
	f.Add(`[{"traffic":{"requests":1,"server_errors":7,"latency":[4294967295,4294967295]}}]`)
	f.Add(`[{"usage":{"pods":9223372036854775807,"cpu":9223372036854775807,"memory":-1}}]`)

	f.Fuzz(func(t *testing.T, text string) {
		var report Report
		if json.Unmarshal([]byte(text), &report) != nil {
			return
		}

		sum := Sum{End: noon}
		sum.Add(&report, edgeNode)
		sum.Add(&report, edgeNode)

		for _, point := range sum.Points(time.Time{}) {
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
