// Package content stores the configs and secrets that the pods of a node use.
//
// Invariants:
//   - A node has only the versions that its own pods use.
//   - On disk they are encrypted with a key of the node, in one file per pod. The file
//     is removed with the pod.
//   - A stored version is never fetched again. So a pod starts without the control
//     plane, even after a reboot.
package content

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/atomicfile"
)

// Values are the contents by object (config/web or secret/db) and by key.
type Values map[string]map[string]Value

// The kinds of objects in the keys of Values.
const (
	KindConfig = "config"
	KindSecret = "secret"
)

// Value is a text or binary data.
type Value struct {
	Text   string `json:"text,omitempty"`
	Binary []byte `json:"binary,omitzero"` // nil: the value is Text
}

// Bytes returns the contents of a file with the value.
func (v Value) Bytes() []byte {
	if v.Binary != nil {
		return v.Binary
	}

	return []byte(v.Text)
}

// NewValues returns the values of a version as the API server returns them.
func NewValues(version api.ContentVersion) (map[string]Value, error) {
	values := map[string]Value{}
	for k, text := range version.Data {
		values[k] = Value{Text: text}
	}

	for k, text := range version.BinaryData {
		b, err := base64.StdEncoding.DecodeString(text)
		if err != nil {
			return nil, fmt.Errorf("decode binary data of key %s: %w", k, err)
		}

		values[k] = Value{Binary: b}
	}

	return values, nil
}

// Fetch returns a version of a config or secret from the control plane.
type Fetch func(ctx context.Context, namespace, object, hash string) (map[string]Value, error)

// Store has the values of the node's pods. Use New.
type Store struct {
	dir   string // empty: in memory
	fetch Fetch
	key   func() ([]byte, error)

	mu   sync.Mutex
	pods map[string]Values // by UID
}

// Files of the directory.
const (
	keyFile = "node.key"
	ext     = ".sealed"
)

// New returns the store in dir. If dir is empty, the store is kept in memory.
func New(dir string, fetch Fetch) *Store {
	return &Store{
		dir:   dir,
		fetch: fetch,
		pods:  map[string]Values{},
		key:   sync.OnceValues(func() ([]byte, error) { return openKey(filepath.Join(dir, keyFile)) }),
	}
}

// openKey reads the node's key, or creates it.
func openKey(path string) ([]byte, error) {
	key, err := os.ReadFile(path)
	if err == nil && len(key) == 32 {
		return key, nil
	}

	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("read the node's encryption key: %w", err)
	}

	key = make([]byte, 32)
	rand.Read(key)

	if err := atomicfile.Write(path, key); err != nil {
		return nil, fmt.Errorf("write the node's encryption key: %w", err)
	}

	return key, nil
}

// Get returns all values that a pod uses. It fetches those that the node does not have.
func (s *Store) Get(ctx context.Context, p *api.Pod) (Values, error) {
	have := maps.Clone(s.Cached(p))
	if have == nil {
		have = Values{}
	}

	fetched := false
	for _, object := range slices.Sorted(maps.Keys(p.Spec.Contents)) {
		if have[object] != nil {
			continue
		}

		values, err := s.fetch(ctx, p.Meta.Namespace, object, p.Spec.Contents[object])
		if err != nil {
			return nil, fmt.Errorf("get %s: %w", strings.Replace(object, "/", " ", 1), err)
		}

		if values == nil {
			values = map[string]Value{}
		}

		have[object] = values
		fetched = true
	}

	if !fetched {
		return have, nil
	}

	if err := s.save(p.Meta.UID, have); err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.pods[p.Meta.UID] = have

	return have, nil
}

// Cached returns the values that the node has for a pod, without a request.
func (s *Store) Cached(p *api.Pod) Values {
	if len(p.Spec.Contents) == 0 {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	uid := p.Meta.UID
	if have, ok := s.pods[uid]; ok {
		return have
	}

	have, err := s.load(uid)
	if err != nil {
		return nil // Get fetches them again
	}

	s.pods[uid] = have

	return have
}

// Remove deletes the values of a pod.
func (s *Store) Remove(uid string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.pods, uid)

	if s.dir == "" {
		return nil
	}

	return atomicfile.Remove(s.path(uid))
}

func (s *Store) path(uid string) string { return filepath.Join(s.dir, uid+ext) }

func (s *Store) save(uid string, v Values) error {
	if s.dir == "" {
		return nil
	}

	aead, err := s.aead()
	if err != nil {
		return err
	}

	plain, err := json.Marshal(v)
	if err != nil {
		return err
	}

	if err := atomicfile.Write(s.path(uid), aead.Seal(nil, nil, plain, []byte(uid))); err != nil {
		return fmt.Errorf("write configs and secrets of pod %s: %w", uid, err)
	}

	return nil
}

func (s *Store) load(uid string) (Values, error) {
	if s.dir == "" {
		return nil, os.ErrNotExist
	}

	sealed, err := os.ReadFile(s.path(uid))
	if err != nil {
		return nil, err
	}

	aead, err := s.aead()
	if err != nil {
		return nil, err
	}

	plain, err := aead.Open(nil, nil, sealed, []byte(uid))
	if err != nil {
		return nil, err
	}

	var values Values
	err = json.Unmarshal(plain, &values)

	return values, err
}

// aead returns AES-256-GCM with the node's key. It prepends a random nonce.
func (s *Store) aead() (cipher.AEAD, error) {
	key, err := s.key()
	if err != nil {
		return nil, err
	}

	b, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}

	return cipher.NewGCMWithRandomNonce(b)
}
