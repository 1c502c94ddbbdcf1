package apiserver

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"iter"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// useTestCA makes s accept client certificates from the CA that it returns.
func useTestCA(t *testing.T, s *Server) *pki.CA {
	t.Helper()

	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	ca.Lifetime = time.Hour
	s.authenticator.peer = func(cs *tls.ConnectionState) (string, string, bool) {
		role, name, ok := pki.IdentifyPeer(cs)
		return string(role), name, ok
	}

	return ca
}

// newTLSState returns the state of a connection whose client has a new certificate for id.
func newTLSState(t *testing.T, ca *pki.CA, id pki.ID) *tls.ConnectionState {
	t.Helper()

	own, err := ca.NewIdentity(id)
	if err != nil {
		t.Fatal(err)
	}

	chain := []*x509.Certificate{own.Leaf()}

	return &tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
}

// TestDeletedMemberCertificate checks that the certificate of a deleted node or server is rejected,
// even after another machine has joined with the same name.
func TestDeletedMemberCertificate(t *testing.T) {
	for role, path := range map[pki.Role]string{pki.Node: "/v1/nodes/", pki.Server: "/v1/servers/"} {
		t.Run(string(role), func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
				id := pki.ID{Role: role, Name: "m1"}
				ca := useTestCA(t, s)
				want := func(what string, conn *tls.ConnectionState, code int) {
					t.Helper()
					synctest.Wait() // until the cache has the last write

					if w := sendRequest(s, conn, "", "GET", path+"m1"); w.Code != code {
						t.Errorf("certificate of %s: got %d %s, want %d", what, w.Code, w.Body, code)
					}
				}

				body := `{"spec":{}}`
				if role == pki.Server {
					body = `{"spec":{"address":"10.0.0.1:7443"}}`
				}

				old := newTLSState(t, ca, id)
				want("a member that does not exist", old, 401)
				put(t, s, path+"m1", body, 201)
				want("the member", old, 200)
				time.Sleep(time.Hour)
				call(s, system, "DELETE", path+"m1", "")
				want("the deleted member", old, 401)
				fresh := newTLSState(t, ca, id)
				put(t, s, path+"m1", body, 201)
				want("the deleted member after its name was reused", old, 401)
				want("the new member", fresh, 200)
			})
		})
	}
}

// TestServerPermissions checks that servers can only list the members of the cluster with their
// certificate. They access the store directly, so they need no other permission.
func TestServerPermissions(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		put(t, s, "/v1/servers/s1", `{"spec":{"address":"10.0.0.1:7443"}}`, 201)
		put(t, s, "/v1/namespaces/default/configs/web", `{"spec":{"data":{"a":"b"}}}`, 201)

		conn := newTLSState(t, useTestCA(t, s), pki.ID{Role: pki.Server, Name: "s1"})
		allowed := []string{
			"GET /v1/nodes", "GET /v1/servers", "GET /v1/servers/{name}", "GET /v1/me", "GET " + api.RouteCAPath,
			"GET /v1/openapi.json",
		}
		for _, rt := range s.routes() {
			if rt.Public {
				continue
			}

			path := strings.NewReplacer("{namespace}", "default", "{name}", "s1").Replace(rt.Path())
			w := sendRequest(s, conn, "", rt.Method(), path)
			if want := slices.Contains(allowed, rt.Pattern); (w.Code < 300) != want {
				t.Errorf("%s %s: got %d %s, want it allowed: %v", rt.Method(), path, w.Code, w.Body, want)
			}
		}
	})
}

// laggingStore delays the changes that the cache of a server gets.
type laggingStore struct{ store.Store }

func (l laggingStore) Watch(ctx context.Context, prefix string, after int64) iter.Seq2[store.Batch, error] {
	return func(yield func(store.Batch, error) bool) {
		for b, err := range l.Store.Watch(ctx, prefix, after) {
			time.Sleep(10 * time.Millisecond)

			if !yield(b, err) {
				return
			}
		}
	}
}

// TestDeletedMemberReadsNothing checks that a node can read nothing after its deletion was
// acknowledged, even if the cache of the server does not have the deletion yet.
func TestDeletedMemberReadsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stop := run(t, Config{Store: laggingStore{store.NewMemory()}})
		defer s.Close()
		defer stop()

		c := client.InProcess(s.InProcess(system))
		ca := useTestCA(t, s)
		for i, path := range []string{"/v1/nodes", "/v1/nodes/w1", "/v1/pods?node=w2", "/v1/nodes?watch=true"} {
			name := fmt.Sprint("w", i)
			makeNode(t, c, name, "1", "1Gi")
			conn := newTLSState(t, ca, pki.ID{Role: pki.Node, Name: name})
			time.Sleep(time.Second)

			if err := client.Of(c, api.Nodes).Delete(t.Context(), "", name, ""); err != nil {
				t.Fatal(err)
			}

			if o := s.cache.Current().Get(state.Nodes.Key("", name)); o == nil || o.Meta.IsDeleting() {
				t.Fatal("the cache has the deletion already")
			}

			if w := sendRequest(s, conn, "", "GET", path); w.Code != 401 {
				t.Errorf("GET %s: got %d %s, want 401", path, w.Code, w.Body)
			}
		}
	})
}

