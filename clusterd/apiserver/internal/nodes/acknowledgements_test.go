package nodes

import (
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func FuzzDecodeReport(f *testing.F) {
	f.Add(`{"revision":3,"pending":["b","a"]}`)
	f.Add(`{"pending":[` + strings.Repeat(`"a",`, api.MaxPendingPods) + `"a"]}`)

	f.Fuzz(func(t *testing.T, line string) {
		report, err := decodeReport([]byte(line))
		if err == nil && (len(report.Pending) > api.MaxPendingPods || !slices.IsSorted(report.Pending)) {
			t.Errorf("got %d pending pods, want at most %d, sorted", len(report.Pending), api.MaxPendingPods)
		}
	})
}

func TestOverdueForgetsRemovedNodes(t *testing.T) {
	p := newProxyReports()
	p.byNode["hung"] = &proxyReport{}
	p.markOverdue([]string{"hung", "removed"}, 1)
	p.markOverdue([]string{"new"}, 2)

	if len(p.overdue) != 2 || p.isOverdue("removed") {
		t.Errorf("got %v, want hung and new", p.overdue)
	}
}
