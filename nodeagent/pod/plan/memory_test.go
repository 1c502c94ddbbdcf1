package plan

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// TestFormatDuration checks that no run has a negative duration: a program can end before its start is
// recorded.
func TestFormatDuration(t *testing.T) {
	start := time.Unix(100, 0)
	for ran, want := range map[time.Duration]string{
		-79 * time.Millisecond:  " after 0s",
		250 * time.Millisecond:  " after 250ms",
		2540 * time.Millisecond: " after 2.5s",
	} {
		t.Run(ran.String(), func(t *testing.T) {
			got := formatDuration(runtime.Status{StartedAt: start, Exit: runtime.Exit{At: start.Add(ran)}})
			if got != want {
				t.Errorf("%s: got %q, want %q", ran, got, want)
			}
		})
	}
}
