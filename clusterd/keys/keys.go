// Package keys manages the keys that the servers of a cluster share: the certificate
// authorities, the keys that encrypt gossip and secrets, and those that sign identity tokens.
//
// Invariants:
//   - The store contains the set encrypted with its root key. The root key is never in the
//     store, so a copy of the store alone reveals no key.
//   - Each server has the whole set in a file with mode 0600. It needs its certificate to
//     connect to the other servers before it can read the store.
//   - A Set is immutable. Rotations return a new one, which takes effect when it is committed
//     to the store.
package keys

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// Set has the shared keys of a cluster.
type Set struct {
	Root   []byte          `json:"root,omitempty"`
	CA     []pki.Authority `json:"ca"`     // oldest first; the last one signs
	Gossip [][]byte        `json:"gossip"` // oldest first; the last one encrypts, all decrypt
	// NextGossip is the next gossip key during a rotation. It only decrypts, until all members
	// have it.
	NextGossip []byte `json:"next_gossip,omitempty"`
	Secrets    Ring   `json:"secrets"`
	// Identity is empty in a set from New, because RSA keys take long to generate.
	Identity IdentityKeys `json:"identity,omitempty"`
}

// New generates the keys of a new cluster.
func New(cluster string) (*Set, error) {
	authority, err := pki.NewAuthority(cluster, nil)
	if err != nil {
		return nil, err
	}

	return &Set{Root: random(), CA: []pki.Authority{authority}, Gossip: [][]byte{random()}, Secrets: NewRing()}, nil
}

// Load reads a set from a file. If the file does not exist, the error matches os.ErrNotExist.
func Load(path string) (*Set, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the cluster's keys: %w", err)
	}

	s, err := Parse([]byte(textfile.Normalize(b)))
	if err != nil {
		return nil, fmt.Errorf("%s: %w; restore the file from a backup", path, err)
	}

	return s, nil
}

// Save writes the set to a file with mode 0600.
func (s *Set) Save(path string) error {
	if err := atomicfile.Write(path, s.Encode()); err != nil {
		return fmt.Errorf("write the cluster's keys: %w", err)
	}

	return nil
}

// Encode returns the set as JSON, including the root key.
func (s *Set) Encode() []byte {
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		panic(err) // the type can always be encoded
	}

	return append(b, '\n')
}

// Parse decodes a set from Encode. Its errors contain no part of the input.
func Parse(b []byte) (*Set, error) {
	var s Set
	if json.Unmarshal(b, &s) != nil {
		return nil, errors.New("invalid format of the cluster's keys")
	}

	return &s, s.check()
}

func (s *Set) check() error {
	switch {
	case len(s.Root) != keySize:
		return errors.New("the root key is missing")
	case len(s.Gossip) == 0:
		return errors.New("the gossip keys are missing")
	}

	for _, k := range s.GossipKeys() {
		if len(k) != keySize {
			return errors.New("a gossip key has a wrong length")
		}
	}

	if _, err := pki.OpenCA(s.CA); err != nil {
		return err
	}

	if err := s.Identity.check(); err != nil {
		return err
	}

	return s.Secrets.check()
}

// sealedFor is the additional authenticated data of an encrypted set.
const sealedFor = "clusterd keys"

// Seal returns the set for the store, encrypted with its root key.
func (s *Set) Seal() []byte {
	withoutRoot := *s
	withoutRoot.Root = nil

	b, err := json.Marshal(withoutRoot)
	if err != nil {
		panic(err) // the type can always be encoded
	}

	return encrypt(s.Root, b, sealedFor)
}

// Open decrypts a set from Seal.
func Open(root, sealed []byte) (*Set, error) {
	if len(root) != keySize {
		return nil, errors.New("the root key of the cluster is missing")
	}

	b, err := decrypt(root, sealed, sealedFor)
	if err != nil {
		return nil, errors.New("cannot decrypt the keys in the store with the root key of this server: " +
			"the server belongs to another cluster, or its keys.json and the store are from different backups")
	}

	var s Set
	if json.Unmarshal(b, &s) != nil {
		return nil, errors.New("invalid format of the keys in the store")
	}

	s.Root = bytes.Clone(root)

	return &s, s.check()
}
