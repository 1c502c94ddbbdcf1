package problems

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

var web = api.Apps.Ref("shop", "web")

func atMinute(n int) time.Time { return time.Unix(int64(60*n), 0) }

func TestPeriods(t *testing.T) {
	// Each character is a minute: degraded, Unavailable, covered by a node, undecided, created again, with a start
	// in the past or future, or found to have been unavailable for two minutes.
	for timeline, want := range map[string]string{
		".dd.":          "app_degraded 1-3 ×1",
		".dUd.":         "app_unavailable 1-4 ×1",
		".cc":           "app_unavailable 1- ×1",
		"d.d.d..":       "app_degraded 0-5 ×3",
		"d??.?":         "app_degraded 0-3 ×1",
		"d...........d": "app_degraded 12- ×1, app_degraded 0-1 ×1",
		"d.*d":          "app_degraded 3- ×1, app_degraded 0-1 ×1",
		".*.<":          "app_degraded 1- ×1",
		".>.":           "app_degraded 1-2 ×1",
		"...!":          "app_unavailable 1-3 ×1",
		"...!..!":       "app_unavailable 1-6 ×2",
		"..U!":          "app_unavailable 1-3 ×1",
	} {
		var records []record
		var createdAt time.Time

		for minute, state := range timeline {
			now := atMinute(minute)
			outage := api.Finding{Object: web, Reason: api.ReasonAppUnavailable}
			report := explain.Report{Undecided: map[api.Ref]bool{web: state == '?'}}

			switch state {
			case 'd', '<', '>':
				since := map[rune]time.Time{'<': atMinute(-99), '>': atMinute(99)}[state]
				report.Problems = []api.Finding{{Object: web, Reason: api.ReasonAppDegraded, Since: since}}
			case 'U':
				report.Problems = []api.Finding{outage}
			case 'c':
				outage.CoveredBy = api.FindingID{Object: api.Nodes.Ref("", "w1"), Reason: api.ReasonNodeDown}
				report.Problems = []api.Finding{outage}
			case '*':
				createdAt = now
			case '!':
				outage.Since = atMinute(minute - 2)
				records = addEnded(records, outage, now)
			}

			records = trim(observe(records, report, func(api.Ref) time.Time { return createdAt }, now), now, 0)
		}

		if got := formatPeriods(records); got != want {
			t.Errorf("%s: got %q, want %q", timeline, got, want)
		}
	}
}

func formatPeriods(records []record) string {
	var periods []string

	for _, r := range records {
		end := ""
		if !r.isOpen() {
			end = fmt.Sprint(r.EndedAt.Unix() / 60)
		}

		start := r.Problem.Since.Unix() / 60
		periods = append(periods, fmt.Sprintf("%s %d-%s ×%d", r.Problem.Reason, start, end, r.Count))
	}

	return strings.Join(periods, ", ")
}

func TestAFloodPushesOutOnlyItsOwnRecords(t *testing.T) {
	newEnded := func(object api.Ref, minute int) (r record) {
		r.Problem.Object = object
		r.EndedAt = atMinute(minute)

		return r
	}

	for want, objectOf := range map[int]func(int) api.Ref{
		maxOfObject + 1:    func(int) api.Ref { return api.Apps.Ref("shop", "noisy") },
		maxOfNamespace + 1: func(i int) api.Ref { return api.Apps.Ref("noisy", fmt.Sprint(i)) },
		maxRecords:         func(i int) api.Ref { return api.Apps.Ref(fmt.Sprint(i%50), fmt.Sprint(i)) },
	} {
		records := []record{newEnded(web, 0)}
		for i := range maxRecords + 100 {
			records = append(records, newEnded(objectOf(i), 1))
		}

		isFirst := func(r record) bool { return r.Problem.Object == records[0].Problem.Object }

		if got := trim(records, atMinute(2), 0); len(got) != want || !slices.ContainsFunc(got, isFirst) {
			t.Errorf("got %d records, want %d with that of web", len(got), want)
		}

		if got := trim(records, atMinute(2).Add(api.ChangeRetention), 0); len(got) != 0 {
			t.Errorf("after the retention: got %d records, want none", len(got))
		}
	}
}