// TestCertificateExpiresDuringConnection checks that requests are rejected when the certificate of
// their connection has expired. The server then closes the connection, so that the client connects
// again with its renewed certificate.
func TestCertificateExpiresDuringConnection(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")

		conn := newTLSState(t, useTestCA(t, s), pki.ID{Role: pki.Node, Name: "w1"})
		if w := sendRequest(s, conn, "", "GET", "/v1/nodes"); w.Code != 200 || w.Header().Get("Connection") != "" {
			t.Errorf("before it expires: got %d, Connection: %q", w.Code, w.Header().Get("Connection"))
		}

		time.Sleep(time.Until(conn.PeerCertificates[0].NotAfter) + time.Second)

		if w := sendRequest(s, conn, "", "GET", "/v1/nodes"); w.Code != 503 || w.Header().Get("Connection") != "close" {
			t.Errorf("after it has expired: got %d %s, Connection: %q, want 503 and close",
				w.Code, w.Body, w.Header().Get("Connection"))
		}
	})
}

// blockingTunnels keep each tunnel open until its request is cancelled.
type blockingTunnels struct{ fakeTunnels }

func (*blockingTunnels) ServeUpgrade(_ http.ResponseWriter, r *http.Request, _ string) {
	<-r.Context().Done()
}

// blockingAgent responds only when the request is cancelled.
type blockingAgent struct{}

func (blockingAgent) RoundTrip(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// TestRevocationEndsConnections checks that open watches, tunnels and logs end soon after their
// caller has lost access.
func TestRevocationEndsConnections(t *testing.T) {
	t.Parallel()

	nodes := []string{"/v1/nodes?watch=true", "/v1/tunnel"}
	users := []string{"/v1/apps?watch=true", "/v1/namespaces/default/pods/web/logs?follow=true"}
	letExpire := func(context.Context, *client.Client) error {
		time.Sleep(time.Hour)
		return nil
	}

	for name, tc := range map[string]struct {
		open   []string
		revoke func(ctx context.Context, c *client.Client) error
	}{
		"a node is deleted": {nodes, func(ctx context.Context, c *client.Client) error {
			return client.Of(c, api.Nodes).Delete(ctx, "", "w1", "")
		}},
		"a certificate expires": {nodes, letExpire},
		"a token is revoked": {users, func(ctx context.Context, c *client.Client) error {
			return client.Of(c, api.Tokens).Delete(ctx, "", "ci", "")
		}},
		"a token expires": {users, letExpire},
		"a token gets a new secret": {users, func(ctx context.Context, c *client.Client) error {
			_, err := client.Of(c, api.Tokens).Put(ctx, newUserToken("ci", pki.NewUserToken().Hash()))
			return err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, c *client.Client) {
				s.nodes.Tunnels = &blockingTunnels{
					fakeTunnels{nodes: map[string]*http.Client{"w1": {Transport: blockingAgent{}}}},
				}
				makeNode(t, c, "w1", "1", "1Gi")
				makePod(t, c, "web", "10m", "16Mi")
				bindPod(t, c, "web", "w1")
				u := pki.UserToken{ID: "ci", Secret: pki.NewUserToken().Secret}
				must(client.Of(c, api.Tokens).Create(t.Context(), newUserToken("ci", u.Hash())))(t)

				conn := newTLSState(t, useTestCA(t, s), pki.ID{Role: pki.Node, Name: "w1"})
				token := ""
				if tc.open[0] == users[0] {
					conn = nil
					token = u.Reveal()
				}

				ended := make(chan string, len(tc.open))
				for _, path := range tc.open {
					go func() {
						w := sendRequest(s, conn, token, "GET", path)
						ended <- fmt.Sprint(path, w.Code)
					}()
				}

				time.Sleep(time.Minute)
				synctest.Wait()

				if len(ended) != 0 {
					t.Fatalf("%s ended before the revocation", <-ended)
				}

				if err := tc.revoke(t.Context(), c); err != nil {
					t.Fatal(err)
				}

				time.Sleep(2 * reviewInterval)
				synctest.Wait()

				if len(ended) != len(tc.open) {
					t.Errorf("%d of %d connections ended after the revocation", len(ended), len(tc.open))
				}
			})
		})
	}
}

// streamingAgent starts a response, and completes it normally when the request is cancelled.
type streamingAgent struct{}

func (streamingAgent) RoundTrip(r *http.Request) (*http.Response, error) {
	body, w := io.Pipe()
	go func() {
		_, _ = io.WriteString(w, "line\n")
		<-r.Context().Done()
		w.Close()
	}()

	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{}, ContentLength: -1, Body: body}, nil
}

// TestRevokedStreamIsAborted checks that a log stream which ends because of a revocation does not
// look complete to its reader.
func TestRevokedStreamIsAborted(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		s.nodes.Tunnels = &fakeTunnels{nodes: map[string]*http.Client{"w1": {Transport: streamingAgent{}}}}
		makeNode(t, c, "w1", "1", "1Gi")
		makePod(t, c, "web", "10m", "16Mi")
		bindPod(t, c, "web", "w1")
		u := pki.UserToken{ID: "ci", Secret: pki.NewUserToken().Secret}
		must(client.Of(c, api.Tokens).Create(t.Context(), newUserToken("ci", u.Hash())))(t)
		panicked := make(chan any, 1)
		go func() {
			defer func() { panicked <- recover() }()

			sendRequest(s, nil, u.Reveal(), "GET", "/v1/namespaces/default/pods/web/logs?follow=true")
		}()
		time.Sleep(time.Minute)

		if err := client.Of(c, api.Tokens).Delete(t.Context(), "", "ci", ""); err != nil {
			t.Fatal(err)
		}

		if got := <-panicked; got != http.ErrAbortHandler {
			t.Errorf("the handler ended with %v, want http.ErrAbortHandler", got)
		}
	})
}

// newUserToken returns an admin token that expires after an hour.
func newUserToken(id, hash string) *api.Token {
	return &api.Token{
		Meta: api.Meta{Name: id},
		Spec: api.TokenSpec{Roles: []string{api.RoleAdmin}, Hash: hash, ExpiresAt: time.Now().Add(time.Hour)},
	}
}
