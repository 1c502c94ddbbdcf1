package pki

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestIssuedAt checks certificates with different lifetimes, since that changes how far
// they are backdated.
func TestIssuedAt(t *testing.T) {
	for _, lifetime := range []time.Duration{time.Minute, 50 * time.Minute, LeafLifetime} {
		t.Run(lifetime.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ca := newTestCA(t)
				ca.Lifetime = lifetime

				id, err := ca.NewIdentity(ID{Node, "w1"})
				if err != nil {
					t.Fatal(err)
				}

				if got, want := IssuedAt(id.Leaf()), time.Now(); !got.Equal(want) {
					t.Errorf("IssuedAt = %s, want %s", got, want)
				}
			})
		})
	}
}
