// Package routecert creates and checks the certificates of routes. The route controller decides
// when, and the API server stores the results.
package routecert

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/pemfile"
)

// Record is the private state of one certificate. It is stored encrypted.
type Record struct {
	Pair api.KeyPair `json:"pair,omitzero"`
	// Certificate describes Pair. It is nil until the first order has ended.
	Certificate *api.Certificate `json:"certificate,omitempty"`
	// Order is the last ACME order, until its certificate is stored.
	Order Order `json:"order,omitzero"`
	// CheckAt is when to ask the ACME authority for the time of the renewal.
	CheckAt time.Time `json:"check_at,omitzero"`
	// LimitedUntil is the end of a rate limit of the ACME authority.
	LimitedUntil time.Time `json:"limited_until,omitzero"`
	// KeepUntil is how long the record stays although no route uses it.
	KeepUntil time.Time `json:"keep_until,omitzero"`

	// Charged has the registered domains whose share of certificates has paid for the first one of this record.
	Charged []string `json:"charged,omitempty"`
	// Attempt describes the last order of a domain, until one succeeds.
	Attempt Attempt `json:"attempt,omitzero"`
	// ObservedReissue is as in the status of a route, for domains and for the wildcards of previews.
	ObservedReissue time.Time `json:"observed_reissue,omitzero"`
	// Issuance is as in the status of a route, for the wildcards of previews, which have no object.
	Issuance *api.Issuance `json:"issuance,omitempty"`
}

// Attempt has what is needed to notice that a customer has changed the DNS records of a domain after a failed order.
type Attempt struct {
	At        time.Time `json:"at"`
	Addresses string    `json:"addresses,omitempty"` // hash of those that the host had; empty if they are unknown
	Early     int       `json:"early,omitempty"`     // number of attempts that did not wait for their backoff
}

// Order has what another leader needs to continue an ACME order.
type Order struct {
	URL string `json:"url"`
	Key string `json:"key"` // private key of the ordered certificate as PEM
	// Hosts are those of the route, sorted, or some of them if others have failed.
	Hosts []string `json:"hosts"`
}

// NewKey returns a new P-256 key as PEM.
func NewKey() (string, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return "", fmt.Errorf("generate a key: %w", err)
	}

	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return "", fmt.Errorf("encode a key: %w", err)
	}

	return string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der})), nil
}

// ParseKey decodes a key from NewKey.
func ParseKey(text string) (crypto.Signer, error) {
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		return nil, errors.New("the stored key is not in PEM format")
	}

	return x509.ParseECPrivateKey(block.Bytes)
}

// maxPairSize limits the memory that one route takes on every edge, in bytes.
const maxPairSize = 64 << 10

// maxRSABits limits the CPU time of a handshake, which grows with the cube of the key size. All
// routes share the edge. Let's Encrypt has the same limit.
const maxRSABits = 4096

// checkKeySize refuses a chain whose first certificate has a larger RSA key.
func checkKeySize(chain string) error {
	block, rest := pem.Decode([]byte(chain))
	for block != nil && block.Type != "CERTIFICATE" {
		block, rest = pem.Decode(rest)
	}

	leaf, _ := x509.ParseCertificate(api.Deref(block).Bytes) // tls.X509KeyPair has better errors
	if key, ok := api.Deref(leaf).PublicKey.(*rsa.PublicKey); ok && key.N.BitLen() > maxRSABits {
		return fmt.Errorf("an RSA key must have at most %d bits, got %d: use a smaller key or ECDSA",
			maxRSABits, key.N.BitLen())
	}

	return nil
}

func checkPairSize(pair api.KeyPair) error {
	if size := len(pair.Chain) + len(pair.Key); size > maxPairSize {
		return fmt.Errorf("certificate and key must have at most %d bytes, got %d", maxPairSize, size)
	}

	return nil
}

// ParseLeaf returns the first certificate of a pair, if the key belongs to it.
func ParseLeaf(pair api.KeyPair) (*x509.Certificate, error) {
	if err := checkPairSize(pair); err != nil {
		return nil, err
	}

	if err := checkKeySize(pair.Chain); err != nil {
		return nil, err
	}

	parsed, err := tls.X509KeyPair([]byte(pair.Chain), []byte(pair.Key))

	return parsed.Leaf, err
}

// clockSkew is how much the clocks of authorities, servers and clients may differ.
const clockSkew = 5 * time.Minute

// Check returns the description of a pair without its ID and issuer, or why the pair cannot serve
// the hosts now. The renewal is due after two thirds of the lifetime.
func Check(pair api.KeyPair, hosts []string, now time.Time) (*api.Certificate, error) {
	leaf, err := ParseLeaf(pair)
	switch {
	case err != nil:
		return nil, err
	case !now.Before(leaf.NotAfter):
		return nil, fmt.Errorf("the certificate expired at %s", leaf.NotAfter.Format(time.RFC3339))
	case now.Add(clockSkew).Before(leaf.NotBefore):
		return nil, fmt.Errorf("the certificate is not valid before %s", leaf.NotBefore.Format(time.RFC3339))
	}

	for _, host := range hosts {
		if leaf.VerifyHostname(host) != nil { // a wildcard host must be one of the names itself
			return nil, fmt.Errorf("the certificate is not valid for %s: its names are [%.500s]",
				host, strings.Join(leaf.DNSNames, ", "))
		}
	}

	sum := sha256.Sum256(leaf.Raw)

	return &api.Certificate{
		Hosts:       slices.Sorted(slices.Values(hosts)),
		Fingerprint: hex.EncodeToString(sum[:]),
		NotAfter:    leaf.NotAfter,
		RenewAt:     leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 3).Truncate(time.Second),
	}, nil
}

// ReadSecret returns the certificate in the values of a secret that a route names in tls.secret, and its description
// from Check. The pair is clean PEM, so that edges read all of it.
func ReadSecret(values map[string]string, hosts []string, now time.Time) (api.KeyPair, *api.Certificate, error) {
	pair := api.KeyPair{Chain: values["tls.crt"], Key: values["tls.key"]}
	if pair.Chain == "" || pair.Key == "" {
		return api.KeyPair{}, nil, errors.New("it must have the keys tls.crt and tls.key")
	}

	if err := checkPairSize(pair); err != nil {
		return api.KeyPair{}, nil, err
	}

	chain, err := pemfile.ReadChain(pair.Chain)
	if err != nil {
		return api.KeyPair{}, nil, fmt.Errorf("tls.crt: %w", err)
	}

	key, err := pemfile.ReadKey(pair.Key)
	if err != nil {
		return api.KeyPair{}, nil, fmt.Errorf("tls.key: %w", err)
	}

	pair = api.KeyPair{Chain: chain, Key: key}
	certificate, err := Check(pair, hosts, now)

	return pair, certificate, err
}
