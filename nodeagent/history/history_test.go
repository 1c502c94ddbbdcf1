package history

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
)

const lastPoint = 119 // of an hour

var (
	noon     = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	web      = series.App("shop", "web")
	webQuery = Query{Traffic: web, Usage: []series.Subject{web}}
	onePod   = map[series.Subject]series.Usage{web: {Pods: 1, CPU: 2500, Memory: 64}}
	edgeNode = series.Source{IsEdge: true, Capacity: series.Usage{Pods: 10, CPU: 4e6, Memory: 1 << 30}}
)

// countRequests returns the counts of an edge that has answered n requests for web, each after some seconds.
func countRequests(n int, seconds float64) *series.Counts {
	counter := series.NewCounter()
	for range n {
		counter.Add(series.Target{Namespace: "shop", Route: "site", App: "web"}, 200, seconds, true)
	}

	return &series.Counts{Period: series.Step, Traffic: counter.Take().Traffic}
}

func TestPercentilesAreThoseOfAllNodes(t *testing.T) {
	fast := New("")
	slow := New("")

	fast.Record(noon, Measurement{Apps: onePod, Counts: countRequests(970, 0.004)})
	slow.Record(noon, Measurement{Apps: onePod, Counts: countRequests(30, 2)})

	got := sumStores(t, fast, slow)[lastPoint]
	isNear := func(got, want float64) bool { return want/1.5 < got && got < want*1.5 }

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
		counts                *series.Counts
		hasTraffic, isPartial bool
	}{
		"no requests":                      {counts: countRequests(0, 0), hasTraffic: true},
		"no edge":                          {},
		"an edge that does not answer":     {counts: &series.Counts{IsLost: true}, isPartial: true},
		"an edge that has restarted":       {counts: restarted, hasTraffic: true, isPartial: true},
		"counts of the agent's time off":   {counts: late, isPartial: true},
		"too many other apps have traffic": {counts: countBusyApps(maxSubjects + 1), isPartial: true},
	} {
		t.Run(name, func(t *testing.T) {
			store := New("")

			store.Record(noon, Measurement{Apps: onePod, Counts: tc.counts})

			points := sumStores(t, store)
			if got := points[lastPoint]; (got.Traffic != nil) != tc.hasTraffic || got.Partial != tc.isPartial {
				t.Errorf("got %+v, want traffic: %t, partial: %t", got, tc.hasTraffic, tc.isPartial)
			}

			if got := points[lastPoint-1]; got.Traffic != nil || got.Usage != nil {
				t.Errorf("a step that was not recorded: got %+v, want no values", got)
			}
		})
	}
}

func TestOnlyInvolvedNodesMakeStepsPartial(t *testing.T) {
	steady := New("")
	restarted := New("")
	unrelated := New("")

	steady.Record(noon.Add(-series.Step), Measurement{Apps: onePod})
	steady.Record(noon, Measurement{Apps: onePod})
	restarted.Record(noon, Measurement{Apps: onePod})
	unrelated.Record(noon, Measurement{Counts: countRequests(0, 0)})

	if got := sumStores(t, steady, unrelated)[lastPoint-1]; got.Partial {
		t.Errorf("a node without the app lacks the step: got %+v, want a complete point", got)
	}

	if got := sumStores(t, steady, restarted)[lastPoint-1]; !got.Partial || got.Usage.Pods != 1 {
		t.Errorf("a node with the app lacks the step: got %+v, want a partial point with one pod", got)
	}
}

func countBusyApps(n int) *series.Counts {
	counts := &series.Counts{Period: series.Step, Traffic: map[series.Subject]series.Traffic{}}
	for i := range n {
		counts.Traffic[series.App("other", fmt.Sprint(i))] = series.Traffic{Requests: 1}
	}

	return counts
}

