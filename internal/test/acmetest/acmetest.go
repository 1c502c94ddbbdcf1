// Package acmetest runs Pebble, the ACME authority that Let's Encrypt provides for tests, with its
// own DNS server. It validates challenges for real, and contacts only the addresses that a test sets.
// rules.go adds what real authorities refuse and Pebble accepts.
package acmetest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"
	"github.com/miekg/dns"
)

// Endpoint is the first element of the path of a request to the authority.
type Endpoint string

// Endpoints that tests count or intercept.
const (
	NewAccount Endpoint = "sign-me-up"
	NewOrder   Endpoint = "order-plz"
	Challenge  Endpoint = "chalZ"
	Finalize   Endpoint = "finalize-order"
)

// The external account binding that the authority accepts.
const (
	KeyID   = "test"
	HMACKey = "dGhlIGtleSBvZiBhbiBhY2NvdW50IGluIHRlc3RzIG9ubHk"
)

// Config configures an authority.
type Config struct {
	Address         string // IP address on which it listens
	HTTPPort        int    // port at which it validates challenges
	RequiresBinding bool   // accounts need KeyID and HMACKey
	NameServer      string // ip:port of the server that it asks for TXT records
	HasRateLimits   bool   // those of Let's Encrypt for orders and certificates; they never refill
}

// Authority is a running ACME authority.
type Authority struct {
	Directory string         // URL
	CA        string         // certificate of the directory as PEM
	Roots     *x509.CertPool // verify the certificates that it issues

	store      *db.MemoryStore
	pebble     http.Handler
	nameServer string
	rules      *rules

	mu             sync.Mutex
	addresses      map[string][]string // by fully qualified host
	counts         map[Endpoint]int
	intercepts     map[Endpoint]http.HandlerFunc // each for the next request
	authorizations map[string]bool               // set of the IDs that clients have read
}

// Start runs an authority until the end of the test.
func Start(t testing.TB, cfg Config) *Authority {
	t.Helper()

	// Pebble has no other way to turn off its random delays and refusals.
	os.Setenv("PEBBLE_VA_NOSLEEP", "1")      //nolint:usetesting // parallel tests cannot call t.Setenv
	os.Setenv("PEBBLE_WFE_NONCEREJECT", "0") //nolint:usetesting // parallel tests cannot call t.Setenv
	os.Setenv("PEBBLE_AUTHZREUSE", "0")      //nolint:usetesting // parallel tests cannot call t.Setenv

	a := &Authority{
		Roots:          x509.NewCertPool(),
		store:          db.NewMemoryStore(),
		nameServer:     cfg.NameServer,
		rules:          newRules(cfg),
		authorizations: map[string]bool{},
		addresses:      map[string][]string{},
		counts:         map[Endpoint]int{},
		intercepts:     map[Endpoint]http.HandlerFunc{},
	}
	if err := a.store.AddExternalAccountKeyByID(KeyID, HMACKey); err != nil {
		t.Fatal(err)
	}

	a.startPebble(t, cfg)
	a.startDirectory(t, cfg.Address)

	return a
}

// startPebble creates the parts of Pebble, and starts the DNS server that they use.
func (a *Authority) startPebble(t testing.TB, cfg Config) {
	resolver := listen(t, "127.0.0.1")
	go func() { _ = dns.ActivateAndServe(resolver, nil, dns.HandlerFunc(a.serveDNS)) }() // ends with the listener

	quiet := log.New(io.Discard, "", 0)

	// The issuer has no OCSP responder, no alternate roots and a chain length of 1. Both true arguments select Pebble's
	// strict mode. The later zeros are the port for TLS challenges and the Retry-After times.
	issuer := ca.New(quiet, a.store, "", "ecdsa", 0, 1, map[string]ca.Profile{
		"default": {ValidityPeriod: 90 * 24 * 3600},
	})
	validator := va.New(quiet, cfg.HTTPPort, 0, true, resolver.Addr().String(), a.store)
	front := wfe.New(quiet, a.store, validator, issuer, []string{"pebble.test"}, true, cfg.RequiresBinding, 0, 0)
	handler := front.Handler()

	// Pebble locks its store and an authorization in one order for a new order, and in the other when it shows an
	// authorization. Two such requests at once can deadlock, so it gets one at a time.
	var serving sync.Mutex

	a.pebble = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		serving.Lock()
		defer serving.Unlock()

		handler.ServeHTTP(w, r)
	})
	a.Roots.AddCert(issuer.GetRootCert(0).Cert)
}

