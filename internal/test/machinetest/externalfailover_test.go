//go:build linux && long

package machinetest

import (
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestExternalAddressFailover measures how long an address does not answer after a power cut.
func TestExternalAddressFailover(t *testing.T) {
	c, _ := startExternal(t, "failover")
	var took []time.Duration
	for range 5 {
		testkit.Eventually(t, "two pods serve", func() bool {
			return get(t, c, api.Services)[0].Status.Endpoints == 2
		})
		took = append(took, c.cutHolder(t))
	}

	slices.Sort(took)
	t.Logf("the addresses answered after a median of %s: %s", took[2], took)

	if took[2] > 6*time.Second {
		t.Errorf("the addresses answered after a median of %s, want at most 6s", took[2])
	}
}
