package plan

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func TestClosedPortDelaysReadiness(t *testing.T) {
	for name, c := range map[string]struct {
		isAnotherOpen bool
		age           time.Duration
		want          bool
	}{
		"no port is open":             {false, time.Hour, false},
		"another is open":             {true, time.Minute, false},
		"another is open for so long": {true, startupTime, true},
	} {
		pod := testPod()
		pod.Spec.Health = nil

		record := Record{Containers: map[string]ContainerRecord{api.MainContainer: {Answered: c.isAnotherOpen}}}
		p := &planner{state: state{pod: pod, record: &record, now: noon}}
		p.observed.ServicePorts = []int{80, 443}

		p.evaluateChecks(api.MainContainer, runtime.Status{StartedAt: noon.Add(-c.age)})

		if got := record.Containers[api.MainContainer].Healthy; got != c.want {
			t.Errorf("%s: got healthy = %t, want %t", name, got, c.want)
		}
	}
}
