//go:build linux

package dev

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenPlan(t *testing.T) {
	frozen.EachComplete(t, func(t *testing.T, a *frozen.Archive) {
		frozen.DecodeFiles[Plan](t, a, "dev/cluster.json")
	})
}
