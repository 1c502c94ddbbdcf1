package image

import (
	"encoding/json"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenRecords(t *testing.T) {
	frozen.Each(t, "node/images.json", func(t *testing.T, a *frozen.Archive) {
		// Some builds before 99eab551 have a flag in place of the object of a loaded image, which a server sends.
		if a.IsComplete {
			frozen.DecodeFiles[records](t, a, "node/images.json")
		}

		var stored map[string]struct{ Digest string }
		if err := json.Unmarshal(a.Read(t, "node/images.json"), &stored); err != nil || len(stored) == 0 {
			t.Fatalf("the file has the records %v (error %v), want some", stored, err)
		}

		loaded := loadRecords(a.Extract(t, "node/images.json"), hclog.NewNullLogger())
		for name, want := range stored {
			if got := loaded[name].Digest; got != want.Digest {
				t.Errorf("image %s has the digest %q, want %s", name, got, want.Digest)
			}
		}
	})
}
