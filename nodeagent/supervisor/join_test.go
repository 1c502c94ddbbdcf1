//go:build linux

package supervisor

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
)

// After a power failure, a server may consider the machine alive for a moment, so the
// join is retried. Other refusals are final.
func TestJoinRetriesNameConflict(t *testing.T) {
	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	id, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"}, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}

	asked := 0
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked++
		if asked == 1 {
			w.WriteHeader(http.StatusConflict)
			return
		}

		w.WriteHeader(http.StatusUnauthorized)
	}))
	srv.TLS = id.ServerTLS()
	srv.StartTLS()
	defer srv.Close()

	s := newTestSupervisor(t, JoinConfig{Server: srv.Listener.Addr().String()})

	_, err = s.requestJoin(t.Context(), pki.NewJoinToken(ca.Pin()))
	if no, ok := errors.AsType[*pki.RejectedError](err); !ok || no.Status != http.StatusUnauthorized || asked != 2 {
		t.Errorf("got %d requests and %v, want 2 and a refusal with status 401", asked, err)
	}
}

// A node that was deleted joins again if it has a new token. It does not join again with
// the old token, or because no server answers.
func TestDeletedNodeJoinsAgain(t *testing.T) {
	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	server, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"}, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}

	identity, err := ca.NewIdentity(pki.ID{Role: pki.Node, Name: "w1"})
	if err != nil {
		t.Fatal(err)
	}

	var code atomic.Int64
	code.Store(int64(api.Unauthenticated))

	var hangsOnce atomic.Bool

	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if hangsOnce.Swap(false) {
			_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice that the client has left
			<-r.Context().Done()

			return
		}

		w.WriteHeader(int(code.Load()))
		_ = json.NewEncoder(w).Encode(api.Errorf(api.Code(code.Load()), "node w1 was deleted"))
	}))
	srv.TLS = server.ServerTLS()
	srv.StartTLS()
	defer srv.Close()

	used := pki.NewJoinToken(ca.Pin())
	given := pki.NewJoinToken(ca.Pin())

	s := newTestSupervisor(t, JoinConfig{Token: given.Reveal()})
	saveMember(t, s, identity, membership.Membership{
		Name:    "w1",
		Servers: []string{srv.Listener.Addr().String()},
		Token:   used.ID,
	})

	// An answer that takes too long counts as none.
	testkit.Eventually(t, "the deleted node decides to join with its new token", func() bool {
		_, mustJoin := s.mustJoinAgain(t.Context())
		return mustJoin
	})

	s.cfg.Join.Token = used.Reveal()
	if _, mustJoin := s.mustJoinAgain(t.Context()); mustJoin {
		t.Error("with the previous token: mustJoinAgain = true, want false")
	}

	s.cfg.Join.Token = given.Reveal()
	code.Store(int64(api.Unready))

	if _, mustJoin := s.mustJoinAgain(t.Context()); mustJoin {
		t.Error("without a ready server: mustJoinAgain = true, want false")
	}

	if testkit.IsShort(t) {
		return
	}

	other := httptest.NewUnstartedServer(srv.Config.Handler)
	other.TLS = server.ServerTLS()
	other.StartTLS()
	defer other.Close()

	code.Store(int64(api.Unauthenticated))
	saveMember(t, s, identity, membership.Membership{
		Name:    "w1",
		Servers: []string{srv.Listener.Addr().String(), other.Listener.Addr().String()},
		Token:   used.ID,
	})

	testkit.Eventually(t, "the node asks the next server after one that hangs", func() bool {
		hangsOnce.Store(true)
		_, mustJoin := s.mustJoinAgain(t.Context())

		return mustJoin
	})
}

// newTestSupervisor returns the supervisor of a node w1 that has not joined.
func newTestSupervisor(t *testing.T, join JoinConfig) *Supervisor {
	cfg := Config{Config: node.Config{Name: "w1", DataDir: t.TempDir(), RunDir: t.TempDir()}, Join: join}
	return New(cfg, hclog.NewNullLogger())
}

func saveMember(t *testing.T, s *Supervisor, identity *pki.Identity, member membership.Membership) {
	t.Helper()

	if err := identity.Save(membership.IdentityDir(s.cfg.DataDir)); err != nil {
		t.Fatal(err)
	}

	if err := membership.Save(s.cfg.DataDir, member); err != nil {
		t.Fatal(err)
	}
}

// newMember returns the supervisor of a node that has joined, with a certificate of that lifetime.
func newMember(t *testing.T, lifetime time.Duration) *Supervisor {
	t.Helper()

	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	ca.Lifetime = lifetime

	identity, err := ca.NewIdentity(pki.ID{Role: pki.Node, Name: "w1"})
	if err != nil {
		t.Fatal(err)
	}

	s := newTestSupervisor(t, JoinConfig{})
	saveMember(t, s, identity, membership.Membership{Name: "w1", Address: "10.0.0.2", Servers: []string{"127.0.0.1:1"}})

	return s
}

// A node starts with an expired certificate and without a server. A refused machine does not start.
func TestStartWithoutValidCertificate(t *testing.T) {
	t.Setenv(envToken, "")

	s := newMember(t, -time.Hour)

	member, err := s.join(t.Context())
	if err != nil {
		t.Fatalf("with an expired certificate: got %v, want the saved membership", err)
	}

	member.Refusal = "another machine is the node"
	if err := membership.Save(s.cfg.DataDir, member); err != nil {
		t.Fatal(err)
	}

	if _, err := s.join(t.Context()); !errors.Is(err, errRefused) || !strings.Contains(err.Error(), member.Refusal) {
		t.Errorf("after a refusal: got %v, want its reason", err)
	}

	s.cfg.Join.Token = pki.NewJoinToken(strings.Repeat("0", 64)).Reveal()
	if _, mustJoin := s.mustJoinAgain(t.Context()); !mustJoin {
		t.Error("after a refusal, with a new token: mustJoinAgain = false, want true")
	}
}

