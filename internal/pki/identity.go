package pki

import (
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
)

const identityFile = "identity.pem" // certificate and key

// Identity is the current certificate of this process with its key, and the CAs it trusts.
// Its TLS configurations use a renewed certificate from the next handshake on. Open
// connections are not affected.
type Identity struct {
	current atomic.Pointer[state]

	mu  sync.Mutex // guards dir, and orders replacements
	dir string     // where renewed certificates are saved; "" for memory only
}

// state is replaced as a whole, so that no handshake mixes old and new parts.
type state struct {
	id           ID
	cert         *tls.Certificate
	chain        []byte // PEM of the certificate, followed by the cross-signed CA certificate
	ca           []byte // PEM
	roots        *x509.CertPool
	serverConfig *tls.Config
}

// LoadIdentity reads the identity that Save wrote to dir. Renewed certificates are saved
// there, too. If there is none, the error matches os.ErrNotExist.
func LoadIdentity(dir string) (*Identity, error) {
	certAndKey, err := os.ReadFile(filepath.Join(dir, identityFile))
	if err != nil {
		return nil, fmt.Errorf("load the identity: %w", err)
	}

	ca, err := os.ReadFile(filepath.Join(dir, caFile))
	if err != nil {
		return nil, fmt.Errorf("load the identity: %w", err)
	}

	key, err := parseKey(certAndKey)
	if err != nil {
		return nil, fmt.Errorf("load the identity: %s: %w", filepath.Join(dir, identityFile), err)
	}

	id := &Identity{dir: dir}
	if err := id.install(key, certAndKey, ca); err != nil {
		return nil, fmt.Errorf("load the identity: %s: %w", filepath.Join(dir, identityFile), err)
	}

	return id, nil
}

// Save writes the identity to dir (created with mode 0700, files with 0600). Renewed
// certificates are saved there from then on.
func (id *Identity) Save(dir string) error {
	id.mu.Lock()
	defer id.mu.Unlock()

	id.dir = dir

	return id.save(id.current.Load())
}

func (id *Identity) save(s *state) error {
	keyPEM, err := encodeKey(s.cert.PrivateKey.(*ecdsa.PrivateKey))
	if err != nil {
		return err
	}

	if err := atomicfile.Write(filepath.Join(id.dir, caFile), s.ca); err != nil {
		return fmt.Errorf("save the identity: %w", err)
	}

	if err := atomicfile.Write(filepath.Join(id.dir, identityFile), slices.Concat(s.chain, keyPEM)); err != nil {
		return fmt.Errorf("save the identity: %w", err)
	}

	return nil
}

// FilePaths returns the paths of the files that Save writes to dir, for programs with their
// own TLS configuration, such as etcd. Certificate and key are in one file.
func FilePaths(dir string) (cert, key, ca string) {
	certAndKey := filepath.Join(dir, identityFile)
	return certAndKey, certAndKey, filepath.Join(dir, caFile)
}

// ID returns the role and name in the certificate.
func (id *Identity) ID() ID { return id.current.Load().id }

// Leaf returns the current certificate.
func (id *Identity) Leaf() *x509.Certificate { return id.current.Load().cert.Leaf }

// CA returns the trusted authorities as PEM.
func (id *Identity) CA() []byte { return id.current.Load().ca }

// ClientTLS returns the configuration for connections to servers. It accepts certificates
// with the role server, whatever address was dialed.
func (id *Identity) ClientTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return id.current.Load().cert, nil
		},
		// The standard verification reads RootCAs once. VerifyConnection reads the current
		// roots, so a CA can be rotated while the client runs.
		InsecureSkipVerify: true,
		VerifyConnection:   func(cs tls.ConnectionState) error { return verifyServer(cs, id.current.Load().roots) },
	}
}

// ServerTLS returns the configuration for a listener. Client certificates are optional, and
// verified if present. Use IdentifyPeer to get the client's identity.
func (id *Identity) ServerTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: protocols,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return id.current.Load().serverConfig, nil
		},
	}
}

var protocols = []string{"h2", "http/1.1"}

