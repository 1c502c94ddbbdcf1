package image

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenRecords(t *testing.T) {
	frozen.Each(t, "node/images.json", func(t *testing.T, a *frozen.Archive) {
		frozen.DecodeFiles[records](t, a, "node/images.json")
	})
}
