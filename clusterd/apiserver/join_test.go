package apiserver

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/membership"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// testIssuer is an Issuer with a CA for tests.
type testIssuer struct{ ca *pki.CA }

func (i testIssuer) Issue(csr []byte, id pki.ID, holder pki.Holder) ([]byte, error) {
	return i.ca.IssueTo(csr, id, holder)
}
func (i testIssuer) CA() []byte { return i.ca.PEM() }
func (i testIssuer) GossipKeys() [][]byte {
	return [][]byte{[]byte("0123456789abcdef0123456789abcdef")}
}

// tlsCluster is a server that accepts TLS connections on loopback.
type tlsCluster struct {
	*Server
	ca     *pki.CA
	id     *pki.Identity
	addr   string
	system *client.Client
}

func startTLS(t testing.TB, cfg Config) *tlsCluster {
	t.Helper()

	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	id, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"}, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}

	cfg.Issuer = testIssuer{ca}
	cfg.Peer = func(cs *tls.ConnectionState) (string, string, bool) {
		role, name, ok := pki.IdentifyPeer(cs)
		return string(role), name, ok
	}

	s, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	h := httptest.NewUnstartedServer(s)
	h.TLS = id.ServerTLS()
	h.EnableHTTP2 = true
	h.Config.ErrorLog = s.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})
	h.Listener = limit.Listen(h.Listener, limit.NewRefusals(s.log, "api"))
	limit.ConfigureHTTP(h.Config)
	h.StartTLS()
	t.Cleanup(func() {
		cancel()

		if err := <-done; err != nil {
			t.Error(err)
		}

		h.CloseClientConnections()
		h.Close()
		s.Close()
	})

	return &tlsCluster{s, ca, id, strings.TrimPrefix(h.URL, "https://"), client.InProcess(s.InProcess(system))}
}

func (c *tlsCluster) token(t *testing.T, spec api.TokenSpec) pki.JoinToken {
	t.Helper()
	tok := pki.NewJoinToken(c.ca.Pin())

	spec.Hash = tok.Hash()
	if len(spec.Named()) == 0 {
		spec.Role = api.RoleNode
	}

	must(client.Of(c.system, api.Tokens).Create(t.Context(), &api.Token{Meta: api.Meta{Name: tok.ID}, Spec: spec}))(t)

	return tok
}

func (c *tlsCluster) client(t testing.TB, token string, conf *tls.Config) *client.Client {
	t.Helper()

	if conf == nil {
		conf = c.id.ClientTLS()
		conf.GetClientCertificate = nil
		conf.Certificates = nil
	}

	cl, err := client.New(client.Config{Addresses: []string{"https://" + c.addr}, Token: token, TLS: conf})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(cl.Close)

	return cl
}

