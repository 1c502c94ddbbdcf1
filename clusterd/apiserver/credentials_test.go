package apiserver

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestInvalidCredentials checks that invalid, expired and unsuitable credentials are rejected with
// an error that explains the reason, and that such requests change nothing.
func TestInvalidCredentials(t *testing.T) {
	t.Parallel()
	c := startTLS(t, Config{})
	ctx := t.Context()
	join := func(tok pki.JoinToken, name string) *pki.Identity {
		t.Helper()

		res, err := pki.Join(ctx, c.addr, tok, pki.JoinRequest{Name: name, Address: "10.0.0.1:7946"})
		if err != nil {
			t.Fatal(err)
		}

		return res.Identity
	}
	tok := c.token(t, api.TokenSpec{MaxUses: 9})
	member := join(tok, "w1")
	deleted := join(tok, "w2")

	if err := client.Of(c.system, api.Nodes).Delete(ctx, "", "w2", ""); err != nil {
		t.Fatal(err)
	}

	put(t, c.Server, "/v1/servers/s1", `{"spec":{"address":"10.0.0.1:7443"}}`, 201)
	w1 := pki.ID{Role: pki.Node, Name: "w1"}
	other := must(pki.NewCA("test"))(t)
	// A node of another cluster, which accepts the servers of this one.
	foreign := newIdentity(t, other, 0, w1).ClientTLS()
	foreign.VerifyConnection = member.ClientTLS().VerifyConnection
	user := pki.NewUserToken()
	expired := pki.NewUserToken()
	unknown := pki.NewUserToken()

	for u, ends := range map[pki.UserToken]time.Time{user: {}, expired: time.Now().Add(-time.Minute)} {
		must(client.Of(c.system, api.Tokens).Create(ctx, &api.Token{
			Meta: api.Meta{Name: u.ID},
			Spec: api.TokenSpec{Roles: []string{api.RoleAdmin}, Hash: u.Hash(), ExpiresAt: ends},
		}))(t)
	}

	for name, tc := range map[string]struct {
		token string
		conf  *tls.Config
		code  api.Code
		want  string
	}{
		"no credentials": {"", nil, api.Unauthenticated, "no token: send the header Authorization"},
		"a join token as a bearer token": {
			tok.Reveal(),
			nil,
			api.Unauthenticated,
			"this is a join token (CJ1.…); a user token starts with ct_",
		},
		"the secret of a join token": {
			pki.UserToken{ID: tok.ID, Secret: tok.Secret}.Reveal(),
			nil,
			api.Unauthenticated,
			"this is a join token",
		},
		"a token that has expired": {expired.Reveal(), nil, api.Unauthenticated, "the token expired on"},
		"a token of another cluster": {
			unknown.Reveal(),
			nil,
			api.Unauthenticated,
			"it was revoked, mistyped, or belongs to another cluster",
		},
		"ID and secret of different tokens": {
			pki.UserToken{ID: user.ID, Secret: expired.Secret}.Reveal(),
			nil,
			api.Unauthenticated,
			"it was revoked, mistyped, or belongs to another cluster",
		},
		"a deleted node": {
			"",
			deleted.ClientTLS(),
			api.Unauthenticated,
			"node w2 was deleted: join it again with a new token",
		},
		"a deleted node with a valid token": {
			user.Reveal(),
			deleted.ClientTLS(),
			api.Unauthenticated,
			"node w2 was deleted: join it again with a new token",
		},
		"a node that never joined": {
			"",
			newIdentity(t, c.ca, 0, pki.ID{Role: pki.Node, Name: "w9"}).ClientTLS(),
			api.Unauthenticated,
			"node w9 was deleted",
		},
		"a server that never joined": {
			"",
			newIdentity(t, c.ca, 0, pki.ID{Role: pki.Server, Name: "w1"}).ClientTLS(),
			api.Unauthenticated,
			"server w1 was deleted",
		},
		"a server as a node": {
			"",
			newIdentity(t, c.ca, 0, pki.ID{Role: pki.Server, Name: "s1"}).ClientTLS(),
			api.Denied,
			"server:s1 may not write the status of nodes",
		},
		"the node itself": {"", member.ClientTLS(), 0, ""},
		"a certificate that has expired": {
			"",
			newIdentity(t, c.ca, time.Nanosecond, w1).ClientTLS(),
			api.Unready,
			"rejected this machine's certificate (tls: expired certificate)",
		},
		"a certificate of another cluster": {
			"",
			foreign,
			api.Unready,
			"rejected this machine's certificate (tls: unknown certificate authority)",
		},
		"a client of another cluster": {
			"",
			newIdentity(t, other, 0, w1).ClientTLS(),
			api.Unready,
			"does not belong to a server of this cluster",
		},
	} {
		t.Run(name, func(t *testing.T) {
			cl := c.client(t, tc.token, tc.conf)
			status := api.NodeStatus{Address: "10.9.9.9"}
			if tc.code == 0 {
				status.Address = "10.0.0.1"
			}

			// With TLS 1.3, the client has finished the handshake before the server verifies its
			// certificate. So the client may see a closed connection instead of the reason.
			var err error

			testkit.EventuallyNoError(t, "the client gets the reason "+tc.want, func() error {
				err = cl.Call(ctx, http.MethodPut, "/v1/nodes/w1/status", nil, api.Node{Status: status}, nil)
				if api.Is(err, api.Unready) && !strings.Contains(err.Error(), tc.want) {
					return err
				}

				return nil
			})

			lacksReason := err != nil && !strings.Contains(err.Error(), tc.want)
			if api.CodeOf(err) != tc.code || lacksReason {
				t.Errorf("got %v, want code %d and %q", err, tc.code, tc.want)
			}
		})
	}

	if got := must(client.Of(c.system, api.Nodes).Get(ctx, "", "w1"))(t); got.Status.Address != "10.0.0.1" {
		t.Errorf("the address of w1 is %q, but a rejected request must not change it", got.Status.Address)
	}
}

