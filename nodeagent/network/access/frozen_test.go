//go:build linux

package access

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenCheckpoint(t *testing.T) {
	frozen.Each(t, "node/access.json", func(t *testing.T, a *frozen.Archive) {
		frozen.DecodeFiles[checkpoint](t, a, "node/access.json")
	})
}
