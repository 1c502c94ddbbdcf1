package explain

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestFixOfEarlierVersions requires the right fix for causes of earlier versions, which had
// some facts only in the message.
func TestFixOfEarlierVersions(t *testing.T) {
	for want, c := range map[string]api.Cause{
		"Raise memory": {Reason: "oom"},
		"Enlarge the volume": {
			Reason:  api.ReasonCrashLoop,
			Message: "main exited with code 1 with its scratch space at /tmp (16Mi) full",
		},
		"Correct command": {Reason: api.ReasonCrashLoop, Message: "main exited with code 1"},
		"Only node w2 has": {
			Reason:  api.Unschedulable,
			Message: "no node fits: volume data is on node w2 and not on 2 others",
		},
		"Add a node": {Reason: api.Unschedulable, Message: "no node fits: 2 are cordoned"},
	} {
		if got := fixOf(c, nil); !strings.Contains(got, want) {
			t.Errorf("%s: %s: fix is %q, want %q in it", c.Reason, c.Message, got, want)
		}
	}
}
