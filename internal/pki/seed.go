package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

const (
	seedFile  = "seed"
	seedBytes = 32
)

// Seed is the secret of one join or renewal. The cluster replaces the key of a node before the node has
// the response, and that response may be lost. All attempts derive their new key from the seed, and prove
// with it that they repeat the same request. A disk that was copied before does not have it.
type Seed string

// NewSeed returns a random seed.
func NewSeed() Seed { return Seed(randomHex(seedBytes)) }

// EnsureSeed returns the seed in the directory of an identity. If that was made for another purpose, it
// saves a new one.
func EnsureSeed(dir, purpose string) (Seed, error) {
	path := filepath.Join(dir, seedFile)

	saved, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("read the seed of the next key: %w", err)
	}

	if seed, ok := strings.CutPrefix(string(saved), purpose+"\n"); ok {
		return Seed(seed), nil
	}

	seed := NewSeed()
	if err := atomicfile.Write(path, []byte(purpose+"\n"+string(seed))); err != nil {
		return "", fmt.Errorf("save the seed of the next key: %w", err)
	}

	return seed, nil
}

// deriveKey returns the new key of a machine. It is the same for each attempt, so one that arrives late
// cannot replace the key of a later one.
func (s Seed) deriveKey(m Machine) (*ecdsa.PrivateKey, error) {
	return ecdsa.ParseRawPrivateKey(elliptic.P256(), s.derive("key of "+m.String()+m.MAC))
}

// deriveRetrySecret returns the secret that identifies the attempts. It does not reveal their keys.
func (s Seed) deriveRetrySecret() string { return hex.EncodeToString(s.derive("retry")) }

func (s Seed) derive(label string) []byte {
	mac := hmac.New(sha256.New, []byte(s))
	mac.Write([]byte(label)) // never returns an error

	return mac.Sum(nil)
}
