package plan

import (
	"fmt"
	"syscall"
	"testing"
	"time"
)

// TestStepErrorHasNoSymbol requires that the error of a failed step, which users read, does
// not begin with the symbol of the step in a plan.
func TestStepErrorHasNoSymbol(t *testing.T) {
	for _, s := range []Step{
		{Action: CreateSandbox},
		{Action: StartContainer, Container: "main"},
		{Action: SignalContainer, Container: "main"},
		{Action: DrainConnections},
	} {
		t.Run(s.String(), func(t *testing.T) {
			var o Observed
			o.SetStepError(fmt.Errorf("%s: scratch space at /big: %w", s, syscall.ENOSPC), time.Unix(1, 0))

			if c := o.StepError[0]; c < 'a' || c > 'z' {
				t.Errorf("error of step %q is %q, want a lower-case letter first", s, o.StepError)
			}

			if o.DiskFullSince.IsZero() {
				t.Errorf("%q is not recognized as a full disk", o.StepError)
			}
		})
	}
}
