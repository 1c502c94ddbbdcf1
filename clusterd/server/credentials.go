package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Files in the data directory that users and other programs read.
const (
	AdminTokenFile = "admin.token" // bearer token with all permissions; mode 0600
	CACertFile     = "ca.crt"      // CA certificate with which clients verify the server
)

const (
	keysFile    = "keys.json" // keys that all servers share; mode 0600
	identityDir = "identity"
	storeDir    = "store"
	lockFile    = "lock"  // held while a server uses the directory
	spoolDir    = "spool" // temporary files of image uploads
)

// credentials has the keys and the certificate of a server. It signs the certificates of
// machines that join.
type credentials struct {
	dir      string
	identity *pki.Identity
	hosts    []string // in the certificate
	current  atomic.Pointer[keySet]
}

// keySet has the keys of the cluster, ready for use.
type keySet struct {
	set *keys.Set
	ca  *pki.CA
	ids api.KeyIDs // identify the keys of set and ca
}

func newKeySet(set *keys.Set, ca *pki.CA) *keySet {
	ids := api.KeyIDs{Authorities: pki.AuthorityIDs(ca.PEM()), Gossip: pki.KeyIDs(set.GossipKeys())}
	return &keySet{set: set, ca: ca, ids: ids}
}

// openCredentials reads the credentials in the data directory. The first start creates them, or uses the
// keys of the cluster that it has joined.
func openCredentials(cfg Config, hosts []string, joined *keys.Set) (*credentials, error) {
	dir := cfg.DataDir
	path := filepath.Join(dir, keysFile)

	set, err := keys.Load(path)
	if errors.Is(err, os.ErrNotExist) {
		set, err = createKeys(cfg, joined)
	} else if _, isReadError := errors.AsType[*os.PathError](err); err != nil && !isReadError {
		// ErrDamaged means that no restart can help. That holds for invalid content, but a failed read may be
		// temporary.
		err = fmt.Errorf("%w: %w, or copy it from another server", ErrDamaged, err)
	}

	if err != nil {
		return nil, err
	}

	c := &credentials{dir: dir, hosts: hosts}

	ca, err := pki.OpenCA(set.CA)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrDamaged, path, err)
	}

	// Each start creates a new certificate, because the addresses may have changed.
	c.identity, err = ca.NewIdentity(pki.ID{Role: pki.Server, Name: cfg.Name}, hosts...)
	if err != nil {
		return nil, err
	}

	if err := c.identity.Save(filepath.Join(dir, identityDir)); err != nil {
		return nil, err
	}

	c.current.Store(newKeySet(set, ca))

	return c, c.writeCACert(ca)
}

// createKeys writes keysFile at the first start. Unless the server has joined a cluster and got its keys,
// it generates those of a new cluster.
func createKeys(cfg Config, joined *keys.Set) (*keys.Set, error) {
	dir := cfg.DataDir
	path := filepath.Join(dir, keysFile)
	// New keys could not decrypt the secrets in the store, and no node would trust a new CA.
	if hasStore(dir) {
		return nil, fmt.Errorf(
			"%w: %s has a store but no keys: restore %s from a backup, or copy it from another server",
			ErrDamaged, dir, path)
	}

	if joined != nil {
		return joined, joined.Save(path)
	}

	if err := cfg.checkMayCreateCluster(); err != nil {
		return nil, err
	}

	// This marker makes the server create an admin token. It is written before the keys: once they exist, no start
	// comes here again, so a crash in between would leave the cluster without a token.
	if err := atomicfile.Write(filepath.Join(dir, adminTokenDueFile), nil); err != nil {
		return nil, err
	}

	set, err := generateKeys(cfg)
	if err != nil {
		return nil, err
	}

	return set, set.Save(path)
}

// generateKeys returns the keys of a new cluster. They include the one for identity tokens, so that every snapshot
// has it. Test servers get it when they first need it, because it takes long to generate.
func generateKeys(cfg Config) (*keys.Set, error) {
	set, err := keys.New(cfg.Name)
	if err != nil || cfg.InMemory || cfg.NoSync {
		return set, err
	}

	key, err := keys.NewIdentityKey()
	if err != nil {
		return nil, err
	}

	return set.ReplaceIdentityKeys(key, time.Now()), nil
}

// hasStore reports whether a data directory belongs to a server that is a member of a cluster.
func hasStore(dir string) bool {
	return fileExists(filepath.Join(dir, storeDir)) || fileExists(filepath.Join(dir, etcdPrefixFile))
}

// writeCACert writes the CA certificate for clients, who have no access to the keys in the directory.
func (c *credentials) writeCACert(ca *pki.CA) error {
	if err := atomicfile.WritePublic(filepath.Join(c.dir, CACertFile), ca.PEM()); err != nil {
		return fmt.Errorf("write the CA certificate: %w", err)
	}

	return nil
}

// replaceKeys uses the current keys of the cluster. It saves them first.
func (c *credentials) replaceKeys(set *keys.Set) error {
	before := c.current.Load()
	if bytes.Equal(before.set.Encode(), set.Encode()) {
		return nil
	}

	ca, err := pki.OpenCA(set.CA)
	if err != nil {
		return err
	}

	if err := set.Save(filepath.Join(c.dir, keysFile)); err != nil {
		return err
	}

	c.current.Store(newKeySet(set, ca))

	if slices.Equal(before.set.CA, set.CA) {
		return nil
	}

	// The server needs its new certificate even if the file for users cannot be written.
	writeErr := c.writeCACert(ca)

	return errors.Join(writeErr, c.reissueCertificate())
}

// getKeyIDs returns the IDs of the shared keys that this server has.
func (c *credentials) getKeyIDs() api.KeyIDs { return c.current.Load().ids }

func (c *credentials) reissueCertificate() error {
	return c.current.Load().ca.Reissue(c.identity, c.hosts...)
}

// followKeys applies each change of the cluster's keys.
func (s *Server) followKeys(ctx context.Context) error {
	for set := range s.api.Keys(ctx) {
		if err := s.creds.replaceKeys(set); err != nil {
			s.log.Error("update of the cluster's keys failed", "error", err)
		}

		if err := s.gossip.SetKeys(set.GossipKeys()); err != nil {
			s.log.Error("update of the gossip keys failed", "error", err)
		}
	}

	return nil
}

// renewCertificate replaces the server's certificate before it expires, and after the clock was set.
func (s *Server) renewCertificate(ctx context.Context) error {
	return s.creds.identity.KeepRenewed(ctx,
		func(context.Context) error { return s.creds.reissueCertificate() },
		func(err error) { s.log.Warn("certificate renewal failed", "error", err) })
}

func (c *credentials) getCAExpiry() time.Time { return c.current.Load().ca.ExpiresAt() }

// issuer signs the certificates of machines that join, for the API server.
type issuer struct{ *credentials }

func (i issuer) Issue(csr []byte, id pki.ID, holder pki.Holder) ([]byte, error) {
	return i.current.Load().ca.IssueTo(csr, id, holder)
}

func (i issuer) CA() []byte           { return i.current.Load().ca.PEM() }
func (i issuer) GossipKeys() [][]byte { return i.current.Load().set.GossipKeys() }