func TestJoin(t *testing.T) {
	c := startTLS(t, Config{})
	ctx := t.Context()
	tok := c.token(t, api.TokenSpec{MaxUses: 2})

	res, err := pki.Join(ctx, c.addr, tok, pki.JoinRequest{
		Name:    "w1",
		Address: "10.0.0.1:7946",
		Labels:  map[string]string{"zone": "a"},
		Program: "nodeagent/1",
	})
	if err != nil {
		t.Fatal(err)
	}

	if res.Node.Subnet != "10.244.0.0/24" || res.Cluster.ServicesCIDR != "10.96.0.0/16" || len(res.GossipKeys) != 1 ||
		res.Identity.ID() != (pki.ID{Role: pki.Node, Name: "w1"}) {
		t.Errorf("got %+v, want the first subnet, the service range and one gossip key", res.JoinResponse)
	}

	// The node authenticates with its certificate.
	agent := c.client(t, "", res.Identity.ClientTLS())
	n := must(client.Of(agent, api.Nodes).Get(ctx, "", "w1"))(t)
	if n.Meta.WrittenBy != "node:w1 (nodeagent/1)" || n.Meta.Labels["zone"] != "a" ||
		n.Effective.Subnet != res.Node.Subnet {
		t.Errorf("got the node %+v, want it written by itself, with its label and subnet", n)
	}

	n.Status.Address = "10.0.0.1"
	must(client.Of(agent, api.Nodes).PutStatus(ctx, n))(t)
	_, err = client.Of(agent, api.Tokens).Get(ctx, "", tok.ID)
	wantCode(t, err, api.Denied)

	testkit.EventuallyNoError(t, "the server leads, and renews the certificate", func() error {
		_, err := pki.Renew(ctx, c.addr, "", res.Identity)
		return err
	})

	// The name is reserved for a moment, because several machines may start with the same name.
	named := c.token(t, api.TokenSpec{Name: "w1"})

	_, err = pki.Join(ctx, c.addr, named, pki.JoinRequest{Name: "w1", Address: "10.0.0.2:7946"})
	if err == nil || !strings.Contains(err.Error(), "another machine joined with this name") {
		t.Errorf("a second machine joined as w1: %v", err)
	}

	n = must(client.Of(c.system, api.Nodes).Get(ctx, "", "w1"))(t)
	n.Meta.Labels["zone"] = "b" // the last write of the node is no longer a join
	must(client.Of(c.system, api.Nodes).Put(ctx, n))(t)

	_, err = pki.Join(ctx, c.addr, tok, pki.JoinRequest{Name: "w1", Address: "10.0.0.1:7946"})
	if err == nil || !strings.Contains(err.Error(), "--machine w1") {
		t.Errorf("join as w1 with a token for any name: got %v, want the advice to use --machine w1", err)
	}

	must(pki.Join(ctx, c.addr, tok, pki.JoinRequest{Name: "w2", Address: "10.0.0.2:7946"}))(t)

	// A machine that has lost its key can join again with a token for its name, and keeps its subnet.
	rejoined, err := pki.Join(ctx, c.addr, named, pki.JoinRequest{Name: "w1", Address: "10.0.0.1:7946"})
	if err != nil || rejoined.Node.Subnet != res.Node.Subnet {
		t.Errorf("second join: %+v, %v, want the subnet %s", rejoined, err, res.Node.Subnet)
	}

	testkit.Eventually(t, "the previous key is rejected", func() bool {
		_, err := client.Of(c.client(t, "", res.Identity.ClientTLS()), api.Nodes).Get(ctx, "", "w1")
		return api.Is(err, api.Unauthenticated)
	})

	got := must(client.Of(c.system, api.Tokens).Get(ctx, "", tok.ID))(t)
	if got.Status.Uses != 2 || got.Status.LastUsed.IsZero() {
		t.Errorf("status of the token is %+v, want 2 uses", got.Status)
	}

	foreign := tok
	foreign.Pin = strings.Repeat("0", 64)
	wrong := tok
	wrong.Secret = strings.Repeat("0", len(tok.Secret))

	revoked := c.token(t, api.TokenSpec{})
	if err := client.Of(c.system, api.Tokens).Delete(ctx, "", revoked.ID, ""); err != nil {
		t.Fatal(err)
	}

	for name, tc := range map[string]struct {
		tok  pki.JoinToken
		want string
		as   pki.Role
	}{
		"used up":      {tok: tok, want: "the join token has reached its limit of 2 uses"},
		"wrong secret": {tok: wrong, want: "unknown join token: it was revoked or mistyped"},
		"revoked":      {tok: revoked, want: "unknown join token: it was revoked or mistyped"},
		"expired": {
			tok:  c.token(t, api.TokenSpec{ExpiresAt: time.Now().Add(-time.Hour)}),
			want: "the join token expired on",
		},
		"user token": {
			tok:  c.token(t, api.TokenSpec{Roles: []string{api.RoleAdmin}}),
			want: "this is not a join token, but the token of a user",
		},
		"pin of another cluster": {tok: foreign, want: "does not match the token's pin"},
		"node token for a server": {
			tok:  c.token(t, api.TokenSpec{}),
			want: "this join token is for a node, not for a server",
			as:   pki.Server,
		},
		"server token for a node": {
			tok:  c.token(t, api.TokenSpec{Role: api.RoleServer}),
			want: "this join token is for a server, not for a node",
		},
		"token for another name": {
			tok:  c.token(t, api.TokenSpec{Name: "w8"}),
			want: "is for node w8, but this machine has the name w9",
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := pki.Join(ctx, c.addr, tc.tok, pki.JoinRequest{Name: "w9", Address: "10.0.0.9:7946", Role: tc.as})
			if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %q", err, tc.want)
			}

			if r, ok := errors.AsType[*pki.RejectedError](err); ok && r.Status != 401 {
				t.Errorf("got HTTP status %d, want 401", r.Status)
			}
		})
	}

	_, err = client.Of(c.system, api.Nodes).Get(ctx, "", "w9")
	wantCode(t, err, api.NotFound)
	// A deleted node cannot renew its certificate.
	if err := client.Of(c.system, api.Nodes).Delete(ctx, "", "w1", ""); err != nil {
		t.Fatal(err)
	}

	_, err = pki.Renew(ctx, c.addr, "", res.Identity)
	if err == nil || !strings.Contains(err.Error(), "join it again") {
		t.Errorf("renewal of a deleted node: %v", err)
	}
}

