//go:build linux

package edge

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"net/http"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// clientCertHeader has the verified certificate of the client (RFC 9440).
const clientCertHeader = "Client-Cert"

// clientPolicy verifies the client certificates of one route.
type clientPolicy struct {
	pool        *x509.CertPool  // nil if the authorities are missing
	authorities map[string]bool // those in pool, as DER
	isOptional  bool
	// tickets only holds and rotates the keys of TLS session tickets. Each policy has its own keys, so a session cannot
	// be resumed at another route, or after the authorities have changed.
	tickets *tls.Config
}

// compileClientPolicy returns the policy of a route, which is the previous one unless it has changed.
func compileClientPolicy(spec api.RouteClients, trusted trust, previous *clientPolicy) *clientPolicy {
	policy := &clientPolicy{
		pool:        trusted.cas[spec.CA],
		authorities: map[string]bool{},
		isOptional:  api.Deref(spec.Optional),
		tickets:     &tls.Config{},
	}

	// A new policy has new ticket keys, so each change of the route would cost all clients a full handshake.
	if previous != nil && previous.pool == policy.pool && previous.isOptional == policy.isOptional {
		return previous
	}

	for block, rest := pem.Decode([]byte(trusted.source.CAs[spec.CA])); block != nil; block, rest = pem.Decode(rest) {
		policy.authorities[string(block.Bytes)] = true
	}

	return policy
}

// configure makes a handshake ask for a certificate. Without authorities it does not, so that the
// client gets a response that says why it is refused.
func (c *clientPolicy) configure(config *tls.Config) {
	if c.pool == nil {
		return
	}

	config.ClientCAs = c.pool
	config.WrapSession = c.tickets.EncryptTicket
	config.UnwrapSession = c.tickets.DecryptTicket

	config.ClientAuth = tls.RequireAndVerifyClientCert
	if c.isOptional {
		config.ClientAuth = tls.VerifyClientCertIfGiven
	}
}

// isOutdated reports whether the handshake of a connection would fail now. c may be nil.
func (c *clientPolicy) isOutdated(state *tls.ConnectionState, now time.Time) bool {
	switch {
	// Without authorities, a new handshake would ask for no certificate. passCertificate refuses the request instead.
	case c == nil || c.pool == nil:
		return false
	case len(state.PeerCertificates) == 0:
		return !c.isOptional
	}

	// The connection stays valid while one chain ends at a trusted authority and has no expired certificate.
	hasExpired := func(certificate *x509.Certificate) bool { return now.After(certificate.NotAfter) }

	return !slices.ContainsFunc(state.VerifiedChains, func(chain []*x509.Certificate) bool {
		return c.authorities[string(chain[len(chain)-1].Raw)] && !slices.ContainsFunc(chain, hasExpired)
	})
}

// passCertificate gives the pod the certificate that checkConnection has accepted, or refuses a
// request that lacks one. Call it after sanitizeHeaders. c may be nil.
func (c *clientPolicy) passCertificate(in *http.Request) *failure {
	if c == nil {
		return nil
	}

	if c.pool == nil {
		return errTrustMissing
	}

	switch certificates := api.Deref(in.TLS).PeerCertificates; {
	case len(certificates) > 0:
		in.Header.Set(clientCertHeader, ":"+base64.StdEncoding.EncodeToString(certificates[0].Raw)+":")
	case !c.isOptional:
		return errCertificateRequired
	}

	return nil
}
