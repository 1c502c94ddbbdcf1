package pki

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

const identityFile = "identity.pem" // certificate and key

// Identity is the current certificate of this process with its key, and the CAs it trusts.
// Its TLS configurations use a renewed certificate from the next handshake on. Open
// connections are not affected.
type Identity struct {
	// Now is the clock of this process. nil means that of the machine.
	Now func() time.Time
	// Dial opens the connections for renewals. nil means TCP.
	Dial DialFunc

	current atomic.Pointer[state]
	lineage []byte // of the CA that has created the identity, see Authority.Lineage

	mu      sync.Mutex // guards dir and isSaved, and orders replacements
	dir     string     // where renewed certificates are saved; "" for memory only
	isSaved bool       // dir has the current certificate

	renewal renewal
}

func newIdentity() *Identity { return &Identity{renewal: renewal{wake: wait.NewSignal()}} }

func (id *Identity) now() time.Time { return readClock(id.Now) }

// state is replaced as a whole, so that no handshake mixes old and new parts.
type state struct {
	id            ID
	cert          *tls.Certificate
	chain         []byte // PEM of the certificate, followed by the cross-signed CA certificate
	ca            []byte // PEM
	roots         *x509.CertPool
	serverConfig  *tls.Config
	renewalConfig *tls.Config // of a server, for connections to renewalName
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

	id := newIdentity()
	id.dir = dir
	id.isSaved = true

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

// SaveCopyIfUnsaved writes the identity to the fallback directory dir if a renewed certificate could not be saved in
// its usual one, as on a full disk. Other processes of the node can then still read it.
func (id *Identity) SaveCopyIfUnsaved(dir string) error {
	id.mu.Lock()
	defer id.mu.Unlock()

	if id.dir == "" || id.isSaved {
		return nil
	}

	return id.current.Load().write(dir)
}

func (id *Identity) save(s *state) error {
	if err := s.write(id.dir); err != nil {
		return err
	}

	id.isSaved = true

	return nil
}

func (s *state) write(dir string) error {
	keyPEM, err := encodeKey(s.cert.PrivateKey.(*ecdsa.PrivateKey))
	if err != nil {
		return err
	}

	if err := atomicfile.Write(filepath.Join(dir, caFile), s.ca); err != nil {
		return fmt.Errorf("save the identity: %w", err)
	}

	if err := atomicfile.Write(filepath.Join(dir, identityFile), slices.Concat(s.chain, keyPEM)); err != nil {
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

// ClientTLS returns the configuration for connections to servers. It accepts certificates with the role server,
// whatever address was dialed. If UseOn has found that the own certificate is from another boot or address, the disk
// may be a copy, so handshakes wait until the certificate is renewed.
func (id *Identity) ClientTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetClientCertificate: func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			if err := id.waitForAdmission(request.Context()); err != nil {
				return nil, err
			}

			return id.current.Load().cert, nil
		},
		// The standard verification reads RootCAs once. VerifyConnection reads the current
		// roots, so a CA can be rotated while the client runs.
		InsecureSkipVerify: true,
		VerifyConnection:   id.verifyServer,
	}
}

// verifyServer verifies the certificate of a server. The clock of this machine may be wrong, so it also
// accepts a certificate that had not expired when the cluster issued the one of this machine.
func (id *Identity) verifyServer(cs tls.ConnectionState) error {
	s := id.current.Load()
	server := cs.PeerCertificates[0]

	// The issue time of our certificate comes from the cluster's clock. If the server's certificate outlasts it, verify
	// the chain as of that certificate's own issue time, so that the local clock plays no part.
	if server.NotAfter.After(IssuedAt(s.cert.Leaf).Add(clockSkew)) {
		return verifyServer(cs, s.roots, IssuedAt(server))
	}

	return verifyServer(cs, s.roots, id.now())
}

// ServerTLS returns the configuration for a listener. Client certificates are optional, and
// verified if present. Use IdentifyPeer to get the client's identity. The certificate of
// a client that connects for a renewal is not verified: the handshake only proves that it has the key.
func (id *Identity) ServerTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: protocols,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if hello.ServerName == renewalName {
				return id.current.Load().renewalConfig, nil
			}

			return id.current.Load().serverConfig, nil
		},
	}
}

var protocols = []string{"h2", "http/1.1"}

func verifyServer(cs tls.ConnectionState, roots *x509.CertPool, at time.Time) error {
	intermediates := x509.NewCertPool()
	for _, c := range cs.PeerCertificates[1:] {
		intermediates.AddCert(c)
	}

	_, err := cs.PeerCertificates[0].Verify(x509.VerifyOptions{
		Roots:         roots,
		Intermediates: intermediates,
		DNSName:       ServerName,
		CurrentTime:   at,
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

	// Keep only the certificates: when cert comes from the identity file, it also contains the private key.
	var ownChain []byte
	for _, der := range splitCerts(cert) {
		ownChain = append(ownChain, encodeCert(der)...)
	}

	// A node that renews may have missed rotations of the CA. The lineage has each CA signed by its predecessor, so
	// that the node can verify this server with the old CA that it still trusts.
	withLineage := *tlsCert
	withLineage.Certificate = append([][]byte{leaf.Raw}, splitCerts(id.lineage)...)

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
			Time:         id.now,
		},
		// A renewal relies on the proof that the client has its key. A resumed session would skip that proof.
		renewalConfig: &tls.Config{
			MinVersion:             tls.VersionTLS13,
			NextProtos:             protocols,
			Certificates:           []tls.Certificate{withLineage},
			ClientAuth:             tls.RequestClientCert,
			SessionTicketsDisabled: true,
		},
	})

	return nil
}

// replace uses the certificate of renewed, and saves it. It uses the certificate also if the error matches
// errNotSaved, because the cluster may no longer accept the previous one.
func (id *Identity) replace(renewed *Identity) error {
	id.mu.Lock()
	defer id.mu.Unlock()

	s := renewed.current.Load()
	if s.id != id.ID() {
		return fmt.Errorf("renew %s: the new certificate is for %s", id.ID(), s.id)
	}

	id.current.Store(s)
	id.isSaved = false

	return id.ensureSaved()
}

var errNotSaved = errors.New("the new certificate is only in memory")

// ensureSaved saves the current certificate if the identity has a directory. Callers hold mu.
func (id *Identity) ensureSaved() error {
	if id.dir == "" || id.isSaved {
		return nil
	}

	if err := id.save(id.current.Load()); err != nil {
		return fmt.Errorf("%w: %w", errNotSaved, err)
	}

	return nil
}

// newRequest returns a certificate request (PEM) for a key. The request contains no name, since the
// issuer decides about it.
func newRequest(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, err
	}

	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}), nil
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
