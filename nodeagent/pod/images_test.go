package pod

import (
	"fmt"
	"io"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// TestPullAdviceFitsTheLastFailure requires that a failed pull advises only what can help against its cause.
func TestPullAdviceFitsTheLastFailure(t *testing.T) {
	for name, test := range map[string]struct {
		cause error
		want  string
	}{
		"unknown image":   {runtime.ErrUnavailable, "check its name, or load it with: clusterd image load"},
		"full disk":       {syscall.ENOSPC, "free space on the node, or use a smaller image"},
		"broken transfer": {io.ErrUnexpectedEOF, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var w worker

			w.observed.Images = map[string]plan.ImageState{"web": {Advice: "advice for an earlier failure"}}
			w.finishPull("web", runtime.Image{}, fmt.Errorf("web: %w", test.cause))

			if got := w.observed.Images["web"].Advice; got != test.want {
				t.Errorf("advice = %q, want %q", got, test.want)
			}
		})
	}
}
