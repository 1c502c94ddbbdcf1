package routecert

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// leafLifetime is the lifetime of the certificates of the cluster's authority for routes.
const leafLifetime = 90 * 24 * time.Hour

// NewAuthority creates the authority of routes with the issuer cluster. It is unrelated to the
// authority of servers and nodes, so no route can get a certificate that they trust.
//
// Nothing can replace it, so its dates do not depend on the clock. The end is that of RFC 5280, section 4.1.2.5.
func NewAuthority() (api.KeyPair, error) {
	return create(&x509.Certificate{
		// Trust stores find authorities by their subject, so each cluster needs another one.
		Subject:               pkix.Name{CommonName: "clusterd routes " + api.NewUID()[:8]},
		NotBefore:             time.Unix(0, 0),
		NotAfter:              time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}, nil)
}

// Sign returns a new key with a server certificate for hosts.
func Sign(authority api.KeyPair, hosts []string, now time.Time) (api.KeyPair, error) {
	parent, err := tls.X509KeyPair([]byte(authority.Chain), []byte(authority.Key))
	if err != nil {
		return api.KeyPair{}, fmt.Errorf("decode the certificate authority of routes: %w", err)
	}

	return create(&x509.Certificate{
		Subject:     pkix.Name{Organization: []string{"clusterd route"}},
		DNSNames:    hosts,
		NotBefore:   now.Add(-clockSkew),
		NotAfter:    now.Add(leafLifetime),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}, &parent)
}

// IsPostdated reports whether Sign has issued a certificate in the future, so that visitors refuse it. c may be nil.
func IsPostdated(c *api.Certificate, now time.Time) bool {
	return c != nil && c.Issuer == api.IssuerCluster && clock.IsFuture(c.NotAfter.Add(-leafLifetime), now)
}

// create returns a new key with its certificate. Without a parent, it is self-signed.
func create(template *x509.Certificate, parent *tls.Certificate) (pair api.KeyPair, err error) {
	pair.Key, err = NewKey()
	if err != nil {
		return pair, err
	}

	key, err := ParseKey(pair.Key)
	if err != nil {
		return pair, err
	}

	if parent == nil {
		parent = &tls.Certificate{Leaf: template, PrivateKey: key}
	}

	der, err := x509.CreateCertificate(rand.Reader, template, parent.Leaf, key.Public(), parent.PrivateKey)
	if err != nil {
		return pair, fmt.Errorf("sign a certificate: %w", err)
	}

	pair.Chain = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))

	return pair, nil
}
