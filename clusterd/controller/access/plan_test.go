package access

import (
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestOnePodChangesOneGroup(t *testing.T) {
	o := observed{of: api.Apps.Ref("shop", "web"), access: &api.Access{To: []string{}}}
	for i := range 201 {
		o.pods = append(o.pods, &api.Pod{Status: api.PodStatus{IP: fmt.Sprint("10.244.1.", i)}})
	}

	check := func(want string) {
		t.Helper()

		if got := computePlan(o).String(); got != want {
			t.Errorf("got the plan\n%swant\n%s", got, want)
		}
	}

	check("~ web-app0: 100 addresses, 0 starting\n" +
		"~ web-app1: 100 addresses, 0 starting\n" +
		"~ web-app2: 1 addresses, 0 starting\n")

	o.groups = computePlan(o).put
	check("")

	o.pods[0].Status.Phase = api.PhaseStopping
	check("")

	o.pods[0].Status.Phase = api.PhaseSucceeded
	check("~ web-app0: 99 addresses, 0 starting\n")

	// A pod must start even if its rules are removed before.
	o.pods = append(o.pods, &api.Pod{Spec: api.PodSpec{Restricted: true}})
	o.access = nil
	check("~ web-app0: 0 addresses, 1 starting\n- web-app1\n- web-app2\n")
}
