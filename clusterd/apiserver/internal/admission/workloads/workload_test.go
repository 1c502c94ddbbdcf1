package workloads

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

func TestHandoverWarningOfAutoscaledApp(t *testing.T) {
	for minimum, want := range map[int]string{1: "With only one pod", 2: "Fewer than 5"} {
		var p admission.Plan
		p.Rolls = &api.Rolls{Pods: 5}
		p.Placement = &api.PlanPlacement{Wanted: minimum, StopsFirst: true}
		warnAboutDevices(&p)

		if got := p.Warnings[0].Message; p.Rolls.Outage != (minimum == 1) || !strings.Contains(got, want) {
			t.Errorf("minimum %d: got %q and outage = %t, want %q", minimum, got, p.Rolls.Outage, want)
		}
	}
}
