package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	testkit.Main(m, "gopkg.in/natefinch/lumberjack%2ev2.(*Logger).millRun")
}

// start runs a server with its data in dir until stop is called.
func start(t *testing.T, dir string, change ...func(*Config)) (s *Server, stop func()) {
	t.Helper()

	cfg := Config{Name: "s1", DataDir: dir, Listen: "127.0.0.1:0", Gossip: "127.0.0.1:0", InMemory: true}
	for _, f := range change {
		f(&cfg)
	}

	s, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()

		if err := <-done; err != nil {
			t.Errorf("server ended with: %v", err)
		}
	})
	t.Cleanup(stop)

	select {
	case <-s.Ready():
	case err := <-done:
		done <- nil // for stop
		t.Fatalf("server ended with: %v", err)
	case <-time.After(testkit.Timeout):
		t.Fatal("server does not become ready")
	}

	return s, stop
}

func admin(t *testing.T, s *Server, dir string) *client.Client {
	t.Helper()

	token, err := os.ReadFile(filepath.Join(dir, AdminTokenFile))
	if err != nil {
		t.Fatal(err)
	}

	roots, err := pki.LoadRoots(filepath.Join(dir, CACertFile))
	if err != nil {
		t.Fatal(err)
	}

	c, err := client.New(client.Config{
		Addresses: []string{"https://" + s.Addr()},
		Token:     strings.TrimSpace(string(token)),
		TLS:       roots,
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(c.Close)

	return c
}

// withEtcd returns the option of start for an embedded etcd. Its address stays the same after a restart.
func withEtcd(t *testing.T) func(*Config) {
	t.Helper()
	testkit.SkipIfShort(t, "it waits for elections of etcd")

	peer := testkit.FreeAddress(t)

	return func(c *Config) {
		c.InMemory = false
		c.NoSync = true
		c.Peer = peer
	}
}

func TestDataDirectoryInUse(t *testing.T) {
	etcd := withEtcd(t)
	t.Parallel()

	dir := t.TempDir()
	_, stop := start(t, dir, etcd)
	second := Config{Name: "s1", DataDir: dir, Listen: "127.0.0.1:0", Gossip: "127.0.0.1:0"}

	_, err := Open(t.Context(), second)
	if err == nil || !strings.Contains(err.Error(), "is in use by another clusterd server") {
		t.Errorf("second server with the same data directory: %v", err)
	}

	stop()
	start(t, dir, etcd)
}

func TestRestartKeepsCluster(t *testing.T) {
	etcd := withEtcd(t)
	t.Parallel()

	dir := t.TempDir()
	s, stop := start(t, dir, etcd)
	c := admin(t, s, dir)

	me, err := client.Of(c, api.Servers).Get(t.Context(), "", "s1")
	if err != nil {
		t.Fatal(err)
	}

	if me.Spec.Address != s.Addr() || me.Spec.Gossip == "" {
		t.Errorf("registered as %+v, want the address %s and a gossip address", me.Spec, s.Addr())
	}

	for _, f := range []string{AdminTokenFile, keysFile, filepath.Join(identityDir, "identity.pem")} {
		if st, err := os.Stat(filepath.Join(dir, f)); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("%s: got %+v, %v; want mode 0600", f, st, err)
		}
	}

	if _, err := client.Of(c, api.Namespaces).Create(t.Context(),
		&api.Namespace{Meta: api.Meta{Name: "shop"}}); err != nil {
		t.Fatal(err)
	}

	stop()

	s, _ = start(t, dir, etcd)
	c = admin(t, s, dir) // the same token, the same CA
	if _, err := client.Of(c, api.Namespaces).Get(t.Context(), "", "shop"); err != nil {
		t.Error(err)
	}

	tokens, _, err := client.Of(c, api.Tokens).List(t.Context(), "", nil)
	if err != nil || len(tokens) != 1 {
		t.Errorf("%d tokens after a restart, want 1: %v", len(tokens), err)
	}
}

// TestAdminToken checks that a restart does not replace a deleted admin.token. If a token is due,
// after a restore or a failed first start, it replaces tokens that servers have created, but
// not those of users.
func TestAdminToken(t *testing.T) {
	etcd := withEtcd(t)
	t.Parallel()

	dir := t.TempDir()
	s, stop := start(t, dir, etcd)
	first := admin(t, s, dir)
	own := pki.NewUserToken()

	_, err := client.Of(first, api.Tokens).Create(t.Context(), &api.Token{
		Meta: api.Meta{Name: own.ID},
		Spec: api.TokenSpec{Roles: []string{api.RoleAdmin}, Hash: own.Hash()},
	})
	if err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(dir, AdminTokenFile)

	was, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	admins := func(s *Server, want ...string) {
		t.Helper()

		tokens, _, err := client.Of(s.system, api.Tokens).List(t.Context(), "", nil)
		var got []string
		for _, tok := range tokens {
			got = append(got, tok.Meta.Name)
		}

		slices.Sort(want)
		slices.Sort(got)

		if err != nil || !slices.Equal(got, want) {
			t.Errorf("tokens are %v, want %v: %v", got, want, err)
		}
	}
	id := func() string {
		t.Helper()

		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		tok, err := pki.ParseUserToken(string(b))
		if err != nil {
			t.Fatal(err)
		}

		return tok.ID
	}
	old := id()
	stop()

	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}

	s, stop = start(t, dir, etcd)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("deleted admin.token after a restart: %v", err)
	}

	admins(s, old, own.ID)

	for _, content := range []string{"", string(was), pki.NewUserToken().Reveal(), "no token"} {
		stop()

		err := errors.Join(os.WriteFile(path, []byte(content), 0o600),
			os.WriteFile(filepath.Join(dir, adminTokenDueFile), nil, 0o600))
		if err != nil {
			t.Fatal(err)
		}

		s, stop = start(t, dir, etcd)
		if _, err := client.Of(admin(t, s, dir), api.Servers).Get(t.Context(), "", "s1"); err != nil {
			t.Error(err)
		}

		if id() == old {
			t.Error("the previous token was not replaced")
		}

		admins(s, id(), own.ID)
	}

	stop()
	valid := id()

	if err := os.WriteFile(filepath.Join(dir, adminTokenDueFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	s, stop = start(t, dir, etcd)
	admins(s, valid, own.ID)

	if id() != valid {
		t.Error("a valid token was replaced")
	}

	stop()
	s, _ = start(t, dir, etcd)
	admins(s, valid, own.ID)
}

func TestAPIRequiresTLSAndToken(t *testing.T) {
	t.Parallel()

	dir := t.TempDir()
	s, _ := start(t, dir)

	if resp, err := http.Get("http://" + s.Addr() + "/v1/nodes"); err == nil {
		defer resp.Body.Close()

		if resp.StatusCode < 400 {
			t.Errorf("plain HTTP: got status %s, want an error", resp.Status)
		}
	}

	insecure := &tls.Config{InsecureSkipVerify: true}
	for name, cfg := range map[string]client.Config{
		"no token":    {TLS: insecure},
		"wrong token": {TLS: insecure, Token: pki.NewUserToken().Reveal()},
	} {
		t.Run(name, func(t *testing.T) {
			cfg.Addresses = []string{"https://" + s.Addr()}

			c, err := client.New(cfg)
			if err != nil {
				t.Fatal(err)
			}

			if _, _, err = client.Of(c, api.Nodes).List(t.Context(), "", nil); !api.Is(err, api.Unauthenticated) {
				t.Errorf("got %v, want Unauthenticated", err)
			}

			c.Close()
		})
	}

	_, err := tls.Dial("tcp", s.Addr(), &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12})
	if err == nil {
		t.Error("TLS 1.2 was accepted")
	}
}

