package client

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	testkit.Main(m)
}

// TestRedirectIsNotFollowed checks that the token is not sent to the target of a redirect,
// not even to the same host without TLS.
func TestRedirectIsNotFollowed(t *testing.T) {
	followed := false
	plain := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { followed = true }))
	defer plain.Close()

	srv := httptest.NewTLSServer(http.RedirectHandler(plain.URL, http.StatusTemporaryRedirect))
	defer srv.Close()

	roots := x509.NewCertPool()
	roots.AddCert(srv.Certificate())

	c, err := New(Config{Addresses: []string{srv.URL}, Token: "ct_a_b", TLS: &tls.Config{RootCAs: roots}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	if resp, err := c.Do(t.Context(), Request{Method: "GET", Path: "/v1/apps"}); err == nil || followed {
		t.Errorf("got %v (%v), redirect followed: %t; want an error and false", resp, err, followed)
	}
}

// TestTooLargeObjectIsNotSent checks that the client rejects a too large object without a
// request.
func TestTooLargeObjectIsNotSent(t *testing.T) {
	requests := 0
	s := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests++ }))
	defer s.Close()

	c, err := New(Config{Addresses: []string{s.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	app := &api.App{Meta: api.Meta{Namespace: "default", Name: "web"}}
	app.Spec.Env = map[string]string{"A": strings.Repeat("x", api.MaxRequest)}

	_, err = Of(c, api.Apps).Create(t.Context(), app)
	if !api.Is(err, api.TooLarge) || !strings.Contains(err.Error(), "apps/web") || requests > 0 {
		t.Errorf("got %d requests and %v, want none and that apps/web is too large", requests, err)
	}
}

// TestUnreachableServersAreListed checks that the error names all servers that were tried.
func TestUnreachableServersAreListed(t *testing.T) {
	var all []string
	for range 3 {
		all = append(all, "https://"+testkit.FreeAddress(t))
	}

	c, err := New(Config{Addresses: all})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	_, err = c.Do(t.Context(), Request{Method: http.MethodGet, Path: "/v1/nodes"})
	if !api.Is(err, api.Unready) {
		t.Fatalf("got %v, want a transient error", err)
	}

	for _, at := range all {
		if !strings.Contains(err.Error(), at) {
			t.Errorf("the error does not name %s: %v", at, err)
		}
	}
}
