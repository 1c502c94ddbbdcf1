package explain

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestFixFollowsTheFieldsOfTheCause(t *testing.T) {
	for want, cause := range map[string]api.Cause{
		"Raise memory":       {Reason: api.ReasonOutOfMemory},
		"Enlarge the volume": {Reason: api.ReasonCrashLoop, StorageFull: true},
		"Correct command":    {Reason: api.ReasonCrashLoop},
		"Only node w2 has":   {Reason: api.Unschedulable, DataNode: "w2"},
		"Add a node":         {Reason: api.Unschedulable},
	} {
		t.Run(want, func(t *testing.T) {
			if got := fixOf(cause, nil); !strings.Contains(got, want) {
				t.Errorf("fix of %+v is %q, want %q in it", cause, got, want)
			}
		})
	}
}
