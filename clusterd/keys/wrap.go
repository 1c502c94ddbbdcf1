package keys

import (
	"crypto/pbkdf2"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// Wrapped is a root key that is encrypted with a passphrase.
type Wrapped struct {
	Salt       []byte `json:"salt"`
	Iterations int    `json:"iterations"` // of PBKDF2 with SHA-256
	Sealed     []byte `json:"sealed"`
}

// iterations is the recommendation of OWASP in 2025 for PBKDF2-HMAC-SHA256.
const iterations = 600_000

// wrappedFor is the additional authenticated data of an encrypted root key.
const wrappedFor = "clusterd root"

// Wrap encrypts a root key with a passphrase.
func Wrap(passphrase string, root []byte) Wrapped {
	w := Wrapped{Salt: random(), Iterations: iterations}
	w.Sealed = encrypt(w.deriveKey(passphrase), root, wrappedFor)

	return w
}

// Unwrap decrypts the root key with the content of a passphrase file.
func (w Wrapped) Unwrap(file string) ([]byte, error) {
	// The number comes from the snapshot. A damaged or hostile one must not keep a restore busy for hours.
	if w.Iterations < 1 || w.Iterations > 100*iterations {
		return nil, errors.New("invalid format of the encrypted root key")
	}

	for _, passphrase := range listPassphrases(file) {
		if root, err := decrypt(w.deriveKey(passphrase), w.Sealed, wrappedFor); err == nil {
			return root, nil
		}
	}

	// Random bytes are a valid passphrase, but an editor may also have changed the encoding of a text.
	if err := textfile.Check([]byte(file)); err != nil {
		return nil, fmt.Errorf("wrong passphrase for this snapshot; if it is meant to be text, %w", err)
	}

	return nil, errors.New("wrong passphrase for this snapshot")
}

func (w Wrapped) deriveKey(passphrase string) []byte {
	k, err := pbkdf2.Key(sha256.New, passphrase, w.Salt, w.Iterations, keySize)
	if err != nil {
		panic(err) // only for an invalid key length
	}

	return k
}
