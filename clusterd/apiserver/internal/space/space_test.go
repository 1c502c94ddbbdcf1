package space

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// TestThresholds checks when the store counts as nearly full, and when it is defragmented.
func TestThresholds(t *testing.T) {
	usage := func(sizeMB, inUseMB, quotaMB int64) store.Space {
		return store.Space{Size: sizeMB << 20, InUse: inUseMB << 20, Quota: quotaMB << 20}
	}

	for name, tc := range map[string]struct {
		space            store.Space
		full, fragmented bool
	}{
		"small":                         {usage(10, 1, 100), false, false},
		"mostly unused":                 {usage(80, 30, 100), false, true},
		"mostly used":                   {usage(70, 60, 100), false, false},
		"nearly full and partly unused": {usage(91, 60, 100), true, true},
		"nearly full of data":           {usage(99, 91, 100), true, false},
		"far below the quota":           {usage(80, 30, 8000), false, false},
	} {
		t.Run(name, func(t *testing.T) {
			if isNearlyFull(tc.space) != tc.full || isFragmented(tc.space) != tc.fragmented {
				t.Errorf("%+v: got nearly full %v and fragmented %v, want %v and %v",
					tc.space, isNearlyFull(tc.space), isFragmented(tc.space), tc.full, tc.fragmented)
			}
		})
	}
}
