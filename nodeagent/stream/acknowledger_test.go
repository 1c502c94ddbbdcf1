package stream

import (
	"slices"
	"strconv"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestPendingHasThePodsOfEdgeAndResolver(t *testing.T) {
	var a Acknowledger

	a.ReportCached([]string{"a", "b"})
	a.ReportPending([]string{"b", "z"})

	if got, want := a.report.Pending, []string{"a", "b", "z"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}

	var many []string
	for i := range api.MaxPendingPods {
		many = append(many, strconv.Itoa(i))
	}

	a.ReportCached(many)

	if got := a.report.Pending; len(got) != api.MaxPendingPods || !slices.Contains(got, "z") {
		t.Errorf("got %d pods, want %d with those of the edge", len(got), api.MaxPendingPods)
	}

	a.ReportCached(nil)

	if got, want := a.report.Pending, []string{"b", "z"}; !slices.Equal(got, want) {
		t.Errorf("after the answers have expired: got %v, want %v", got, want)
	}
}