// The labels of a token are those of its nodes, whatever their machines ask for.
func TestJoinWithLabelsOfTheToken(t *testing.T) {
	c := startTLS(t, Config{})
	granted := map[string]string{"zone": "a", "tier": "web"}
	tok := c.token(t, api.TokenSpec{NodeLabels: granted})

	for _, labels := range []map[string]string{{"edge": ""}, {"tier": "payments"}} {
		_, err := pki.Join(t.Context(), c.addr, tok, pki.JoinRequest{Name: "w1", Labels: labels})
		if rejected, ok := errors.AsType[*pki.RejectedError](err); !ok || rejected.Status != http.StatusForbidden {
			t.Errorf("join with the labels %v: got %v, want status 403", labels, err)
		}
	}

	must(pki.Join(t.Context(), c.addr, tok, pki.JoinRequest{Name: "w1", Labels: map[string]string{"zone": "a"}}))(t)

	node := must(client.Of(c.system, api.Nodes).Get(t.Context(), "", "w1"))(t)
	if !maps.Equal(node.Meta.Labels, granted) {
		t.Errorf("got the labels %v, want %v", node.Meta.Labels, granted)
	}
}

// TestTokenForOneMachineGrantsNoLabels covers the tokens of clusterd install, and of clusterd_join without labels.
func TestTokenForOneMachineGrantsNoLabels(t *testing.T) {
	t.Parallel()

	c := startTLS(t, Config{})
	tok := c.token(t, api.TokenSpec{Name: "w1"})

	_, err := pki.Join(t.Context(), c.addr, tok, pki.JoinRequest{Name: "w1", Labels: map[string]string{"edge": ""}})
	if rejected, ok := errors.AsType[*pki.RejectedError](err); !ok || rejected.Status != http.StatusForbidden {
		t.Errorf("got %v, want status 403", err)
	}
}

