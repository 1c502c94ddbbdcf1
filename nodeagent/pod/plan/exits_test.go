package plan

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func TestExitNamesWhoEndedIt(t *testing.T) {
	earlier := noon.Add(-time.Minute)
	asked := Termination{RequestedAt: earlier}
	killed := Termination{RequestedAt: earlier, Killed: true}
	forDisk := Termination{RequestedAt: earlier, Killed: true, Reason: api.ReasonDiskUsage}

	for name, c := range map[string]struct {
		termination       Termination
		code              int
		isStopping, isJob bool
		want              api.Killer
	}{
		"a crash":                     {code: 137},
		"a failed check":              {termination: asked, want: api.KilledByCheck},
		"a failed check and SIGKILL":  {termination: killed, code: 137, want: api.KilledByCheck},
		"a failed check of a job":     {termination: asked, isJob: true, want: api.KilledByCheck},
		"a full disk":                 {termination: forDisk, code: 137, want: api.KilledByDisk},
		"a stop":                      {termination: asked, code: 143, isStopping: true},
		"a stop at the last moment":   {termination: killed, isStopping: true},
		"a stop that it has not made": {termination: killed, code: 137, isStopping: true, want: api.KilledByGrace},
	} {
		t.Run(name, func(t *testing.T) {
			pod := testPod()
			pod.Spec.Once = c.isJob

			record := Record{Containers: map[string]ContainerRecord{"main": {Termination: c.termination}}}
			if c.isStopping {
				record.Stop = Stop{RequestedAt: earlier, SignalAt: earlier}
			}

			run := runtime.Status{State: runtime.Exited, Exit: runtime.Exit{Code: c.code, At: noon}}
			observed := Observed{SandboxReady: true, Runs: withIDs(map[string]runtime.Status{"main/0": run})}

			for i := range 2 { // the second plan sees the same exit
				record = Compute(pod, record, observed, noon).Record

				if last := record.Status.Containers["main"].Last; last == nil || last.KilledBy != c.want {
					t.Errorf("plan %d: got the exit %+v, want it killed by %q", i, last, c.want)
				}
			}
		})
	}
}
