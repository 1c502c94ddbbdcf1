package explain

import (
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRepeatedLogLinesAreFolded(t *testing.T) {
	got := CauseLines(&api.Cause{Message: "main exited", Log: []string{
		"10:00:01.5 db refuses",
		"10:00:02.25 db refuses",
		"10:00:04.0 db refuses",
		"",
		"",
		"port 80 is taken",
		"port 81 is taken",
		"10:00:05.0 db refuses",
	}})

	want := []string{
		"Cause: main exited.",
		"",
		"Last log lines:",
		"  10:00:04.0 db refuses (3 times)",
		"  ",
		"  port 80 is taken",
		"  port 81 is taken",
		"  10:00:05.0 db refuses",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
