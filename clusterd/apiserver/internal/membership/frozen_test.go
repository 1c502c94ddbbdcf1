package membership

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenIdentities(t *testing.T) {
	frozen.Each(t, frozen.Snapshot, func(t *testing.T, a *frozen.Archive) {
		frozen.DecodeEntries[identity](t, a, state.NodeIdentityKey(""))
	})
}