func TestMetricsRequireToken(t *testing.T) {
	t.Parallel()

	dir := t.TempDir()
	s, _ := start(t, dir)

	resp, err := admin(t, s, dir).Do(t.Context(), client.Request{Method: http.MethodGet, Path: "/metrics"})
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	if b, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(b), "clusterd_build_info") {
		t.Errorf("got %.200q, %v; want the metric clusterd_build_info", b, err)
	}

	anonymous := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	defer anonymous.CloseIdleConnections()

	denied, err := anonymous.Get("https://" + s.Addr() + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer denied.Body.Close()

	if denied.StatusCode != http.StatusUnauthorized {
		t.Errorf("without a token: got %s, want 401", denied.Status)
	}
}

func TestStopEndsWatches(t *testing.T) {
	t.Parallel()

	dir := t.TempDir()
	s, stop := start(t, dir)
	c := admin(t, s, dir)
	watching := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)

		first := true
		for _, err := range client.Watch(t.Context(), client.Of(c, api.Nodes), "", nil, 0) {
			if first {
				close(watching)
				first = false
			}

			if err != nil {
				return
			}
		}
	}()
	testkit.Receive(t, "the watch has started", watching)

	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		stop()
	}()

	testkit.Receive(t, "the server stops", stopped)
	testkit.Receive(t, "the watch ends", ended)
}

