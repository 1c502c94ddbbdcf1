package keys

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Ring has the keys that encrypt secrets in the store. The newest one encrypts, all decrypt.
// Each version of a secret is encrypted (AES-256-GCM) with its own data key, which is encrypted
// with a key of the ring.
//
// An envelope contains the ID of its ring key. It can only be decrypted with the name for which
// it was sealed, so that no envelope can replace another one. A Ring is immutable.
type Ring struct {
	Hash []byte `json:"hash"` // key of HashValues; must never change
	Keys []Key  `json:"keys"` // the newest is the last
}

// Key is a key of a ring.
type Key struct {
	ID        string    `json:"id"`
	Secret    []byte    `json:"secret"`
	CreatedAt time.Time `json:"created_at"`
}

// keySize is the size of an AES-256 key in bytes.
const keySize = 32

// NewRing returns a ring with one key.
func NewRing() Ring { return Ring{Hash: random(), Keys: []Key{newKey()}} }

func (r Ring) check() error {
	if len(r.Hash) != keySize || len(r.Keys) == 0 {
		return errors.New("the keys for secrets are missing")
	}

	for _, k := range r.Keys {
		if len(k.Secret) != keySize || k.ID == "" {
			return fmt.Errorf("key %s for secrets has a wrong length", k.ID)
		}
	}

	return nil
}

// random returns a new key.
func random() []byte {
	b := make([]byte, keySize)
	rand.Read(b)

	return b
}

func newKey() Key {
	return Key{
		ID:        strings.ToLower(rand.Text()[:8]),
		Secret:    random(),
		CreatedAt: time.Now().UTC().Truncate(time.Second),
	}
}

// Add returns the ring with a new key, which becomes the current one.
func (r Ring) Add() Ring { return Ring{Hash: r.Hash, Keys: append(slices.Clone(r.Keys), newKey())} }

// CurrentID returns the ID of the key that encrypts.
func (r Ring) CurrentID() string { return r.Keys[len(r.Keys)-1].ID }

// OlderIDs returns the IDs of the keys that only decrypt.
func (r Ring) OlderIDs() (ids []string) {
	for _, k := range r.Keys[:len(r.Keys)-1] {
		ids = append(ids, k.ID)
	}

	return ids
}

// RemoveUnused returns the ring with only the current key and those in use, and the IDs of the
// removed keys.
func (r Ring) RemoveUnused(inUse func(id string) bool) (next Ring, ids []string) {
	next.Hash = r.Hash
	for i, k := range r.Keys {
		if i == len(r.Keys)-1 || inUse(k.ID) {
			next.Keys = append(next.Keys, k)
		} else {
			ids = append(ids, k.ID)
		}
	}

	return next, ids
}

// HashValues returns a keyed hash (HMAC) of the values of a secret. Without the ring, nobody can
// check whether a guess of the values is right.
func (r Ring) HashValues(secretName string, values map[string]string) string {
	b, err := json.Marshal(values) // sorts the keys
	if err != nil {
		panic(err) // strings can always be encoded
	}

	mac := hmac.New(sha256.New, r.Hash)
	mac.Write([]byte(secretName + "\x00"))
	mac.Write(b)

	return hex.EncodeToString(mac.Sum(nil)[:8])
}

// envelope is an encrypted version of a secret.
type envelope struct {
	Key     string `json:"key"`      // ID of the ring key
	DataKey []byte `json:"data_key"` // encrypted with the ring key
	Data    []byte `json:"data"`     // encrypted with the data key
}

// Seal encrypts plain. Open needs the same name.
func (r Ring) Seal(name string, plain []byte) []byte {
	dataKey := random()
	return r.wrap(name, dataKey, encrypt(dataKey, plain, name))
}

// wrap returns the envelope for encrypted data and its data key.
func (r Ring) wrap(name string, dataKey, data []byte) []byte {
	k := r.Keys[len(r.Keys)-1]

	b, err := json.Marshal(envelope{Key: k.ID, DataKey: encrypt(k.Secret, dataKey, k.ID+"\x00"+name), Data: data})
	if err != nil {
		panic(err) // bytes can always be encoded
	}

	return b
}

// Open decrypts an envelope that was sealed for name.
func (r Ring) Open(name string, sealed []byte) ([]byte, error) {
	e, dataKey, err := r.unwrap(name, sealed)
	if err != nil {
		return nil, err
	}

	plain, err := decrypt(dataKey, e.Data, name)
	if err != nil {
		return nil, fmt.Errorf("%s: cannot decrypt the values: they are damaged or belong to another secret", name)
	}

	return plain, nil
}

// Reseal encrypts the data key of an envelope again, with the current key of the ring.
func (r Ring) Reseal(name string, sealed []byte) ([]byte, error) {
	e, dataKey, err := r.unwrap(name, sealed)
	if err != nil {
		return nil, err
	}

	return r.wrap(name, dataKey, e.Data), nil
}

// KeyIDOf returns the ID of the ring key that an envelope needs.
func KeyIDOf(sealed []byte) string {
	var e envelope
	if json.Unmarshal(sealed, &e) != nil {
		return ""
	}

	return e.Key
}

// unwrap decodes an envelope, and decrypts its data key.
func (r Ring) unwrap(name string, sealed []byte) (e envelope, dataKey []byte, err error) {
	if err := json.Unmarshal(sealed, &e); err != nil {
		return e, nil, fmt.Errorf("%s: the encrypted values have an invalid format", name)
	}

	i := slices.IndexFunc(r.Keys, func(k Key) bool { return k.ID == e.Key })
	if i < 0 {
		return e, nil, fmt.Errorf(
			"%s is encrypted with key %s, which was removed from the cluster: restore an older backup",
			name, e.Key,
		)
	}

	dataKey, err = decrypt(r.Keys[i].Secret, e.DataKey, e.Key+"\x00"+name)
	if err != nil {
		return e, nil, fmt.Errorf("%s: cannot decrypt the values: they are damaged or belong to another secret", name)
	}

	return e, dataKey, nil
}

// encrypt returns a nonce and the ciphertext. decrypt needs the same context.
func encrypt(key, plain []byte, context string) []byte {
	return aead(key).Seal(nil, nil, plain, []byte(context))
}

func decrypt(key, sealed []byte, context string) ([]byte, error) {
	return aead(key).Open(nil, nil, sealed, []byte(context))
}

// aead returns AES-256-GCM with a random nonce before each ciphertext.
func aead(key []byte) cipher.AEAD {
	block, err := aes.NewCipher(key)
	if err != nil {
		panic(err) // only for a wrong key size
	}

	gcm, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		panic(err)
	}

	return gcm
}
