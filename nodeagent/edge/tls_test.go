//go:build linux

package edge

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// authority is a certificate authority, or a certificate that it has issued.
type authority struct{ tls.Certificate }

func newAuthority() authority { return authority{}.sign(&x509.Certificate{IsCA: true}) }

// issue returns a certificate for clients and servers.
func (a authority) issue(name string) tls.Certificate {
	return a.sign(&x509.Certificate{DNSNames: []string{name}}).Certificate
}

// sign completes a template. The zero authority lets it sign itself.
func (a authority) sign(template *x509.Certificate) authority {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template.Subject = pkix.Name{CommonName: rand.Text()}
	template.NotAfter = time.Now().Add(time.Hour)
	template.BasicConstraintsValid = true

	signer := a.Certificate
	if signer.Leaf == nil {
		signer = tls.Certificate{Leaf: template, PrivateKey: key}
	}

	der := must(x509.CreateCertificate(rand.Reader, template, signer.Leaf, key.Public(), signer.PrivateKey))

	return authority{tls.Certificate{
		Certificate: append([][]byte{der}, signer.Certificate...),
		PrivateKey:  key,
		Leaf:        must(x509.ParseCertificate(der)),
	}}
}

// trust makes the authorities those of the reference trust/ca.crt of a route. Without any, it is missing.
func (f *fixture) trust(route string, all ...authority) {
	trusted := api.Trust{Version: rand.Text(), CAs: map[string]string{}}
	for _, a := range all {
		trusted.CAs["trust/ca.crt"] += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.Leaf.Raw}))
	}

	if f.state.Trust == nil {
		f.state.Trust = map[string]api.Trust{}
	}

	f.state.Trust["team/"+route] = trusted
	f.proxy.Update(f.state)
}

// useCertificate makes new connections that show a certificate, whichever authorities the edge names.
func (f *fixture) useCertificate(certificate *tls.Certificate) {
	f.useTLS(&tls.Config{
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate, nil },
	})
}

func encodeClientCert(c tls.Certificate) string {
	return ":" + base64.StdEncoding.EncodeToString(c.Leaf.Raw) + ":"
}

const (
	requiresClients = `"service": "web", "tls": {"clients": {"ca": "trust/ca.crt"}}`
	asksClients     = `"service": "web", "tls": {"clients": {"ca": "trust/ca.crt", "optional": true}}`
	forgedIdentity  = " | Client-Cert: :AA==: | Client_cert: :AA==: | Client-Cert-Chain: :AA==: | Ssl-Client-Verify: SUCCESS"
	noForgedRest    = " | Got-Client_cert: | Got-Client-Cert-Chain: | Got-Ssl-Client-Verify:"
)

func TestClientCertificates(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		partners := newAuthority()
		ann := partners.sign(&x509.Certificate{IsCA: true}).issue("ann")

		f.startService("web", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Vary", r.Header.Get("Want-Vary"))
			echo(w, r)
		})
		f.setRoute("shop", requiresClients)
		f.setRoute("either", asksClients)
		f.setRoute("open", `"service": "web"`)
		f.setEdge(api.Edge{DefaultHost: "shop.test"})
		f.expect("GET / -> 503 | Clusterd-Error: trust_missing", "GET https://either.test/ -> 503")

		f.trust("shop", newAuthority(), partners)
		f.trust("either", partners)
		f.useCertificate(&ann)
		f.expect(
			"GET /"+forgedIdentity+" -> 200 | Got-Client-Cert: "+encodeClientCert(ann)+noForgedRest,
			"GET / | Want-Vary: Origin, client-cert -> 200 | Vary: *",
			"GET https://either.test/ -> 200 | Got-Client-Cert: "+encodeClientCert(ann),
			"GET https://open.test/"+forgedIdentity+" -> 200 | Got-Client-Cert: | Got-Client_cert:",
			"GET https://either.test/ | Host: shop.test -> 421",
		)

		f.useCertificate(&tls.Certificate{})
		f.expect(
			"GET / -> none",
			"GET https://either.test/"+forgedIdentity+" -> 200 | Got-Client-Cert:"+noForgedRest,
			"GET https://open.test/ | Host: shop.test -> 421",
			"GET https://127.0.0.1/ | Host: shop.test -> 421",
			"GET https://127.0.0.1/ | Host: either.test -> 421",
			"GET https://127.0.0.1/ | Host: open.test -> 200",
		)

		f.useCertificate(new(newAuthority().issue("mallory")))
		f.expect("GET / -> none", "GET https://either.test/ -> none")
	})
}

func TestClientCertificatesCannotBeSkippedWithoutTLS(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.setRoute("shop", requiresClients)
	f.setRoute("strict", requiresClients+`, "http": "redirect"`)
	f.trust("shop", newAuthority())
	f.trust("strict", newAuthority())
	f.setEdge(api.Edge{TrustedProxies: []string{"127.0.0.1"}})
	f.expect(
		"GET http://shop.test/"+forgedIdentity+" -> 403 | Clusterd-Error: certificate_required",
		"GET http://strict.test/ -> 308",
		"GET http://strict.test/ | X-Forwarded-Proto: https"+forgedIdentity+" -> 403",
	)
}

