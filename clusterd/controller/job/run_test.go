package job

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRunKeepsTheFirstErrorOfItsProgram(t *testing.T) {
	first := &api.Cause{Reason: api.ReasonExited, Message: "no table", ExitCode: new(1)}
	retry := &api.Cause{Reason: api.ReasonExited, Message: "duplicate column", ExitCode: new(1)}
	lost := &api.Cause{Reason: api.ReasonExitUnknown, Message: "the node has rebooted"}

	for name, attempts := range map[string][]*api.Cause{
		"retries fail otherwise":    {first, retry, retry},
		"the first attempt is lost": {lost, first, retry},
		"the last attempt is lost":  {first, retry, lost},
	} {
		var run api.Run

		for _, fatal := range attempts {
			new(planner).recordFailure(&run, &api.Pod{Status: api.PodStatus{Fatal: fatal}}, 2)
		}

		if run.Cause.Message != first.Message {
			t.Errorf("%s: got the cause %q, want %q", name, run.Cause.Message, first.Message)
		}
	}
}
