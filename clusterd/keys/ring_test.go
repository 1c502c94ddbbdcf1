package keys

import (
	"bytes"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// TestSealAndOpen checks that an envelope can only be opened with its name and without changes.
func TestSealAndOpen(t *testing.T) {
	ring := NewRing()
	rapid.Check(t, func(t *rapid.T) {
		plain := rapid.SliceOf(rapid.Byte()).Draw(t, "plain")
		sealed := ring.Seal("shop/secret/db/1", plain)
		if got, err := ring.Open("shop/secret/db/1", sealed); err != nil || !bytes.Equal(got, plain) {
			t.Fatalf("Open returned %q, %v; want %q", got, err, plain)
		}

		if len(plain) > 3 && bytes.Contains(sealed, plain) {
			t.Fatal("the envelope contains the plain text")
		}

		for _, name := range []string{"shop/secret/db/2", "shop/secret/web/1", "bank/secret/db/1", ""} {
			if _, err := ring.Open(name, sealed); err == nil {
				t.Fatalf("Open with the wrong name %q succeeded, want an error", name)
			}
		}

		i := rapid.IntRange(0, len(sealed)-1).Draw(t, "byte")
		broken := bytes.Clone(sealed)
		broken[i] ^= 1
		if got, err := ring.Open("shop/secret/db/1", broken); err == nil && !bytes.Equal(got, plain) {
			t.Fatalf("a changed envelope opened to %q", got)
		}
	})
}

// TestRotation checks that an old envelope can be opened until its key is removed, and that new
// ones use the new key.
func TestRotation(t *testing.T) {
	ring := NewRing()
	first := ring.CurrentID()
	old := ring.Seal("n", []byte("v"))
	ring = ring.Add()

	second := ring.CurrentID()
	if second == first {
		t.Fatalf("the current key is still %s, want a new one", second)
	}

	if got, err := ring.Open("n", old); err != nil || string(got) != "v" {
		t.Fatalf("Open of the old envelope returned %q, %v; want v", got, err)
	}

	next, err := ring.Reseal("n", old)
	if err != nil || KeyIDOf(old) != first || KeyIDOf(next) != second {
		t.Fatalf("Reseal went from key %s to %s (%v), want from %s to %s",
			KeyIDOf(old), KeyIDOf(next), err, first, second)
	}

	if _, removed := ring.RemoveUnused(func(id string) bool { return id == first }); len(removed) > 0 {
		t.Fatalf("a key in use was removed: %v", removed)
	}

	ring, removed := ring.RemoveUnused(func(string) bool { return false })
	if len(removed) != 1 || removed[0] != first {
		t.Fatalf("removed %v, want only %s", removed, first)
	}

	if got, err := ring.Open("n", next); err != nil || string(got) != "v" {
		t.Fatalf("Open of the new envelope returned %q, %v; want v", got, err)
	}

	if _, err := ring.Open("n", old); err == nil || !strings.Contains(err.Error(), "restore an older backup") {
		t.Errorf("Open without the key of the envelope: %v", err)
	}
}

// TestHashValues checks that equal values have the same hash in one cluster, and another one in
// the next.
func TestHashValues(t *testing.T) {
	a := NewRing()
	b := NewRing()

	values := map[string]string{"url": "postgres://x", "user": "y"}
	if a.HashValues("s", values) != a.HashValues("s", map[string]string{"user": "y", "url": "postgres://x"}) {
		t.Error("equal values have different hashes")
	}

	if a.HashValues("s", values) == b.HashValues("s", values) ||
		a.HashValues("s", values) == a.HashValues("t", values) {
		t.Error("the hash does not depend on the ring or on the secret")
	}
}