func TestConfigErrorsNameTheFlag(t *testing.T) {
	for want, c := range map[string]Config{
		"--data-dir is required":                  {},
		`start with a letter, got "Not a name"`:   {DataDir: "x", Name: "Not a name"},
		`--listen must be host:port, got "a:b:c"`: {DataDir: "x", Name: "s1", Listen: "a:b:c"},
		"must not overlap": {
			DataDir:  "x",
			Name:     "s1",
			Pods:     netip.MustParsePrefix("10.0.0.0/8"),
			Services: netip.MustParsePrefix("10.96.0.0/16"),
		},
	} {
		t.Run(want, func(t *testing.T) {
			if _, err := c.withDefaults(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}

// Keys or a store would make the next start that of an existing server.
func TestTooSmallNetworkLeavesNoFiles(t *testing.T) {
	dir := t.TempDir()

	_, err := Open(t.Context(), Config{
		Name:    "s1",
		DataDir: dir,
		Listen:  "127.0.0.1:0",
		Gossip:  "127.0.0.1:0",
		Pods:    netip.MustParsePrefix("10.244.0.0/28"),
	})
	if err == nil || !strings.Contains(err.Error(), "--pods") {
		t.Errorf("got %v, want an error that names --pods", err)
	}

	if files, err := os.ReadDir(dir); len(files) != 0 {
		t.Errorf("got the files %v (%v), want none", files, err)
	}
}

func TestLostKeysAreNotReplaced(t *testing.T) {
	etcd := withEtcd(t)
	t.Parallel()

	dir := t.TempDir()
	_, stop := start(t, dir, etcd)
	stop()

	if err := os.Remove(filepath.Join(dir, keysFile)); err != nil {
		t.Fatal(err)
	}

	_, err := Open(t.Context(), Config{Name: "s1", DataDir: dir, Listen: "127.0.0.1:0", Gossip: "127.0.0.1:0"})
	if err == nil || !strings.Contains(err.Error(), "restore") {
		t.Errorf("got %v, want the advice to restore the keys", err)
	}
}

// TestJoinVerifiesCA checks that joining is not retried if the server's CA does not match the
// token, and that no keys are written.
func TestJoinVerifiesCA(t *testing.T) {
	t.Parallel()

	s, _ := start(t, t.TempDir())

	dir := t.TempDir()
	_, err := Open(t.Context(), Config{
		Name:      "s2",
		DataDir:   dir,
		Listen:    "127.0.0.1:0",
		Gossip:    "127.0.0.1:0",
		Peer:      testkit.FreeAddress(t),
		Join:      []string{s.Addr()},
		JoinToken: pki.NewJoinToken(strings.Repeat("0", 64)).Reveal(),
	})
	if _, isPinError := errors.AsType[*pki.PinError](err); !isPinError {
		t.Errorf("got %v, want a PinError", err)
	}

	if _, err := os.Stat(filepath.Join(dir, keysFile)); err == nil {
		t.Error("the keys file exists")
	}
}

// TestFailedJoinContinues checks that a server whose first start failed after joining continues
// with that cluster, even without --join. A token without --join is an error.
func TestFailedJoinContinues(t *testing.T) {
	etcd := withEtcd(t)
	t.Parallel()

	first, _ := start(t, t.TempDir(), etcd)
	tok := pki.NewJoinToken(first.creds.current.Load().ca.Pin())

	_, err := client.Of(first.system, api.Tokens).Create(t.Context(), &api.Token{
		Meta: api.Meta{Name: tok.ID},
		Spec: api.TokenSpec{Role: api.RoleServer, Hash: tok.Hash(), MaxUses: 1},
	})
	if err != nil {
		t.Fatal(err)
	}

	taken, err := net.Listen("tcp", testkit.FreeAddress(t))
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	cfg := Config{
		Name:      "s2",
		DataDir:   dir,
		Listen:    "127.0.0.1:0",
		Gossip:    "127.0.0.1:0",
		Peer:      taken.Addr().String(),
		JoinToken: tok.Reveal(),
	}
	if _, err := Open(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "needs --join") {
		t.Errorf("token without --join: %v", err)
	}

	cfg.Join = []string{first.Addr()}
	if _, err := Open(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "empty "+dir) {
		t.Fatalf("start while the peer port is in use: %v", err)
	}

	if err := taken.Close(); err != nil {
		t.Fatal(err)
	}

	second, stop := start(t, dir, etcd, func(c *Config) {
		c.Name = "s2"
		c.Peer = cfg.Peer
	})
	defer stop()

	testkit.EventuallyNoError(t, "the server has the state of the joined cluster", func() error {
		_, err := client.Of(second.system, api.Tokens).Get(t.Context(), "", tok.ID)
		return err
	})

	if _, err := os.Stat(filepath.Join(dir, storeMembersFile)); err == nil {
		t.Error("the saved store members were not removed after the start")
	}
}

// TestUnchangedStatusIsNotWritten checks that an idle server does not write its status again.
func TestUnchangedStatusIsNotWritten(t *testing.T) {
	testkit.SkipIfShort(t, "it observes an idle server for seconds")
	t.Parallel()

	s, _ := start(t, t.TempDir())
	written := regexp.MustCompile(`clusterd_api_request_seconds_count\{[^}]*kind="Server",verb="status"\} (\d+)`)

	count := func() string { return strings.Join(written.FindStringSubmatch(scrapeMetrics(t, s)), " ") }
	testkit.Eventually(t, "the server has written its status", func() bool { return count() != "" })

	// The status changes when the server becomes the leader, which may take a while.
	testkit.EventuallyNoError(t, "the server stops writing its status", func() error {
		before := count()
		time.Sleep(5 * statusInterval / 2)

		if after := count(); after != before {
			return fmt.Errorf("got %s, want still %s", after, before)
		}

		return nil
	})
}

func TestStoreSyncsByDefault(t *testing.T) {
	cfg, err := Config{Name: "s1", DataDir: t.TempDir(), Listen: "127.0.0.1:0"}.withDefaults()
	if err != nil {
		t.Fatal(err)
	}

	if s := (&Server{cfg: cfg, log: cfg.Log}); s.newStoreConfig(nil).NoSync {
		t.Error("got a store without fsync, want one whose writes survive a power loss")
	}
}