// TestReplayedJoin checks that recorded requests of a machine, for example from a log, give no
// access to others. The same holds for its certificate without the key, and for a certificate
// with the same name from another CA.
func TestReplayedJoin(t *testing.T) {
	t.Parallel()

	c := startTLS(t, Config{})
	ctx := t.Context()
	tok := c.token(t, api.TokenSpec{MaxUses: 1})
	anonymous := c.id.ClientTLS() // verifies the server, but has no client certificate
	anonymous.GetClientCertificate = nil
	post := func(conf *tls.Config, path string, in, out any) error {
		return c.client(t, "", conf).Call(ctx, "POST", path, nil, in, out)
	}

	csr := string(must(signingRequest())(t))
	sent := pki.JoinRequest{ID: tok.ID, Secret: tok.Secret, Role: pki.Node, Name: "w1", CSR: csr}
	var joined, replayed pki.JoinResponse
	if err := post(anonymous, "/v1/join", sent, &joined); err != nil {
		t.Fatal(err)
	}

	before := c.countNodes(t)
	// The response to the same request is a certificate for the same key, which only the machine has.
	if err := post(anonymous, "/v1/join", sent, &replayed); err != nil {
		t.Fatal(err)
	}

	first := parseCertificate(t, joined.Certificate)
	second := parseCertificate(t, replayed.Certificate)
	if !first.PublicKey.(*ecdsa.PublicKey).Equal(second.PublicKey) {
		t.Error("the certificate of a replayed join has another key")
	}

	for what, change := range map[string]func(*pki.JoinRequest){
		"with another key":  func(r *pki.JoinRequest) { r.CSR = string(must(signingRequest())(t)) },
		"with another name": func(r *pki.JoinRequest) { r.Name = "w2" },
		"as a server":       func(r *pki.JoinRequest) { r.Role = pki.Server },
	} {
		req := sent
		change(&req)

		if err := post(anonymous, "/v1/join", req, nil); !api.Is(err, api.Unauthenticated) {
			t.Errorf("join replayed %s: got %v, want an authentication error", what, err)
		}
	}

	if err := post(anonymous, "/v1/renew", pki.RenewRequest{CSR: csr}, nil); !api.Is(err, api.Unauthenticated) {
		t.Errorf("renewal without a certificate: got %v, want an authentication error", err)
	}

	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	thief := anonymous.Clone()

	thief.Certificates = []tls.Certificate{{Certificate: [][]byte{first.Raw}, PrivateKey: key}}
	other := must(must(pki.NewCA("other"))(t).NewIdentity(pki.ID{Role: pki.Node, Name: "w1"}))(t).ClientTLS()
	other.VerifyConnection = anonymous.VerifyConnection
	for what, conf := range map[string]*tls.Config{"without its key": thief, "from another CA": other} {
		_, err := client.Of(c.client(t, "", conf), api.Nodes).Get(ctx, "", "w1")
		if err == nil || api.Is(err, api.NotFound) {
			t.Errorf("certificate %s: got %v, want a rejected connection", what, err)
		}
	}

	if after := c.countNodes(t); after != before {
		t.Errorf("%d nodes after the replays, want %d", after, before)
	}

	if got := must(client.Of(c.system, api.Tokens).Get(ctx, "", tok.ID))(t); got.Status.Uses != 1 {
		t.Errorf("the token has %d uses, want 1", got.Status.Uses)
	}
}

func (c *tlsCluster) countNodes(t *testing.T) int {
	t.Helper()

	all, _, err := client.Of(c.system, api.Nodes).List(t.Context(), "", nil)
	if err != nil {
		t.Fatal(err)
	}

	return len(all)
}

func parseCertificate(t *testing.T, cert string) *x509.Certificate {
	t.Helper()
	block, _ := pem.Decode([]byte(cert))

	return must(x509.ParseCertificate(block.Bytes))(t)
}

// TestConcurrentJoins checks that only one of several machines can join at the same time with a
// token for one use.
func TestConcurrentJoins(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ca, err := pki.NewCA("test")
		if err != nil {
			t.Fatal(err)
		}

		s.members.Issuer = testIssuer{ca}

		csr, err := signingRequest()
		if err != nil {
			t.Fatal(err)
		}

		tok := pki.NewJoinToken(ca.Pin())
		must(client.Of(c, api.Tokens).Create(t.Context(), &api.Token{
			Meta: api.Meta{Name: tok.ID},
			Spec: api.TokenSpec{Role: api.RoleNode, Hash: tok.Hash(), MaxUses: 1},
		}))(t)

		codes := make(chan int, 8)
		for i := range cap(codes) {
			go func() {
				body, _ := json.Marshal(pki.JoinRequest{
					ID:     tok.ID,
					Secret: tok.Secret,
					Name:   string(rune('a' + i)),
					CSR:    string(csr),
				})
				code, _ := call(s, system, "POST", "/v1/join", string(body))
				codes <- code
			}()
		}

		joined := 0
		for range cap(codes) {
			if code := <-codes; code == 200 {
				joined++
			} else if code != 401 {
				t.Errorf("join: got HTTP status %d, want 200 or 401", code)
			}
		}

		nodes, _, _ := client.Of(c, api.Nodes).List(t.Context(), "", nil)
		if joined != 1 || len(nodes) != 1 {
			t.Errorf("%d machines joined and %d nodes exist, want 1 of each", joined, len(nodes))
		}
	})
}

func signingRequest() ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)

	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}), err
}