func TestJoinIsPersistent(t *testing.T) {
	s := newMember(t, time.Hour)

	member, err := s.join(t.Context())
	if err != nil || member.Address != "10.0.0.2" || s.cfg.Address != "10.0.0.2" || member.Servers[0] != "127.0.0.1:1" {
		t.Errorf("membership = %+v, %v at address %s, want the saved one", member, err, s.cfg.Address)
	}

	s.cfg.Address = "10.0.0.9" // the machine has a new address
	if _, err := s.join(t.Context()); err != nil {
		t.Error(err)
	}

	if member, err := membership.Load(s.cfg.DataDir); err != nil || member.Address != "10.0.0.9" {
		t.Errorf("saved address = %s, %v, want 10.0.0.9", member.Address, err)
	}

	s.cfg.Name = "other"
	if _, err := s.join(t.Context()); err == nil || !strings.Contains(err.Error(), "belongs to node w1") {
		t.Errorf("error with another name = %v, want that the data belong to node w1", err)
	}
}

// A node that has already joined logs that it ignores a join token, unless it is the one
// that it joined with.
func TestMemberLogsIgnoredToken(t *testing.T) {
	t.Setenv(envToken, "")

	used := pki.NewJoinToken(strings.Repeat("0", 64))
	other := pki.NewJoinToken(strings.Repeat("0", 64))
	s := newMember(t, time.Hour)

	member, err := membership.Load(s.cfg.DataDir)
	if err != nil {
		t.Fatal(err)
	}

	member.Token = used.ID
	if err := membership.Save(s.cfg.DataDir, member); err != nil {
		t.Fatal(err)
	}

	for name, test := range map[string]struct {
		token       string
		wantWarning bool
	}{
		"no token":      {},
		"used token":    {token: used.Reveal()},
		"another token": {token: other.Reveal(), wantWarning: true},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			s.log = hclog.New(&hclog.LoggerOptions{Output: &out})
			s.cfg.Join.Token = test.token

			if _, err := s.join(t.Context()); err != nil {
				t.Fatal(err)
			}

			log := out.String()
			namesIdentity := strings.Contains(log, membership.IdentityDir(s.cfg.DataDir))

			if got := strings.Contains(log, "join token ignored") && namesIdentity; got != test.wantWarning {
				t.Errorf("log = %q, want a warning: %t", log, test.wantWarning)
			}

			if strings.Contains(log, other.Secret) {
				t.Errorf("the log has the token's secret: %q", log)
			}
		})
	}
}

func TestJoinSettingsErrors(t *testing.T) {
	t.Setenv(envToken, "")

	validToken := pki.NewJoinToken(strings.Repeat("0", 64)).Reveal()

	onlyIdentity := newMember(t, time.Hour)
	if err := os.Remove(membership.Path(onlyIdentity.cfg.DataDir)); err != nil {
		t.Fatal(err)
	}

	for want, s := range map[string]*Supervisor{
		"a join token is required":   newTestSupervisor(t, JoinConfig{}),
		"it does not start with CJ1": newTestSupervisor(t, JoinConfig{Token: "hello"}),
		"--server is required":       newTestSupervisor(t, JoinConfig{Token: validToken}),
		"--token-file":               newTestSupervisor(t, JoinConfig{TokenFile: "/no/such/file"}),
		"remove":                     onlyIdentity,
	} {
		t.Run(want, func(t *testing.T) {
			if _, err := s.join(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("error = %v, want %q in it", err, want)
			}
		})
	}
}

// A cloud may attach the private network after the agent has started. The node joins with the address that it has then.
func TestJoinUsesTheLatestRoute(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("ip"))

	const server, public, private = "192.0.2.200", "198.51.100.7", "192.0.2.7"

	shell := func(script string) {
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			t.Errorf("%s: %v: %s", script, err, out)
		}
	}

	const routeFrom = "ip route replace local " + server + " dev lo table local src "

	for _, address := range []string{server, public, private} {
		shell("ip address add " + address + " dev lo")
		defer shell("ip address delete " + address + "/32 dev lo")
	}

	shell(routeFrom + public)

	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	id, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"}, server)
	if err != nil {
		t.Fatal(err)
	}

	var got []string

	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request pki.JoinRequest
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
			t.Error(err)
		}

		got = append(got, request.Address)
		if len(got) > 1 {
			w.WriteHeader(http.StatusUnauthorized) // ends the retries
			return
		}

		shell(routeFrom + private)
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	srv.Listener.Close()

	if srv.Listener, err = net.Listen("tcp", server+":0"); err != nil {
		t.Fatal(err)
	}

	srv.TLS = id.ServerTLS()
	srv.StartTLS()

	s := newTestSupervisor(t, JoinConfig{Server: srv.Listener.Addr().String()})
	_, err = s.joinWithToken(t.Context(), pki.NewJoinToken(ca.Pin()))

	srv.Close()

	if want := []string{public, private}; !slices.Equal(got, want) {
		t.Errorf("got joins with the addresses %v (error: %v), want %v", got, err, want)
	}
}