func check(t testing.TB, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

// readPoints returns what a server makes of the time until now.
func readPoints(t testing.TB, query Query, length time.Duration, now time.Time, stores ...*Store) []api.SeriesPoint {
	query.Window = series.NewWindow(length, now, now)
	sum := series.Sum{Window: query.Window}
	from := edgeNode
	from.IsSubject = query.Machine

	for _, store := range stores {
		report, err := store.Read(t.Context(), query)
		check(t, err)
		sum.Add(report, from)
	}

	return sum.Points(time.Time{}, now)
}

func sumStores(t *testing.T, stores ...*Store) []api.SeriesPoint {
	return readPoints(t, webQuery, time.Hour, noon, stores...)
}

func sumRequests(points []api.SeriesPoint) (sum int) {
	for _, point := range points {
		sum += int(api.Deref(point.Traffic).Requests)
	}

	return sum
}

// wantRequests checks the requests of web in each length of steps.
func wantRequests(t *testing.T, store *Store, now time.Time, want int) {
	t.Helper()

	for _, length := range []time.Duration{2 * time.Hour, 24 * time.Hour, series.Retention} {
		if got := sumRequests(readPoints(t, webQuery, length, now, store)); got != want {
			t.Errorf("%s until %s: got %d requests, want %d", length, now, got, want)
		}
	}
}

// recordSteps records n steps with one request each, and returns the end of the last one.
func recordSteps(store *Store, at time.Time, n int) time.Time {
	for range n {
		at = at.Add(series.Step)
		store.Record(at, Measurement{Apps: onePod, Counts: countRequests(1, 0.01)})
	}

	return at
}

func reopen(dir string) *Store {
	store := New(dir)
	store.Recover()

	return store
}

func TestACrashLosesNoSavedStep(t *testing.T) {
	for _, steps := range []int{1, 10, 13, 120, 121} {
		for _, downtime := range []time.Duration{0, 40 * time.Minute} {
			dir := t.TempDir()
			store := reopen(dir)
			now := recordSteps(store, noon, steps).Add(downtime)
			check(t, store.Save())

			store = reopen(dir)
			wantRequests(t, store, now, steps)

			now = recordSteps(store, now, 12)
			check(t, store.Save())
			wantRequests(t, reopen(dir), now, steps+12)
		}
	}
}

func TestLongStepsKeepPeaksAndAverageTheMeasuredTime(t *testing.T) {
	store := New("")
	for i, n := range []int64{1, 7, 1} {
		store.Record(noon.Add(time.Duration(i-11)*series.Step), Measurement{
			Machine: api.MachineUsage{CPU: n, Memory: n, Disk: n},
			Apps:    map[series.Subject]series.Usage{web: {Pods: n, CPU: 1000 * n, Memory: n}},
		})
	}

	now := noon.Add(time.Minute)

	got := readPoints(t, webQuery, series.Retention, now, store)[series.MaxPoints-2]
	if want := (api.SeriesUsage{Pods: 7, CPU: 3, Memory: 7}); *got.Usage != want || got.Seconds != 90 || !got.Partial {
		t.Errorf("got %+v in %+v, want %+v in a partial point of 90 seconds", got.Usage, got, want)
	}

	got = readPoints(t, Query{Machine: true}, series.Retention, now, store)[series.MaxPoints-2]
	if want := (api.MachineUsage{CPU: 3, Memory: 7, Disk: 7}); *got.Machine != want {
		t.Errorf("got %+v, want %+v", got.Machine, want)
	}
}

func TestLongStepsHaveNothingOfAnEarlierNamespace(t *testing.T) {
	store := New("")
	now := recordSteps(store, noon, 40)

	query := webQuery
	query.Since = noon.Add(12 * time.Minute)

	if got := sumRequests(readPoints(t, query, series.Retention, now, store)); got != 10 {
		t.Errorf("got %d requests, want the 10 of the last five minutes", got)
	}
}

func TestAJumpingClockNeitherRemovesNorDoublesHistory(t *testing.T) {
	for _, jump := range []time.Duration{-7 * time.Minute, -50 * 8760 * time.Hour, 8760 * time.Hour} {
		dir := t.TempDir()
		store := reopen(dir)
		store.fine.maxFiles = 3
		now := recordSteps(store, noon, 60)

		for range 3 {
			recordSteps(store, now.Add(jump), 2)
			now = recordSteps(store, now, 10)
		}

		check(t, store.Save())
		wantRequests(t, reopen(dir), now, 90)
	}
}

func TestStepsWaitInMemoryWhileWritesFail(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "history")
	check(t, os.WriteFile(dir, nil, 0o600))

	store := reopen(dir)
	now := recordSteps(store, noon, 25)

	if store.Save() == nil {
		t.Fatal("got no error for a directory that cannot be created")
	}

	wantRequests(t, store, now, 25)

	check(t, os.Remove(dir))
	check(t, store.Save())
	wantRequests(t, reopen(dir), now, 25)
}

func TestStoreIsBounded(t *testing.T) {
	store := New(t.TempDir())
	store.fine.maxFiles = 2
	store.coarse.maxBytes = 1500
	now := recordSteps(store, noon, 600)

	if got := len(store.fine.unsaved); got != maxUnsaved {
		t.Errorf("got %d steps in memory, want %d", got, maxUnsaved)
	}

	check(t, store.Save())

	if fine, coarse := store.fine.listFiles(), store.coarse.listFiles(); len(fine) != 2 || len(coarse) > 3 {
		t.Errorf("got the files %v and %v of five hours, want 2 and at most 3", fine, coarse)
	}

	if got := sumRequests(readPoints(t, webQuery, time.Hour, now, store)); got != 120 {
		t.Errorf("got %d requests of the newest hour, want 120", got)
	}

	for step := range 3 {
		counts := countRequests(2, 1)
		for i := range maxSubjects {
			counts.Traffic[series.App(fmt.Sprint(step), fmt.Sprint(i))] = series.Traffic{Requests: 1}
		}

		now = now.Add(series.Step)
		store.Record(now, Measurement{Counts: counts})
	}

	if got := store.pending.entries; len(got) != maxEntries || got[hashSubject(web)].traffic.Requests != 6 {
		t.Errorf("with new names in each step: got %d entries, want %d with all of web", len(got), maxEntries)
	}
}