func verifyServer(cs tls.ConnectionState, roots *x509.CertPool) error {
	intermediates := x509.NewCertPool()
	for _, c := range cs.PeerCertificates[1:] {
		intermediates.AddCert(c)
	}

	_, err := cs.PeerCertificates[0].Verify(x509.VerifyOptions{
		Roots:         roots,
		Intermediates: intermediates,
		DNSName:       ServerName,
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})

	return err
}

// install makes key, cert and ca the current state in memory.
func (id *Identity) install(key *ecdsa.PrivateKey, cert, ca []byte) error {
	leaf, err := parseCert(cert)
	if err != nil {
		return err
	}

	if !key.PublicKey.Equal(leaf.PublicKey) {
		return errors.New("the certificate does not match the key")
	}

	member, ok := parseID(leaf)
	if !ok {
		return fmt.Errorf("the certificate has an invalid common name %q", leaf.Subject.CommonName)
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return errors.New("the CA bundle contains no certificate")
	}

	// Send the CA certificate with the leaf: a joining machine knows only the CA's pin, and
	// needs the certificate to verify it.
	chain := append(splitCerts(cert), splitCerts(ca)...)
	tlsCert := &tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}

	var ownChain []byte
	for _, der := range splitCerts(cert) {
		ownChain = append(ownChain, encodeCert(der)...)
	}

	id.current.Store(&state{
		id:    member,
		cert:  tlsCert,
		chain: ownChain,
		ca:    ca,
		roots: roots,
		serverConfig: &tls.Config{
			MinVersion:   tls.VersionTLS13,
			NextProtos:   protocols,
			Certificates: []tls.Certificate{*tlsCert},
			ClientAuth:   tls.VerifyClientCertIfGiven,
			ClientCAs:    roots,
		},
	})

	return nil
}

// replace saves the certificate of renewed, then uses it.
func (id *Identity) replace(renewed *Identity) error {
	id.mu.Lock()
	defer id.mu.Unlock()

	s := renewed.current.Load()
	if s.id != id.ID() {
		return fmt.Errorf("renew %s: the new certificate is for %s", id.ID(), s.id)
	}

	if id.dir != "" {
		if err := id.save(s); err != nil {
			return err
		}
	}

	id.current.Store(s)

	return nil
}

// KeepRenewed renews the certificate after about two thirds of its lifetime, until ctx is
// done. Failures go to report, and are retried after a second at first, later every 5
// minutes.
func (id *Identity) KeepRenewed(ctx context.Context, renew func(context.Context) error, report func(error)) error {
	backoff := wait.Backoff{Min: time.Second, Max: 5 * time.Minute}
	delay := time.Until(computeRenewalTime(id.Leaf(), mathrand.Float64()))

	for {
		if err := wait.Sleep(ctx, delay); err != nil {
			return nil
		}

		err := renew(ctx)
		if ctx.Err() != nil {
			return nil
		}

		if err != nil {
			report(fmt.Errorf("renew the certificate of %s, valid until %s: %w",
				id.ID(), id.Leaf().NotAfter.Format(time.RFC3339), err))
			delay = backoff.Next()

			continue
		}

		backoff.Reset()
		delay = time.Until(computeRenewalTime(id.Leaf(), mathrand.Float64()))
	}
}

// computeRenewalTime returns two thirds of the lifetime of c plus up to a tenth by jitter
// in [0,1), so that nodes which joined together do not renew together.
func computeRenewalTime(c *x509.Certificate, jitter float64) time.Time {
	life := c.NotAfter.Sub(c.NotBefore)
	return c.NotBefore.Add(time.Duration(float64(life) * (2.0/3 + 0.1*jitter)))
}

// newRequest creates a key and a certificate request (PEM) for it. The request contains no
// name, since the issuer decides about it.
func newRequest() (*ecdsa.PrivateKey, []byte, error) {
	key, err := newKey()
	if err != nil {
		return nil, nil, err
	}

	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, nil, err
	}

	return key, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}), nil
}

// LoadRoots returns the TLS configuration of a client without a certificate. It verifies
// servers by the CA in the PEM file at path and by the dialed address.
func LoadRoots(path string) (*tls.Config, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the CA certificate: %w", err)
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(b) {
		return nil, fmt.Errorf(
			"read the CA certificate: %s contains no certificate: use ca.crt from a server's data directory",
			path,
		)
	}

	return &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: roots}, nil
}