// TestJoinWithUsedName checks that a machine cannot join with the name of a node that is alive.
func TestJoinWithUsedName(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ca, err := pki.NewCA("test")
		if err != nil {
			t.Fatal(err)
		}

		tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
		s.members.Issuer = testIssuer{ca}
		s.nodes.Tunnels = tunnels
		tok := pki.NewJoinToken(ca.Pin())
		must(client.Of(c, api.Tokens).Create(t.Context(), &api.Token{
			Meta: api.Meta{Name: tok.ID},
			Spec: api.TokenSpec{Role: api.RoleNode, Hash: tok.Hash(), Name: "w1", MaxUses: 6},
		}))(t)

		join := func() (int, string) {
			csr, err := signingRequest()
			if err != nil {
				t.Fatal(err)
			}

			body, _ := json.Marshal(pki.JoinRequest{ID: tok.ID, Secret: tok.Secret, Name: "w1", CSR: string(csr)})

			return call(s, system, "POST", "/v1/join", string(body))
		}
		if code, got := join(); code != 200 {
			t.Fatalf("first join: got %d %s, want 200", code, got)
		}

		time.Sleep(membership.JoinGrace)

		for _, tc := range []struct {
			verdict   api.Verdict
			connected bool
			want      int
		}{
			{api.VerdictJoining, false, 200}, // the first response may have been lost
			{api.VerdictJoining, true, 409},
			{api.VerdictReady, false, 503}, // retryable, because the health lags behind
			{api.VerdictReady, true, 409},
			{api.VerdictAgentDown, false, 200},
			{api.VerdictPartitioned, true, 409},
			{api.VerdictPartitioned, false, 200}, // reported as dead by the other nodes
			{api.VerdictDead, false, 200},
			{api.VerdictLeft, false, 200},
		} {
			call(s, system, "PUT", "/v1/nodes/w1/health",
				fmt.Sprintf(`{"status":{"health":{"verdict":%q}}}`, tc.verdict))
			clear(tunnels.nodes)

			if tc.connected {
				tunnels.nodes["w1"] = http.DefaultClient
			}

			code, got := join()
			lacksFix := code != 200 && !strings.Contains(got, "first stop its nodeagent")
			if code != tc.want || lacksFix {
				t.Errorf("join as a node that is %s, connected: %v: got %d %s, want %d",
					tc.verdict, tc.connected, code, got, tc.want)
			}
		}

		// The name of a deleted node is free immediately.
		tunnels.nodes["w1"] = http.DefaultClient

		if err := client.Of(c, api.Nodes).Delete(t.Context(), "", "w1", ""); err != nil {
			t.Fatal(err)
		}

		if got := must(client.Of(c, api.Tokens).Get(t.Context(), "", tok.ID))(t); got.Status.Uses != 6 {
			t.Errorf("the token has %d uses, want 6: rejected joins do not count", got.Status.Uses)
		}

		call(s, system, "PUT", "/v1/tokens/"+tok.ID,
			fmt.Sprintf(`{"spec":{"role":"node","hash":%q,"max_uses":7}}`, tok.Hash()))

		if code, got := join(); code != 200 {
			t.Errorf("join after the deletion: got %d %s, want 200", code, got)
		}
	})
}

// TestRepeatedJoin checks that a join can be repeated after a lost response without another use of the
// token, but only with the same key. A request ID in a header does not replace the key.
func TestRepeatedJoin(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ca, err := pki.NewCA("test")
		if err != nil {
			t.Fatal(err)
		}

		s.members.Issuer = testIssuer{ca}
		tok := pki.NewJoinToken(ca.Pin())
		must(client.Of(c, api.Tokens).Create(t.Context(), &api.Token{
			Meta: api.Meta{Name: tok.ID},
			Spec: api.TokenSpec{Role: api.RoleNode, Hash: tok.Hash(), MaxUses: 1},
		}))(t)

		first := must(signingRequest())(t)
		other := must(signingRequest())(t)

		for i, tc := range []struct {
			csr  []byte
			want int
		}{{first, 200}, {first, 200}, {other, 401}} {
			n, _, _ := client.Of(c, api.Nodes).List(t.Context(), "", nil)
			id := "r"
			if len(n) > 0 {
				id = n[0].Meta.WriteID
			}

			body, _ := json.Marshal(pki.JoinRequest{ID: tok.ID, Secret: tok.Secret, Name: "w1", CSR: string(tc.csr)})
			code, got := call(s, system, "POST", "/v1/join", string(body), api.HeaderRequestID, id)
			if code != tc.want {
				t.Errorf("request %d: got %d %s, want %d", i, code, got, tc.want)
			}
		}
	})
}