// startDirectory serves the API of the authority by HTTPS at an IP address.
func (a *Authority) startDirectory(t testing.TB, address string) {
	certificate := newCertificate(t, address)
	listener := tls.NewListener(listen(t, address), &tls.Config{Certificates: []tls.Certificate{certificate}})
	server := &http.Server{Handler: a, ErrorLog: log.New(io.Discard, "", 0)}

	go func() { _ = server.Serve(listener) }() // ends with Close
	t.Cleanup(func() { server.Close() })

	a.Directory = "https://" + listener.Addr().String() + wfe.DirectoryPath
	a.CA = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Certificate[0]}))
}

// listen listens on a free TCP port of an IP address until the end of the test.
func listen(t testing.TB, address string) net.Listener {
	l, err := net.Listen("tcp", net.JoinHostPort(address, "0"))
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { l.Close() })

	return l
}

// newCertificate returns a self-signed certificate for an IP address.
func newCertificate(t testing.TB, address string) tls.Certificate {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{
		IPAddresses: []net.IP{net.ParseIP(address)},
		NotBefore:   time.Now().Add(-time.Hour),
		NotAfter:    time.Now().Add(24 * time.Hour),
	}

	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}

	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// SetAddresses sets the IPv4 addresses of a host. Pebble validates a challenge three times, and
// gets the addresses in turn.
func (a *Authority) SetAddresses(host string, addresses ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.addresses[dns.Fqdn(host)] = addresses
}

// serveDNS answers a query with the next address of the host, see SetAddresses, or with the TXT records of the name
// server.
func (a *Authority) serveDNS(w dns.ResponseWriter, query *dns.Msg) {
	reply := new(dns.Msg).SetReply(query)

	q := query.Question[0]
	if q.Qtype == dns.TypeTXT {
		reply.Answer, _ = LookUpTXT(a.nameServer, q.Name) // Pebble reports missing records
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	if all := a.addresses[q.Name]; q.Qtype == dns.TypeA && len(all) > 0 {
		reply.Answer = []dns.RR{
			&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.ParseIP(all[0])},
		}
		a.addresses[q.Name] = slices.Concat(all[1:], all[:1])
	}

	_ = w.WriteMsg(reply) // Pebble reports a missing answer
}

// ServeHTTP counts a request and passes it to Pebble, unless a test intercepts it.
func (a *Authority) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	endpoint := Endpoint(strings.Split(r.URL.Path, "/")[1])

	a.mu.Lock()
	a.counts[endpoint]++
	serve := a.intercepts[endpoint]
	delete(a.intercepts, endpoint)

	if id, ok := strings.CutPrefix(r.URL.Path, "/authZ/"); ok {
		a.authorizations[id] = true
	}

	a.mu.Unlock()

	if serve == nil {
		serve = a.pebble.ServeHTTP
	}

	if refusal := a.rules.check(endpoint, r); refusal != nil {
		serve = refusal.ServeHTTP
	}

	serve(w, r)
}

// Count returns the number of requests to an endpoint.
func (a *Authority) Count(e Endpoint) int {
	a.mu.Lock()
	defer a.mu.Unlock()

	return a.counts[e]
}

// ExpireValidations makes the next order validate all its hosts. Otherwise Pebble skips one in a hundred that
// were valid before. No order may be in progress.
func (a *Authority) ExpireValidations() {
	a.mu.Lock()
	defer a.mu.Unlock()

	for id := range a.authorizations {
		authz := a.store.GetAuthorizationByID(id)
		authz.Lock()
		authz.ExpiresDate = time.Time{}
		authz.Unlock()
	}
}

// intercept lets serve handle the next request to an endpoint.
func (a *Authority) intercept(e Endpoint, serve http.HandlerFunc) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.intercepts[e] = serve
}

// DropResponse carries out the next request to an endpoint, closes the channel, and never responds.
func (a *Authority) DropResponse(e Endpoint) <-chan struct{} {
	done := make(chan struct{})
	a.intercept(e, func(_ http.ResponseWriter, r *http.Request) {
		a.pebble.ServeHTTP(httptest.NewRecorder(), r)
		close(done)
		<-r.Context().Done()
	})

	return done
}

// LimitNextOrder refuses the next order with a rate limit that lasts for d.
func (a *Authority) LimitNextOrder(d time.Duration) {
	a.intercept(NewOrder, newRateLimit(d, "too many certificates").ServeHTTP)
}

// SuggestRenewal makes the authority suggest to renew a certificate in the two seconds after start.
func (a *Authority) SuggestRenewal(leaf *x509.Certificate, start time.Time) error {
	return a.store.SetARIResponse(leaf.SerialNumber, fmt.Sprintf(`{"suggestedWindow":{"start":%q,"end":%q}}`,
		start.Format(time.RFC3339), start.Add(2*time.Second).Format(time.RFC3339)))
}
