package keys

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestSaveAndSeal checks that a set can be read again from its file and from the store, but not
// with another root key or after a change of a byte.
func TestSaveAndSeal(t *testing.T) {
	set, err := New("test")
	if err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(t.TempDir(), "keys.json")
	if _, err := Load(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Load of a missing file: got %v, want ErrNotExist", err)
	}

	if err := set.Save(path); err != nil {
		t.Fatal(err)
	}

	if st, err := os.Stat(path); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("got the file %+v, %v; want mode 0600", st, err)
	}

	loaded, err := Load(path)
	if err != nil || !bytes.Equal(loaded.Encode(), set.Encode()) {
		t.Errorf("the loaded set differs: %v", err)
	}

	sealed := set.Seal()
	for _, secret := range [][]byte{set.Root, set.Gossip[0], []byte("PRIVATE KEY"), set.Secrets.Keys[0].Secret} {
		if bytes.Contains(sealed, secret) {
			t.Error("the sealed set contains a key in plain text")
		}
	}

	opened, err := Open(set.Root, sealed)
	if err != nil || !bytes.Equal(opened.Encode(), set.Encode()) {
		t.Errorf("the opened set differs: %v", err)
	}

	other, err := New("other")
	if err != nil {
		t.Fatal(err)
	}

	if _, err := Open(other.Root, sealed); err == nil || !strings.Contains(err.Error(), "another cluster") {
		t.Errorf("Open with the root key of another cluster: %v", err)
	}

	sealed[len(sealed)/2] ^= 1
	if _, err := Open(set.Root, sealed); err == nil {
		t.Error("Open accepts a changed set")
	}
}

// TestParseIncompleteSet checks that the errors about a damaged file name the missing part.
func TestParseIncompleteSet(t *testing.T) {
	set, err := New("test")
	if err != nil {
		t.Fatal(err)
	}

	for name, damage := range map[string]func(*Set){
		"root key is missing":            func(s *Set) { s.Root = nil },
		"gossip keys are missing":        func(s *Set) { s.Gossip = nil },
		"gossip key has a wrong length":  func(s *Set) { s.Gossip = [][]byte{{1}} },
		"no authority":                   func(s *Set) { s.CA = nil },
		"keys for secrets are missing":   func(s *Set) { s.Secrets.Keys = nil },
		"for secrets has a wrong length": func(s *Set) { s.Secrets.Keys = []Key{{ID: "x"}} },
	} {
		t.Run(name, func(t *testing.T) {
			half := *set
			damage(&half)

			if _, err := Parse(half.Encode()); err == nil || !strings.Contains(err.Error(), name) {
				t.Errorf("got %v, want %q", err, name)
			}
		})
	}

	if _, err := Parse([]byte("{")); err == nil {
		t.Error("Parse accepts half a file")
	}
}

// TestNoSequenceOfRotationsInvalidatesAnIdentityToken tries all orders of six rotations and waits.
func TestNoSequenceOfRotationsInvalidatesAnIdentityToken(t *testing.T) {
	for sequence := range 1 << 6 {
		now := time.Now()
		set := new(Set).ReplaceIdentityKeys(jose.JSONWebKey{KeyID: "first"}, now)
		validUntil := map[string]time.Time{} // of the last token of each key

		for step := range 6 {
			validUntil[set.Identity.Signing(now).JWK.KeyID] = now.Add(api.MaxIdentityTTL)

			if sequence>>step&1 == 0 {
				now = now.Add(IdentityNotice * 2 / 3)
			} else if next, err := set.AddIdentityKey(jose.JSONWebKey{KeyID: fmt.Sprint(step)}, now); err == nil {
				set = next
			}

			for id, until := range validUntil {
				hasID := func(k IdentityKey) bool { return k.JWK.KeyID == id }
				if until.After(now) && !slices.ContainsFunc(set.Identity.Published(now), hasID) {
					t.Fatalf(
						"sequence %06b, step %d: key %s is not published, and has valid tokens",
						sequence,
						step,
						id,
					)
				}
			}
		}
	}
}
