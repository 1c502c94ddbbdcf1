package leadership

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenTerm(t *testing.T) {
	frozen.Each(t, frozen.Snapshot, func(t *testing.T, a *frozen.Archive) {
		frozen.DecodeEntries[term](t, a, state.FenceKey)
	})
}
