// Package content stores the configs, secrets and identity tokens that the pods of a node use.
//
// Invariants:
//   - A node has only the versions that its own pods use.
//   - On disk they are encrypted with a key of the node, in files per pod. The files
//     are removed with the pod.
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
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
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
	Text   string
	Binary []byte // nil: the value is Text
}

// Bytes returns the contents of a file with the value.
func (v Value) Bytes() []byte {
	if v.Binary != nil {
		return v.Binary
	}

	return []byte(v.Text)
}

// The first byte of an encoded Value.
const (
	markText   = 't'
	markBinary = 'b'
)

// MarshalText uses base64 for texts too. JSON escapes can make a text six times as large as it counts against the pod's
// FileBudget, the limit of the bytes that a node writes for the pod.
func (v Value) MarshalText() ([]byte, error) {
	mark := byte(markText)
	if v.Binary != nil {
		mark = markBinary
	}

	return base64.StdEncoding.AppendEncode([]byte{mark}, v.Bytes()), nil
}

// UnmarshalText reverses MarshalText.
func (v *Value) UnmarshalText(text []byte) error {
	if len(text) == 0 || !slices.Contains([]byte{markText, markBinary}, text[0]) {
		return errors.New("value has no type")
	}

	decoded, err := base64.StdEncoding.AppendDecode([]byte{}, text[1:])
	if text[0] == markBinary {
		*v = Value{Binary: decoded}
	} else {
		*v = Value{Text: string(decoded)}
	}

	return err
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
	disk  Disk
	fetch Fetch

	keyMu sync.Mutex // not mu, which Cached holds while it decrypts
	key   []byte     // nil until openKey succeeds, so that an error such as a full disk does not last

	mu   sync.Mutex
	pods map[string]Values // by UID
}

// Files of the directory.
const (
	keyFile        = "node.key"
	ext            = ".sealed"
	identitySuffix = ".identity" // between the UID and ext
)

// New returns the store in dir. If dir is empty, the store is kept in memory.
func New(dir string, disk Disk, fetch Fetch) *Store {
	return &Store{dir: dir, disk: disk, fetch: fetch, pods: map[string]Values{}}
}

// openKey reads the node's AES-256 key, or creates it. A file of another length is damaged, and is replaced. The stored
// values then fail to decrypt, and are fetched again.
func openKey(path string) ([]byte, error) {
	key, err := os.ReadFile(path)
	if err == nil && len(key) == 32 {
		return key, nil
	}

	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("read the node's encryption key: %w", err)
	}

	_ = statefile.KeepUnreadable(path) // the pods need their secrets, with or without a copy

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

	var fetched int64 // bytes
	for _, object := range slices.Sorted(maps.Keys(p.Spec.Contents)) {
		if have[object] != nil {
			continue
		}

		values, err := s.fetch(ctx, p.Meta.Namespace, object, p.Spec.Contents[object])
		if err != nil {
			return nil, fmt.Errorf("get %s: %w", strings.Replace(object, "/", " ", 1), err)
		}

		// Nil means "not fetched" above, so an empty config would be fetched again for each start.
		if values == nil {
			values = map[string]Value{}
		}

		have[object] = values

		// Once the budget is exceeded, CheckBudget below fails, so the incomplete values are never returned.
		fetched += measureValues(values).Stored
		if fetched > p.Spec.FileBudget() {
			break // the rest would only take memory
		}
	}

	// Nothing needs saving if all values were cached, or if the fetched objects have no keys.
	if fetched == 0 {
		return have, nil
	}

	if _, err := have.CheckBudget(p); err != nil {
		return nil, err
	}

	if err := s.disk.CheckRoom(fetched); err != nil {
		return nil, err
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

	var have Values
	if err := s.load(uid, &have); err != nil {
		return nil // Get fetches them again
	}

	s.pods[uid] = have

	return have
}

// Remove deletes the values of a pod.
func (s *Store) Remove(uid string) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.pods, uid)

	if s.dir == "" {
		return nil
	}

	for _, path := range []string{s.path(uid), s.path(uid + identitySuffix)} {
		err = errors.Join(err, statefile.RemoveUnreadable(path), atomicfile.Remove(path))
	}

	return err
}

// SaveIdentity stores the latest tokens of a pod on disk.
func (s *Store) SaveIdentity(uid string, identity api.PodIdentity) error {
	return s.save(uid+identitySuffix, identity)
}

// LoadIdentity returns what SaveIdentity has stored. If the file is missing or unreadable, the result has no tokens,
// and the caller fetches new ones.
func (s *Store) LoadIdentity(uid string) (identity api.PodIdentity) {
	if err := s.load(uid+identitySuffix, &identity); err != nil {
		return api.PodIdentity{}
	}

	return identity
}

func (s *Store) path(name string) string { return filepath.Join(s.dir, name+ext) }

// save writes v to an encrypted file.
// The name is authenticated with it, so the file of one pod cannot pass for that of another.
func (s *Store) save(name string, v any) error {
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

	if err := atomicfile.Write(s.path(name), aead.Seal(nil, nil, plain, []byte(name))); err != nil {
		return fmt.Errorf("write the encrypted values of a pod: %w", err)
	}

	return nil
}

// load reads a file of save into v.
func (s *Store) load(name string, v any) error {
	if s.dir == "" {
		return os.ErrNotExist
	}

	sealed, err := os.ReadFile(s.path(name))
	if err != nil {
		return err
	}

	aead, err := s.aead()
	if err != nil {
		return err
	}

	plain, err := aead.Open(nil, nil, sealed, []byte(name))
	if err == nil {
		err = migrate.Unmarshal(plain, v)
	}

	if err != nil {
		return errors.Join(err, statefile.KeepUnreadable(s.path(name)))
	}

	return nil
}

// aead returns AES-256-GCM with the node's key. It prepends a random nonce.
func (s *Store) aead() (cipher.AEAD, error) {
	s.keyMu.Lock()
	defer s.keyMu.Unlock()

	if s.key == nil {
		key, err := openKey(filepath.Join(s.dir, keyFile))
		if err != nil {
			return nil, err
		}

		s.key = key
	}

	b, err := aes.NewCipher(s.key)
	if err != nil {
		return nil, err
	}

	return cipher.NewGCMWithRandomNonce(b)
}