func TestOpenConnectionsFollowTheRequirementsOfTheirRoute(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		old := newAuthority()
		next := newAuthority()

		// A slow machine may have closed the connection already.
		wantRefusal := func(change string) {
			if got := f.send("GET /").Get("Status"); got != "421" && got != "none" {
				t.Errorf("after %s, an open connection gets the status %s, want 421", change, got)
			}
		}

		f.startService("web", echo)
		f.expect("GET / -> 200")
		f.trust("shop", old)
		f.setRoute("shop", requiresClients)
		wantRefusal("tls.clients")

		f.useCertificate(new(old.issue("ann")))
		f.expect("GET / -> 200")
		f.trust("shop", next, old)
		f.expect("GET / -> 200")
		f.trust("shop", next)
		wantRefusal("the removal of its authority")
		testkit.Eventually(t, "the client needs a new connection", func() bool {
			return f.send("GET /").Get("Status") == "none"
		})
	})
}

func TestExpiredClientCertificateEndsItsConnection(t *testing.T) {
	f := start(t)
	partners := newAuthority()
	f.setRoute("shop", requiresClients)
	f.trust("shop", partners)

	chain := []*x509.Certificate{partners.issue("ann").Leaf, partners.Leaf}
	state := &tls.ConnectionState{PeerCertificates: chain[:1], VerifiedChains: [][]*x509.Certificate{chain}}
	policy := f.proxy.table.Load().findRoute("shop.test").tls.clients

	if policy.isOutdated(state, time.Now()) || !policy.isOutdated(state, time.Now().Add(2*time.Hour)) {
		t.Error("want a connection to be outdated exactly when its certificate has expired")
	}
}

// anySession offers the last session to every server name, as an attacker would.
type anySession struct{ tls.ClientSessionCache }

func (c anySession) Get(string) (*tls.ClientSessionState, bool) { return c.ClientSessionCache.Get("") }
func (c anySession) Put(_ string, s *tls.ClientSessionState)    { c.ClientSessionCache.Put("", s) }

func TestSessionsAreResumedOnlyAtTheirRouteWithItsAuthorities(t *testing.T) {
	t.Parallel()

	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			f := start(t)
			partners := newAuthority()
			f.startService("web", echo)

			for _, route := range []string{"shop", "other"} {
				f.setRoute(route, requiresClients)
				f.trust(route, partners)
			}

			f.useTLS(&tls.Config{
				MaxVersion:         version,
				Certificates:       []tls.Certificate{partners.issue("ann")},
				ClientSessionCache: anySession{tls.NewLRUClientSessionCache(1)},
			})

			wantResumed := func(host string, want bool) {
				t.Helper()

				req := must(http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+host, nil))
				req.Close = true
				resp := must(f.client.Do(req))
				resp.Body.Close()

				if resp.TLS.DidResume != want || resp.Header.Get("Got-Client-Cert") == "" {
					t.Errorf("%s: resumed is %t with the headers %v, want %t and a certificate",
						host, resp.TLS.DidResume, resp.Header, want)
				}
			}

			wantResumed("shop.test", false)
			f.setRoute("shop", requiresClients+`, "http": "redirect"`)
			wantResumed("shop.test", true)
			wantResumed("other.test", false)
			f.trust("other", partners, newAuthority())
			wantResumed("other.test", false)
		})
	}
}

func TestVersionsAndCipherSuites(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.setRoute("shop", `"service": "web"`)
	f.setEdge(api.Edge{DefaultHost: "shop.test"})

	f.useTLS(&tls.Config{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA,
	}})
	f.expect("GET / -> none")

	f.useTLS(&tls.Config{MaxVersion: tls.VersionTLS12})
	f.expect("GET / -> 200")
	f.setRoute("shop", `"service": "web", "tls": {"min_version": "1.3"}`)
	f.expect("GET / -> 421", "GET / -> none", "GET https://127.0.0.1/ | Host: shop.test -> 421")

	f.useTLS(&tls.Config{})
	f.expect("GET / -> 200", "GET https://127.0.0.1/ | Host: shop.test -> 200")
}

func TestHSTSIsSentOnlyIfDeclared(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.setRoute("open", `"service": "web"`)
	f.setRoute("shop", `"tls": {"hsts": "24h"}, "paths": {"/a": {"service": "web"},
		"/b": {"service": "web", "response_headers": {"set": {"Strict-Transport-Security": "max-age=1; preload"}}}}`)
	f.expect(
		"GET https://open.test/ -> 200 | Strict-Transport-Security:",
		"GET /a -> 200 | Strict-Transport-Security: max-age=86400",
		"GET /b -> 200 | Strict-Transport-Security: max-age=1; preload",
		"GET /c -> 404 | Strict-Transport-Security: max-age=86400",
		"GET http://shop.test/a -> 200 | Strict-Transport-Security:",
	)
}

func TestClientsWithoutAServerName(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.startService("web", echo)
		f.setRoute("other", `"service": "web"`)
		f.expect("GET https://127.0.0.1/ | Host: shop.test -> none")

		f.setEdge(api.Edge{DefaultHost: "other.test"})
		f.useTLS(&tls.Config{VerifyConnection: func(state tls.ConnectionState) error {
			if got := state.PeerCertificates[0].DNSNames; !slices.Equal(got, []string{"other.test"}) {
				t.Errorf("got a certificate for %v, want that of the default host", got)
			}

			return nil
		}})
		f.expect(
			"GET https://127.0.0.1/ | Host: shop.test -> 200 | Got-Host: shop.test",
			"GET https://127.0.0.1/healthz -> 200",
			"GET https://unknown.test/ | Host: shop.test -> none",
		)
	})
}
