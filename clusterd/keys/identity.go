package keys

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	// IdentityNotice is how long a new identity key is published before it signs. Verifiers cache keys, and
	// operators need time to update the copies that they have published.
	IdentityNotice = 24 * time.Hour
	// IdentityRetention is how long an identity key stays published after it has stopped signing. The extra hour
	// is for clocks that differ.
	IdentityRetention = api.MaxIdentityTTL + time.Hour

	identityKeyBits = 2048
)

// IdentityKeys sign the identity tokens of pods, oldest first. The time alone decides which one signs and which
// are published, so a rotation has no further steps.
type IdentityKeys []IdentityKey

// IdentityKey is a private RSA key.
type IdentityKey struct {
	JWK     jose.JSONWebKey `json:"jwk"`
	SignsAt time.Time       `json:"signs_at"`
}

// NewIdentityKey generates a key for AddIdentityKey. It can take a second.
func NewIdentityKey() (jose.JSONWebKey, error) {
	key, err := rsa.GenerateKey(rand.Reader, identityKeyBits)
	if err != nil {
		return jose.JSONWebKey{}, fmt.Errorf("generate the key for identity tokens: %w", err)
	}

	return jose.JSONWebKey{
		Key:       key,
		KeyID:     strings.ToLower(rand.Text()[:16]),
		Algorithm: string(jose.RS256),
		Use:       "sig",
	}, nil
}

func (all IdentityKeys) check() error {
	for _, k := range all {
		if _, isPrivate := k.JWK.Key.(*rsa.PrivateKey); !isPrivate {
			return errors.New("a key for identity tokens is no private RSA key")
		}
	}

	return nil
}

// Signing returns the key that signs at a time. There must be a key.
func (all IdentityKeys) Signing(now time.Time) IdentityKey {
	for _, k := range slices.Backward(all) {
		if !now.Before(k.SignsAt) {
			return k
		}
	}

	return all[0] // another server has just created it, and its clock is ahead
}

// Published returns the keys that verifiers need at a time.
func (all IdentityKeys) Published(now time.Time) IdentityKeys {
	for len(all) > 1 && !now.Before(all.endOf(0)) {
		all = all[1:]
	}

	return all
}

// endOf returns when a key with a successor is no longer published.
func (all IdentityKeys) endOf(i int) time.Time { return all[i+1].SignsAt.Add(IdentityRetention) }

// Public returns the public keys.
func (all IdentityKeys) Public() (set jose.JSONWebKeySet) {
	for _, k := range all {
		set.Keys = append(set.Keys, k.JWK.Public())
	}

	return set
}

// Describe returns the IDs and times of the keys.
func (all IdentityKeys) Describe() []api.IdentityKey {
	described := make([]api.IdentityKey, len(all))
	for i, k := range all {
		described[i] = api.IdentityKey{ID: k.JWK.KeyID, SignsAt: k.SignsAt}
		if i < len(all)-1 {
			described[i].EndsAt = all.endOf(i)
		}
	}

	return described
}

// AddIdentityKey returns a set with a key that signs after IdentityNotice. The first key of a set signs at once.
func (s *Set) AddIdentityKey(key jose.JSONWebKey, now time.Time) (*Set, error) {
	if len(s.Identity) == 0 {
		return s.ReplaceIdentityKeys(key, now), nil
	}

	newest := s.Identity[len(s.Identity)-1]
	// A single key is no rotation, even if the clock of the server that created it is ahead.
	if len(s.Identity) > 1 && now.Before(newest.SignsAt) {
		return nil, fmt.Errorf("a rotation of the identity key is already in progress: key %s signs from %s",
			newest.JWK.KeyID, newest.SignsAt.Format(time.RFC3339))
	}

	added := IdentityKey{JWK: key, SignsAt: now.Add(IdentityNotice).UTC().Truncate(time.Second)}

	next := *s
	next.Identity = append(slices.Clone(s.Identity.Published(now)), added)

	return &next, nil
}

// ReplaceIdentityKeys returns a set with only this identity key, which signs at once. Earlier tokens are then invalid.
func (s *Set) ReplaceIdentityKeys(key jose.JSONWebKey, now time.Time) *Set {
	next := *s
	next.Identity = IdentityKeys{{JWK: key, SignsAt: now.UTC().Truncate(time.Second)}}

	return &next
}

// DefaultIssuer returns the issuer of identity tokens for servers without that setting. It follows from the root
// key, so it is the same on all servers, at any address and after a restore, and no other cluster has it.
func (s *Set) DefaultIssuer() string {
	mac := hmac.New(sha256.New, s.Root)
	mac.Write([]byte("clusterd issuer"))

	return "https://" + hex.EncodeToString(mac.Sum(nil)[:8]) + api.DefaultIssuerDomain
}
