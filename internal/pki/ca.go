// Package pki is the cluster's certificate authority. It also implements join tokens, user
// tokens, and the certificate of a process with its renewal.
//
// Invariants:
//   - The issuer decides about role and name in a certificate. Only the public key is taken
//     from the certificate request.
//   - A private key never leaves the process that created it, except to its own file with
//     mode 0600.
//   - A certificate and its key are stored in one file that is replaced by rename, so they
//     match even after a crash.
//   - Only a server's certificate is valid for serving. A stolen key of a node cannot
//     impersonate the API.
//   - A renewal needs a key, but no clock: neither side checks the dates of the other's certificate.
//   - This package never stores or logs the secret part of a token.
package pki

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"slices"
	"time"
)

// Lifetimes. Certificates are valid for days, because each renewal replaces the key.
const (
	caLifetime = 10 * 365 * 24 * time.Hour
	// LeafLifetime is how long an issued certificate is valid, unless CA.Lifetime is set.
	LeafLifetime = 7 * 24 * time.Hour
	// clockSkew is how far certificates are backdated, for peers whose clock is slow.
	clockSkew = 5 * time.Minute
)

const caFile = "ca.pem" // certificates without keys: the authorities that peers trust

// Authority is one certificate authority as it is stored. All fields are PEM.
type Authority struct {
	Certificate string `json:"certificate"`
	Key         string `json:"key"`
	// Cross is Certificate signed by the previous authority. Members that trust only the
	// previous authority use it to verify certificates of this one.
	Cross string `json:"cross,omitempty"`
	// Lineage has Cross of this and of all earlier authorities, newest first. A node that has
	// missed rotations uses it to recognize its servers. It gives the earlier authorities no power.
	Lineage string `json:"lineage,omitempty"`
}

// CA signs certificates for the members of one cluster with the newest of its authorities.
// Members trust all of them.
type CA struct {
	// Lifetime is the lifetime of issued certificates. 0 means LeafLifetime.
	Lifetime time.Duration
	// Now is the clock of the CA and of the identities that it creates. nil means that of the machine.
	Now func() time.Time

	lineage []byte // PEM, see Authority.Lineage
	cert    *x509.Certificate
	key     crypto.Signer
	cross   []byte // PEM, appended to every issued certificate; empty with a single authority
	all     []byte // PEM of all authorities, newest first
}

// NewCA creates a certificate authority for the named cluster, in memory.
func NewCA(cluster string) (*CA, error) {
	a, err := NewAuthority(cluster, nil)
	if err != nil {
		return nil, err
	}

	return OpenCA([]Authority{a})
}

// NewAuthority creates an authority. If there is a previous one, it signs the new authority
// too.
func NewAuthority(cluster string, previous *Authority) (authority Authority, err error) {
	key, err := newKey()
	if err != nil {
		return authority, err
	}

	// The serial number in the subject tells the authorities of one cluster apart, which have the same common name.
	now := time.Now()
	template := &x509.Certificate{
		SerialNumber:          newSerial(),
		Subject:               pkix.Name{CommonName: "clusterd CA " + cluster, SerialNumber: newSerial().Text(36)},
		NotBefore:             time.Unix(0, 0), // also valid for a machine that boots without a clock
		NotAfter:              now.Add(caLifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLen:            1, // the authority that replaces this one
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}

	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return authority, fmt.Errorf("sign the CA certificate: %w", err)
	}

	keyPEM, err := encodeKey(key)
	if err != nil {
		return authority, err
	}

	authority.Certificate = string(encodeCert(der))
	authority.Key = string(keyPEM)
	if previous == nil {
		return authority, nil
	}

	previousCA, err := OpenCA([]Authority{*previous})
	if err != nil {
		return authority, err
	}

	// The previous authority signs the same name and key, see Authority.Cross.
	template.SerialNumber = newSerial()
	template.MaxPathLen = 0
	template.MaxPathLenZero = true

	der, err = x509.CreateCertificate(rand.Reader, template, previousCA.cert, key.Public(), previousCA.key)
	if err != nil {
		return authority, fmt.Errorf("sign the CA certificate with the previous CA: %w", err)
	}

	authority.Cross = string(encodeCert(der))
	authority.Lineage = authority.Cross + previous.Lineage

	return authority, nil
}

