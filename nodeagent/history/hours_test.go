package history

import (
	"encoding/hex"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
)

var (
	webMain  = series.Item{Object: api.Apps.Ref("shop", "web"), Container: api.MainContainer}
	dbClient = series.Item{Object: api.Services.Ref("shop", "db"), Client: webMain.Object, Born: 1000}
)

// recordPod records n steps of a pod of web, and returns the end of the last one. The pod has two connections to db.
func recordPod(store *Store, at time.Time, n int, mib int64) time.Time {
	pod := webMain
	pod.Born = dbClient.Born

	for range n {
		at = at.Add(series.Step)
		store.Record(at, Measurement{Items: map[series.Item]series.Figures{
			pod:      {Steps: 1, CPU: 5000, Memory: mib << 20, PeakCPU: 5000, PeakMemory: mib << 20},
			dbClient: {Connections: 2},
		}})
	}

	return at
}

// summarize returns the summary from noon until now.
func summarize(t *testing.T, store *Store, query series.SummaryQuery, now time.Time) *series.Summary {
	query.Age = now.Sub(noon)
	query.Hours = int(query.Age/time.Hour) + 1

	summary, err := store.Summarize(t.Context(), query, now)
	check(t, err)

	return summary
}

func TestHoursCountEachStepOnce(t *testing.T) {
	dir := t.TempDir()
	store := reopen(dir)
	now := noon

	// Each record is saved while it grows. The agent restarts in the second hour, and its clock jumps.
	for range 3 {
		now = recordPod(store, now, 50, 10)
		check(t, store.Save())
	}

	store = reopen(dir)
	now = recordPod(store, now, 1, 70)
	recordPod(store, now.Add(-5*time.Hour), 1, 999)
	check(t, store.Save())

	now = recordPod(store, now, 4, 10)
	check(t, store.Save())

	now = recordPod(store, now, 5, 10) // only in memory

	want := &series.Summary{
		Steps: []int64{120, 40},
		Containers: []series.ContainerSummary{{
			Item:       webMain,
			Steps:      []int64{120, 40},
			MilliCPU:   []int64{600, 200},
			MiB:        []int64{1200, 460},
			PeakCPU:    series.Peak{Value: 5, Hour: 1},
			PeakMemory: series.Peak{Value: 70 << 20, Hour: 1},
		}},
		Clients: []series.ClientSummary{{Item: dbClient, Connections: 2}},
	}

	if diff := cmp.Diff(want, summarize(t, store, series.SummaryQuery{Namespace: "shop"}, now)); diff != "" {
		t.Errorf("summary (-want +got):\n%s", diff)
	}

	if got := summarize(t, store, series.SummaryQuery{}, now.Add(24*time.Hour)); len(got.Clients) > 0 {
		t.Errorf("a day later: got the clients %+v, want none", got.Clients)
	}
}

func TestSummariesLeaveOutOtherOwners(t *testing.T) {
	store := New("")
	now := recordPod(store, noon, 1, 10)

	created := func(ref string, at int64) series.SummaryQuery {
		return series.SummaryQuery{Created: map[string]int64{ref: at}}
	}

	for name, tc := range map[string]struct {
		query series.SummaryQuery
		want  []api.Ref
	}{
		"its own app":          {created("app/shop/web", 1000), []api.Ref{webMain.Object}},
		"another namespace":    {series.SummaryQuery{Namespace: "sho"}, nil},
		"an earlier app":       {created("app/shop/web", 1001), []api.Ref{{Namespace: "shop"}}},
		"an earlier namespace": {created("namespace/shop", 1001), nil},
	} {
		var got []api.Ref

		for _, c := range summarize(t, store, tc.query, now).Containers {
			if len(c.Steps) > 0 || c.PeakMemory.Value > 0 {
				got = append(got, c.Object)
			}
		}

		if !cmp.Equal(got, tc.want) {
			t.Errorf("%s: got the use of %v, want that of %v", name, got, tc.want)
		}
	}
}

// storedHour is a file with two steps of recordPod, as the first build with hours has written it.
const storedHour = "c16873310000005e9a8d695ad0dfd9ca06dec3d9ca0602" +
	"280473686f700341707003776562046d61696e000000e807d41b02904e8080800a8827808080050000" +
	"290473686f700753657276696365026462000473686f700341707003776562e807d41b00000000000002"

func TestStoredHoursStillOpen(t *testing.T) {
	fresh := New("")
	now := recordPod(fresh, noon, 2, 10)

	data, err := hex.DecodeString(storedHour)
	check(t, err)

	dir := t.TempDir()
	check(t, os.Mkdir(filepath.Join(dir, "hours"), 0o700))
	check(t, os.WriteFile(filepath.Join(dir, "hours", "0_1767268800"), data, 0o600))

	want := summarize(t, fresh, series.SummaryQuery{}, now)
	if diff := cmp.Diff(want, summarize(t, New(dir), series.SummaryQuery{}, now)); diff != "" {
		t.Errorf("summary (-want +got):\n%s", diff)
	}
}
