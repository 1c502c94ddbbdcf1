package space

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// TestThresholds checks when the store counts as nearly full, and when it is defragmented.
func TestThresholds(t *testing.T) {
	const mb = 1 << 20
	for _, tc := range []struct {
		space            store.Space
		full, fragmented bool
	}{
		{store.Space{Size: 10 * mb, InUse: 1 * mb, Quota: 100 * mb}, false, false},
		{store.Space{Size: 80 * mb, InUse: 30 * mb, Quota: 100 * mb}, false, true},
		{store.Space{Size: 70 * mb, InUse: 60 * mb, Quota: 100 * mb}, false, false},
		{store.Space{Size: 91 * mb, InUse: 60 * mb, Quota: 100 * mb}, true, true},
		{store.Space{Size: 99 * mb, InUse: 91 * mb, Quota: 100 * mb}, true, false},
		{store.Space{Size: 80 * mb, InUse: 30 * mb, Quota: 8000 * mb}, false, false}, // far below the quota
	} {
		if isNearlyFull(tc.space) != tc.full || isFragmented(tc.space) != tc.fragmented {
			t.Errorf("%+v: got nearly full %v and fragmented %v, want %v and %v",
				tc.space, isNearlyFull(tc.space), isFragmented(tc.space), tc.full, tc.fragmented)
		}
	}
}