// newIdentity returns an identity whose certificate is valid for life; 0 means the default.
func newIdentity(t *testing.T, ca *pki.CA, life time.Duration, id pki.ID) *pki.Identity {
	t.Helper()
	ca.Lifetime = life
	defer func() { ca.Lifetime = 0 }()

	return must(ca.NewIdentity(id))(t)
}

// TestInvalidServers checks that clients send neither a token nor a request to a machine that has
// the address of a server, but no valid server certificate.
func TestInvalidServers(t *testing.T) {
	t.Parallel()
	ca := must(pki.NewCA("test"))(t)
	other := must(pki.NewCA("test"))(t)
	w1 := pki.ID{Role: pki.Node, Name: "w1"}
	s1 := pki.ID{Role: pki.Server, Name: "s1"}
	agent := newIdentity(t, ca, 0, w1)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca.PEM())

	for name, id := range map[string]*pki.Identity{
		"a server of another cluster": newIdentity(t, other, 0, s1),
		"a node":                      newIdentity(t, ca, 0, pki.ID{Role: pki.Node, Name: "w2"}),
		"the node itself":             agent,
		"an expired certificate":      newIdentity(t, ca, time.Nanosecond, s1),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // clients retry for a while

			srv := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				t.Errorf("the client sent %s %s with the credentials %q",
					r.Method, r.URL, r.Header.Get("Authorization"))
			}))
			srv.TLS = id.ServerTLS()
			srv.Config.ErrorLog = log.New(io.Discard, "", 0)
			srv.StartTLS()
			defer srv.Close()

			for _, cfg := range []client.Config{
				{TLS: agent.ClientTLS()},
				{TLS: &tls.Config{RootCAs: roots}, Token: pki.NewUserToken().Reveal()},
			} {
				cfg.Addresses = []string{srv.URL}
				cl := must(client.New(cfg))(t)
				defer cl.Close()

				want := "does not belong to a server of this cluster"

				switch {
				case cfg.Token == "":
				case name == "an expired certificate":
					want = "is not valid now: check the clocks"
				default:
					want = "is not signed by this cluster's CA"
				}

				// On a busy machine, a handshake can time out instead.
				testkit.EventuallyNoError(t, "the error contains "+want, func() error {
					err := cl.Call(t.Context(), http.MethodGet, "/v1/nodes", nil, nil, nil)
					if err == nil {
						t.Fatalf("the request succeeded, want %q", want)
					}

					if !strings.Contains(err.Error(), want) {
						return err
					}

					return nil
				})
			}
		})
	}
}

// TestBearerTokens checks requests with valid and invalid user tokens.
func TestBearerTokens(t *testing.T) {
	c := startTLS(t, Config{})
	ctx := t.Context()
	issue := func(spec api.TokenSpec) pki.UserToken {
		u := pki.NewUserToken()
		spec.Hash = u.Hash()
		must(client.Of(c.system, api.Tokens).Create(ctx, &api.Token{Meta: api.Meta{Name: u.ID}, Spec: spec}))(t)

		return u
	}

	good := issue(api.TokenSpec{Roles: []string{api.RoleAdmin}})
	a := must(client.Of(c.client(t, good.Reveal(), nil), api.Apps).Create(ctx, newApp("web")))(t)
	if !strings.HasPrefix(a.Meta.WrittenBy, "user:"+good.ID) {
		t.Errorf("the app was written by %s, want the user of the token", a.Meta.WrittenBy)
	}

	wrong := good
	wrong.Secret = strings.Repeat("0", len(good.Secret))
	expired := issue(api.TokenSpec{Roles: []string{api.RoleAdmin}, ExpiresAt: time.Now().Add(-time.Minute)})
	join := issue(api.TokenSpec{Role: api.RoleNode})

	for name, tc := range map[string]struct{ token, want string }{
		"no token":     {"", "no token: send the header"},
		"malformed":    {"nonsense", "it does not start with ct_"},
		"wrong secret": {wrong.Reveal(), "the token is not valid"},
		"unknown":      {pki.NewUserToken().Reveal(), "the token is not valid"},
		"expired":      {expired.Reveal(), "the token expired on"},
		"join token":   {join.Reveal(), "this is a join token"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := client.Of(c.client(t, tc.token, nil), api.Apps).Get(ctx, "default", "web")
			wantError(t, err, api.Unauthenticated, tc.want)

			if err != nil && len(tc.token) > 20 && strings.Contains(err.Error(), tc.token[len(tc.token)-20:]) {
				t.Errorf("the error contains the secret: %v", err)
			}
		})
	}

	if err := client.Of(c.system, api.Tokens).Delete(ctx, "", good.ID, ""); err != nil {
		t.Fatal(err)
	}

	_, err := client.Of(c.client(t, good.Reveal(), nil), api.Apps).Get(ctx, "default", "web")
	wantCode(t, err, api.Unauthenticated)
}