// OpenCA returns the CA with these authorities, oldest first.
func OpenCA(all []Authority) (*CA, error) {
	if len(all) == 0 {
		return nil, errors.New("open the CA: there is no authority")
	}

	ca := &CA{}

	for _, authority := range slices.Backward(all) {
		cert, err := parseCert([]byte(authority.Certificate))
		if err != nil {
			return nil, fmt.Errorf("open the CA: %w", err)
		}

		ca.all = append(ca.all, encodeCert(cert.Raw)...)
		if ca.cert == nil {
			ca.cert = cert
		}
	}

	newest := all[len(all)-1]

	key, err := parseKey([]byte(newest.Key))
	if err != nil {
		return nil, fmt.Errorf("open the CA: %w", err)
	}

	if !key.PublicKey.Equal(ca.cert.PublicKey) {
		return nil, errors.New("open the CA: the certificate does not match the key")
	}

	ca.key = key
	ca.lineage = []byte(newest.Lineage)

	if len(all) > 1 {
		ca.cross = []byte(newest.Cross)
	}

	return ca, nil
}

// PEM returns the certificates that members and users trust, newest first.
func (ca *CA) PEM() []byte { return ca.all }

// ExpiresAt returns when the authority that signs certificates expires.
func (ca *CA) ExpiresAt() time.Time { return ca.cert.NotAfter }

// Pin identifies the CA by its key: the hex SHA-256 of its SubjectPublicKeyInfo. Join
// tokens stay valid when the CA certificate is issued again with the same key.
func (ca *CA) Pin() string { return hashPublicKey(ca.cert) }

func hashPublicKey(c *x509.Certificate) string { return hashKey(c.RawSubjectPublicKeyInfo) }

func hashKey(subjectPublicKeyInfo []byte) string {
	sum := sha256.Sum256(subjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}

// Issue signs the public key of csr (PEM) for the identity id. hosts are the IP addresses
// and DNS names of a server; a node serves nothing and has none. Only the key of the
// request is used. The result (PEM) is the certificate, followed by the cross-signed CA
// certificate if there is one.
func (ca *CA) Issue(csr []byte, id ID, hosts ...string) ([]byte, error) {
	req, err := parseRequest(csr)
	if err != nil {
		return nil, err
	}

	return ca.sign(req.PublicKey, id, Holder{}, hosts)
}

// IssueTo is Issue for a node's certificate that names its holder: the machine for which it is issued.
func (ca *CA) IssueTo(csr []byte, id ID, holder Holder) ([]byte, error) {
	req, err := parseRequest(csr)
	if err != nil {
		return nil, err
	}

	return ca.sign(req.PublicKey, id, holder, nil)
}

// parseRequest returns a certificate request (PEM) if the CA can sign it.
func parseRequest(csr []byte) (*x509.CertificateRequest, error) {
	block, _ := pem.Decode(csr)
	if block == nil || block.Type != "CERTIFICATE REQUEST" {
		return nil, errors.New("csr: not a PEM certificate request")
	}

	req, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("csr: %w", err)
	}

	if err := req.CheckSignature(); err != nil {
		return nil, fmt.Errorf("csr: %w", err)
	}

	if pub, ok := req.PublicKey.(*ecdsa.PublicKey); !ok || pub.Curve != elliptic.P256() {
		return nil, errors.New("csr: the key must be ECDSA P-256")
	}

	return req, nil
}

