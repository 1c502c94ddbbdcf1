package explain

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestWaitHasTheFirstCauseOnceAndNoLog(t *testing.T) {
	x := api.Explanation{
		Object: api.Apps.Ref("default", "web"),
		State:  api.StateFailing,
		Causes: []api.Finding{
			{Cause: api.Cause{Message: "main exited", Log: []string{"a log line"}}, Fix: "Repair it."},
			{Cause: api.Cause{Message: "another cause"}},
		},
	}

	for _, x.Summary = range []string{"0 of 1 pods are ready", "web-0: main exited"} {
		got := DescribeWait(x)

		for part, want := range map[string]int{
			x.Summary: 1, "main exited": 1, "Fix: Repair it.": 1, "a log line": 0, "another cause": 0,
		} {
			if strings.Count(got, part) != want {
				t.Errorf("got %q, want %q %d times", got, part, want)
			}
		}
	}
}