// FuzzDamage replaces a part of a file. Only the steps in that part may be lost.
func FuzzDamage(f *testing.F) {
	f.Add(uint16(0), uint16(9999), []byte{})
	f.Add(uint16(300), uint16(9999), []byte{})
	f.Add(uint16(300), uint16(9999), make([]byte, 9000))
	f.Add(uint16(30), uint16(1), []byte{0xff})
	f.Add(uint16(4), uint16(4), []byte{0, 1, 0, 0})
	f.Add(uint16(4), uint16(8), make([]byte, 8))
	f.Add(uint16(100), uint16(0), bytes.Repeat([]byte(magic), 3000))

	const steps = 8

	f.Fuzz(func(t *testing.T, offset, length uint16, damage []byte) {
		decodeRecord(damage, nil) // as if its checksum were right

		dir := t.TempDir()
		store := reopen(dir)
		now := recordSteps(store, noon, steps)
		check(t, store.Save())

		path := store.fine.pathOf(store.fine.listFiles()[0])
		intact, err := os.ReadFile(path)
		check(t, err)

		from := min(int(offset), len(intact))
		to := min(from+int(length), len(intact))
		check(t, os.WriteFile(path, slices.Concat(intact[:from], damage, intact[to:]), 0o600))

		store = reopen(dir)
		now = recordSteps(store, now, 1)
		check(t, store.Save())

		damaged, err := os.ReadFile(path)
		check(t, err)

		want := 1

		for frame := range slices.Chunk(intact, len(intact)/steps) {
			want += min(1, bytes.Count(damaged, frame))
		}

		wantRequests(t, reopen(dir), now, want)
	})
}

// measureBusyApps returns a step in which 50 apps with routes get about 100 requests per second each, with latencies in
// all buckets.
func measureBusyApps() Measurement {
	m := Measurement{Apps: map[series.Subject]series.Usage{}, Counts: countRequests(0, 0)}

	for i := range 50 {
		traffic := series.Traffic{ClientErrors: 200, ServerErrors: 20}
		for bucket := range traffic.Latency {
			traffic.Latency[bucket] = rand.Uint32N(200)
			traffic.Requests += traffic.Latency[bucket]
		}

		name := fmt.Sprint("app-", i)
		m.Apps[series.App("shop", name)] = series.Usage{Pods: 3, CPU: 3e6, Memory: 1 << 30}
		m.Counts.Traffic[series.App("shop", name)] = traffic
		m.Counts.Traffic[series.Route("shop", name)] = traffic
	}

	return m
}

func TestAWeekOf50AppsFitsInto50MiB(t *testing.T) {
	store := New("")
	for i := range 11 {
		store.Record(noon.Add(time.Duration(i+1)*series.Step), measureBusyApps())
	}

	size := 0
	for _, j := range []*journal{store.fine, store.coarse} {
		size += j.maxFiles * int(time.Hour/j.step) * (headerSize + len(j.unsaved[0]))
	}

	if size > 50<<20 {
		t.Errorf("got %d MiB", size>>20)
	}
}

// BenchmarkWeek reads the week of one of 50 apps, after eight days.
func BenchmarkWeek(b *testing.B) {
	readHeap := func() float64 {
		var stats runtime.MemStats

		runtime.GC()
		runtime.ReadMemStats(&stats)

		return float64(stats.HeapAlloc)
	}

	before := readHeap()
	store := New(b.TempDir())
	now := noon

	for range 8 * 24 {
		for range time.Hour / series.Step {
			now = now.Add(series.Step)
			store.Record(now, measureBusyApps())
		}

		check(b, store.Save())
	}

	heap := readHeap() - before
	app := series.App("shop", "app-7")

	for b.Loop() {
		points := readPoints(b, Query{Traffic: app, Usage: []series.Subject{app}}, series.Retention, now, store)
		if points[0].Seconds != 1800 || points[0].Usage == nil {
			b.Fatalf("got %+v, want a complete first point", points[0])
		}
	}

	var size int64
	for _, f := range slices.Concat(store.fine.listFiles(), store.coarse.listFiles()) {
		size += f.size
	}

	b.ReportMetric(float64(size)/(1<<20), "disk-MiB")
	b.ReportMetric(heap/(1<<20), "heap-MiB")
}