// sign returns a certificate as PEM, followed by the cross-signed ones. Only a server can have hosts.
func (ca *CA) sign(pub crypto.PublicKey, id ID, holder Holder, hosts []string) ([]byte, error) {
	if err := id.Validate(); err != nil {
		return nil, err
	}

	lifetime := cmp.Or(ca.Lifetime, LeafLifetime)
	now := readClock(ca.Now)

	// A short-lived certificate is backdated less. Its renewal time counts from NotBefore, and could be due at once.
	template := &x509.Certificate{
		SerialNumber: newSerial(),
		Subject:      pkix.Name{CommonName: id.String()},
		NotBefore:    now.Add(-min(clockSkew, lifetime/10)),
		NotAfter:     now.Add(lifetime),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		URIs:         holder.encode(),
	}
	switch id.Role {
	case Server:
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		template.DNSNames = []string{ServerName} // members verify this name, so any address of a server works
		for _, h := range hosts {
			if ip := net.ParseIP(h); ip != nil {
				template.IPAddresses = append(template.IPAddresses, ip)
			} else {
				template.DNSNames = append(template.DNSNames, h)
			}
		}
	case Node:
		if len(hosts) > 0 {
			return nil, fmt.Errorf("issue a certificate for %s: a node's certificate cannot have hosts", id)
		}
	}

	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, pub, ca.key)
	if err != nil {
		return nil, fmt.Errorf("issue a certificate for %s: %w", id, err)
	}

	return append(encodeCert(der), ca.cross...), nil
}

// NewIdentity creates a key and a certificate for it in this process. A server that has the
// CA's key gets its own certificate this way.
func (ca *CA) NewIdentity(id ID, hosts ...string) (*Identity, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}

	cert, err := ca.sign(key.Public(), id, Holder{}, hosts)
	if err != nil {
		return nil, err
	}

	out := newIdentity()
	out.Now = ca.Now
	out.lineage = ca.lineage

	return out, out.install(key, cert, ca.PEM())
}

// Reissue gives id a new key and certificate with the same name.
func (ca *CA) Reissue(id *Identity, hosts ...string) error {
	renewed, err := ca.NewIdentity(id.ID(), hosts...)
	if err != nil {
		return err
	}

	return id.replace(renewed)
}

// readClock returns the time of a clock, or that of the machine if it is nil.
func readClock(clock func() time.Time) time.Time {
	if clock == nil {
		return time.Now()
	}

	return clock()
}

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

// newSerial returns a random serial number. With 127 bits, it fits into 16 bytes as a signed integer.
func newSerial() *big.Int {
	n, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		panic(err) // crypto/rand does not fail
	}

	return n
}

func encodeCert(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func encodeKey(key crypto.Signer) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}

	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}

func parseCert(b []byte) (*x509.Certificate, error) {
	block := findBlock(b, "CERTIFICATE")
	if block == nil {
		return nil, errors.New("no PEM certificate found")
	}

	return x509.ParseCertificate(block.Bytes)
}

// splitCerts returns all certificates of a PEM text as DER, in their order.
func splitCerts(b []byte) (all [][]byte) {
	for rest := b; ; {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			return all
		}

		if block.Type == "CERTIFICATE" {
			all = append(all, block.Bytes)
		}
	}
}

func parseKey(b []byte) (*ecdsa.PrivateKey, error) {
	block := findBlock(b, "PRIVATE KEY")
	if block == nil {
		return nil, errors.New("no PEM private key found")
	}

	k, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}

	key, ok := k.(*ecdsa.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("the key must be ECDSA, got %T", k)
	}

	return key, nil
}

func findBlock(b []byte, kind string) *pem.Block {
	for {
		block, rest := pem.Decode(bytes.TrimSpace(b))
		if block == nil || block.Type == kind {
			return block
		}

		b = rest
	}
}

// ReadPin returns the pin of a CA certificate (PEM).
func ReadPin(ca []byte) (string, error) {
	c, err := parseCert(ca)
	if err != nil {
		return "", fmt.Errorf("CA certificate: %w", err)
	}

	return hashPublicKey(c), nil
}
