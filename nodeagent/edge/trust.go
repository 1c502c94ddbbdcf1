//go:build linux

package edge

import (
	"crypto/x509"
	"maps"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/basicauth"
)

// trust is a compiled api.Trust: the CA certificates and basic auth users of a route, by the reference to their secret
// or config. A reference that is missing in one of its maps cannot be used, and the requests that depend on it must
// fail.
type trust struct {
	source api.Trust
	cas    map[string]*x509.CertPool // a pool keeps its pointer until its certificates change
	users  map[string]*basicauth.Users
}

// update returns the compiled form of next. It reuses the parts of t that have not changed.
func (t trust) update(next api.Trust) trust {
	if next.Version == t.source.Version {
		return t
	}

	updated := trust{source: next, cas: map[string]*x509.CertPool{}, users: map[string]*basicauth.Users{}}
	for ref, certificates := range next.CAs {
		pool := t.cas[ref]
		if pool == nil || certificates != t.source.CAs[ref] {
			pool = x509.NewCertPool()
			pool.AppendCertsFromPEM([]byte(certificates))
		}

		updated.cas[ref] = pool
	}

	for ref, hashes := range next.Users {
		users := t.users[ref]
		if users == nil || !maps.Equal(hashes, t.source.Users[ref]) {
			users = basicauth.NewUsers(hashes)
		}

		updated.users[ref] = users
	}

	return updated
}
