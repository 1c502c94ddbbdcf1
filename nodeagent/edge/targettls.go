//go:build linux

package edge

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// targetTLS says how the connections of a backend are encrypted. It is a part of the backend's key, so no
// request gets a connection that was verified for another rule, or with previous authorities.
type targetTLS struct {
	isEnabled  bool
	isVerified bool
	name       string
	roots      *x509.CertPool // nil for those of the system
}

// noAuthorities stands in for authorities that are missing. It accepts no certificate.
var noAuthorities = x509.NewCertPool()

// compileTargetTLS returns the settings for a target with a name, of a rule that uses TLS. verify may be nil.
func compileTargetTLS(name string, verify *api.RouteVerify, trusted trust) targetTLS {
	settings := targetTLS{isEnabled: true, name: name}
	if verify == nil {
		return settings
	}

	settings.isVerified = true
	settings.name = cmp.Or(verify.Name, name)

	if verify.CA != "" {
		settings.roots = cmp.Or(trusted.cas[verify.CA], noAuthorities)
	}

	return settings
}

// newConfig returns nil for connections without TLS.
func (t targetTLS) newConfig() *tls.Config {
	if !t.isEnabled {
		return nil
	}

	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		ServerName:         t.name,
		RootCAs:            t.roots,
		InsecureSkipVerify: !t.isVerified, //nolint:gosec // the address identifies a pod, as it does without TLS
		ClientSessionCache: tls.NewLRUClientSessionCache(8),
	}
}

func isCertificateError(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError))
}
