//go:build linux

package client

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// startEchoServer returns the address of a server that answers with the body of the request, and its CA.
func startEchoServer(t *testing.T) (address string, caPEM []byte) {
	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	identity, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"})
	if err != nil {
		t.Fatal(err)
	}

	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = w.Write(body)
	}))
	server.Listener = tls.NewListener(server.Listener, identity.ServerTLS())
	server.Start()
	t.Cleanup(server.Close)

	return server.Listener.Addr().String(), ca.PEM()
}

// TestThroughSSH uses OpenSSH, with the restricted key of the guide.
func TestThroughSSH(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("ssh", "unshare"))

	guide, err := os.ReadFile(testkit.Path("docs/guides/login.md"))
	if err != nil {
		t.Fatal(err)
	}

	server, ca := startEchoServer(t)
	options := regexp.MustCompile(`restrict,\S+`).FindString(string(guide))
	sshd := installed.UseSSH(t, strings.ReplaceAll(options, "127.0.0.1:7443", server))
	good := "ssh://nobody@alias/" + server

	connect := func(t *testing.T, ca []byte, addresses ...string) *Client {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(ca)

		c, err := New(Config{Addresses: addresses, TLS: &tls.Config{RootCAs: roots}})
		if err != nil {
			t.Fatal(err)
		}

		t.Cleanup(c.Close)

		return c
	}

	echo := func(t *testing.T, c *Client) error {
		sent := bytes.Repeat([]byte(rand.Text()), 200_000)

		resp, err := c.Do(t.Context(), Request{Method: http.MethodPost, Path: "/", Body: sent})
		if err != nil {
			return err
		}
		defer resp.Body.Close()

		got, err := io.ReadAll(resp.Body)
		if !bytes.Equal(got, sent) {
			t.Errorf("got %d bytes, want the %d that were sent", len(got), len(sent))
		}

		return err
	}

	t.Run("commands share one login", func(t *testing.T) {
		for range 3 {
			if err := echo(t, connect(t, ca, good)); err != nil {
				t.Fatal(err)
			}
		}

		if got := sshd.CountConnections(); got != 1 {
			t.Errorf("got %d connections, want 1", got)
		}
	})

	t.Run("a lost connection is replaced", func(t *testing.T) {
		c := connect(t, ca, good)

		for range 2 {
			if err := echo(t, c); err != nil {
				t.Fatal(err)
			}

			sshd.Disconnect(t)
		}
	})

	t.Run("a refused login is not repeated", func(t *testing.T) {
		before := sshd.CountConnections()
		c := connect(t, ca, "ssh://stranger@alias")

		for range 2 {
			if err := echo(t, c); !api.Is(err, api.Denied) || strings.Count(err.Error(), "cannot reach") != 1 {
				t.Errorf("got %v, want one denial", err)
			}
		}

		if got := sshd.CountConnections() - before; got != 1 {
			t.Errorf("got %d connections, want 1", got)
		}
	})

	t.Run("refused forwarding names the way out", func(t *testing.T) {
		err := echo(t, connect(t, ca, "ssh://nobody@alias"))
		if !api.Is(err, api.Unready) || !strings.Contains(err.Error(), "AllowTcpForwarding") {
			t.Errorf("got %v, want advice about sshd", err)
		}
	})

	t.Run("failover", func(t *testing.T) {
		if err := echo(t, connect(t, ca, "ssh://stranger@alias", "ssh://nobody@alias", good)); err != nil {
			t.Error(err)
		}
	})

	t.Run("the CA is checked", func(t *testing.T) {
		_, other := startEchoServer(t)
		if err := echo(t, connect(t, other, good)); !api.Is(err, api.Denied) {
			t.Errorf("got %v, want a denial", err)
		}

		pin, _ := pki.ReadPin(ca)
		if got, err := connect(t, nil, good).FetchCA(t.Context(), pin); !bytes.Equal(got, ca) {
			t.Errorf("got %q, %v, want the CA", got, err)
		}
	})
}
