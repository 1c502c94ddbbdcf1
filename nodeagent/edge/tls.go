//go:build linux

package edge

import (
	"cmp"
	"crypto/tls"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quic-go/quic-go/http3"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// aeadSuites are the cipher suites of TLS 1.2 with forward secrecy and without CBC. TLS 1.3 has no others.
var aeadSuites = []uint16{
	tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
	tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
	tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

// maxNameLength is that of a DNS name. A client could send a huge server name, and findRoute does a lookup for each of
// its dots.
const maxNameLength = 253

// tlsPolicy is what a route requires of the connections of its clients.
type tlsPolicy struct {
	minVersion uint16
	clients    *clientPolicy // nil if the route asks for no certificate
	hsts       string        // value of Strict-Transport-Security; empty for none
}

// compileTLSPolicy returns the policy for the current settings of a route. r.tls still has the previous policy.
func compileTLSPolicy(r *route) tlsPolicy {
	spec := api.Deref(r.source.Effective.TLS)

	policy := tlsPolicy{minVersion: tls.VersionTLS12}
	if spec.MinVersion == api.TLS13 {
		policy.minVersion = tls.VersionTLS13
	}

	if spec.HSTS != "" {
		policy.hsts = "max-age=" + strconv.Itoa(int(spec.HSTS.D().Seconds()))
	}

	if spec.Clients != nil {
		policy.clients = compileClientPolicy(*spec.Clients, r.trust, r.tls.clients)
	}

	return policy
}

// newTLSConfig returns the configuration of a listener.
func (p *Proxy) newTLSConfig(protocols ...string) *tls.Config {
	// The address of a QUIC handshake may be forged, so it causes no question. Browsers make their first visit by TCP.
	isQUIC := slices.Contains(protocols, http3.NextProtoH3)

	config := p.newDefaultTLSConfig(protocols)
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		hello.Context().Value(clientQueueKey{}).(*clientQueue).take(handshakeUnits)

		// This precedes the policy, because a new domain gets the policy of its route.
		if !isQUIC {
			p.holdHandshake(hello)
		}

		policy := api.Deref(p.table.Load().findTLSRoute(hello.ServerName)).tls
		if policy.minVersion <= config.MinVersion && policy.clients == nil {
			return nil, nil // the default configuration applies
		}

		strict := p.newDefaultTLSConfig(protocols)
		strict.MinVersion = policy.minVersion

		if policy.clients != nil {
			policy.clients.configure(strict)
		}

		return strict, nil
	}

	return config
}

// newDefaultTLSConfig returns the configuration for routes without requirements.
func (p *Proxy) newDefaultTLSConfig(protocols []string) *tls.Config {
	return &tls.Config{
		MinVersion:   tls.VersionTLS12,
		CipherSuites: aeadSuites,
		NextProtos:   protocols,
		// Without a certificate, the client gets the alert "unrecognized name".
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			t := p.table.Load()
			return t.findCertificate(strings.ToLower(cmp.Or(hello.ServerName, t.defaultHost))), nil
		},
	}
}

// findTLSRoute returns the route that serves HTTPS for a server name, or nil.
func (t *table) findTLSRoute(serverName string) *route {
	if len(serverName) > maxNameLength {
		return nil
	}

	if r := t.findRoute(strings.ToLower(serverName)); r != nil && r.source.Effective.HTTP != api.HTTPOnly {
		return r
	}

	return nil
}

// checkConnection refuses a request on a TLS connection that was opened for another route, or before the route got
// its requirements. The handshake is not enough, because connections stay open when routes change.
func checkConnection(w http.ResponseWriter, req *request, r *route) *failure {
	state := req.in.TLS
	if state == nil {
		return nil
	}

	policy := r.tls

	// With a default host, clients that send no server name (SNI) are routed by their Host header. Routes with client
	// certificates are excluded, because the handshake could not know that it had to ask for one.
	serverName := state.ServerName
	if serverName == "" && req.table.defaultHost != "" && policy.clients == nil {
		serverName = req.host
	}

	// Browsers reuse a connection for all hosts of its certificate.
	if req.table.findTLSRoute(serverName) != r {
		return errMisdirected
	}

	if state.Version >= policy.minVersion && !policy.clients.isOutdated(state, req.start) {
		return nil
	}

	// The client must use a new connection for its next request.
	if req.in.ProtoMajor < 3 {
		w.Header().Set("Connection", "close") // GOAWAY in HTTP/2
	} else {
		// quic-go cannot send GOAWAY on one connection. The delay lets the response arrive.
		connection := req.in.Context().Value(connectionKey{}).(*limit.Connection)
		time.AfterFunc(quicCloseDelay, connection.Abort)
	}

	return errMisdirected
}
