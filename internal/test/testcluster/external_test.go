package testcluster

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/etcdtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestServersShareEtcd runs two servers with an external etcd. Both accept writes. When the
// leader is killed or stopped, the other one becomes the leader and continues the
// controllers' work, and no pod is restarted.
func TestServersShareEtcd(t *testing.T) {
	markSlow(t)

	c := Start(t, Config{
		Servers:  2,
		Separate: true,
		Nodes:    1,
		External: server.Etcd{Endpoints: []string{etcdtest.Start(t, nil)}},
	})
	apps := client.Of(c.Client(), api.Apps)
	servers := client.Of(c.Client(), api.Servers)
	scale := func(to int) {
		t.Helper()
		app := newApp("fake/run", to)
		c.Await("the app is written", func(ctx context.Context) (bool, error) {
			_, err := apps.Put(ctx, app)
			return err == nil, err
		})
	}

	podClient := client.Of(c.Client(), api.Pods)
	first := "" // UID of the first pod
	running := func(want int) {
		t.Helper()
		c.Await("the pods run", func(ctx context.Context) (bool, error) {
			pods, _, err := podClient.List(ctx, "default", nil)
			ready := 0
			kept := first == ""
			for _, p := range pods {
				if p.Status.Ready {
					ready++
				}

				if p.Meta.UID == first && p.Status.Restarts() == 0 {
					kept = true
				}
			}

			if first == "" && ready == 1 {
				first = pods[0].Meta.UID
			}

			return ready == want && kept, err
		})
	}

	for i := range c.URLs() {
		name := []string{"one", "two"}[i]
		mustCreate(t, c.ClientOf(c.URLs()[i]), api.Namespaces, newNamespace(name))

		if _, err := getObject(t, c.ClientOf(c.URLs()[1-i]), api.Namespaces, "", name); err != nil {
			t.Errorf("a server does not return the other server's write: %v", err)
		}
	}

	scale(1)
	running(1)

	// One list has both roles, because a slow leader loses its lease.
	var leader, other *Process

	c.Await("one server is the leader, and the other is on standby", func(ctx context.Context) (bool, error) {
		all, _, err := servers.List(ctx, "", nil)

		byRole := map[api.ServerRole]*Process{}
		for _, s := range all {
			byRole[s.Status.Role] = c.findRunningServer(s.Meta.Name)
		}

		leader = byRole[api.ServerLeader]
		other = byRole[api.ServerStandby]

		return leader != nil && other != nil, err
	})

	err := retryUnready(t, func() error { return servers.Delete(t.Context(), "", other.name, "") })
	if !api.Is(err, api.Conflict) || !strings.Contains(err.Error(), "stop it first") {
		t.Errorf("delete of a running server: got %v, want the advice to stop it first", err)
	}

	err = retryUnready(t, func() error {
		return c.Client().Call(t.Context(), http.MethodPost, "/v1/snapshot", nil, api.SnapshotRequest{}, nil)
	})
	if err == nil || !strings.Contains(err.Error(), "etcdctl snapshot save") {
		t.Errorf("snapshot with an external etcd: got %v, want the advice to use etcdctl", err)
	}

	leader.Kill()
	killed := time.Now()
	scale(2)
	wrote := time.Since(killed)
	running(2)
	t.Logf("leader killed: first write after %v, new pod running after %v",
		wrote.Round(time.Millisecond), time.Since(killed).Round(time.Millisecond))
	c.awaitRole(leader.name, api.ServerDead)
	c.awaitRole(other.name, api.ServerLeader)
	leader.Start()
	c.awaitRole(leader.name, api.ServerStandby, api.ServerLeader) // if the other one was slow

	stopped := time.Now()
	other.Stop()
	scale(3)
	running(3)
	t.Logf("leader stopped: new pod running after %v", time.Since(stopped).Round(time.Millisecond))

	c.awaitRole(other.name, api.ServerDead)
	c.deleteServer(other.name)

	again, err := other.start(t.Context())
	if err == nil {
		err = again.run(t.Context())
	}

	if err == nil {
		t.Error("a deleted server started")
	}

	if _, err := getObject(t, c.Client(), api.Servers, "", other.name); !api.Is(err, api.NotFound) {
		t.Errorf("a deleted server exists again: %v", err)
	}
}

// TestSharedEtcdIsLinearizable (properties P1 and P2) checks the history of two servers
// that share an etcd with a program that writes all the time.
func TestSharedEtcdIsLinearizable(t *testing.T) {
	markSlow(t)

	etcd := etcdtest.Start(t, nil)

	neighbour, err := clientv3.New(clientv3.Config{Endpoints: []string{etcd}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithCancel(t.Context())
	writes := 0

	var all sync.WaitGroup
	defer func() {
		stop()
		all.Wait()

		if writes == 0 {
			t.Error("the other program has written nothing")
		}

		if err := neighbour.Close(); err != nil {
			t.Error(err)
		}
	}()
	all.Go(func() {
		for ctx.Err() == nil {
			if _, err := neighbour.Put(ctx, "/clusterd.neighbour", "x"); err == nil { // a slow etcd may time out
				writes++
			}

			_ = wait.Sleep(ctx, 10*time.Millisecond)
		}
	})
	c := Start(t, Config{Servers: 2, Separate: true, External: server.Etcd{Endpoints: []string{etcd}}})
	checkLinearizable(t, c, 2, loseLeader(c))
}

// mustNotStart checks that a server does not start, and returns an error that contains
// want.
func mustNotStart(t *testing.T, cfg server.Config, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	cfg.Name = "s9"
	cfg.Listen = "127.0.0.1:0"
	cfg.Gossip = "127.0.0.1:0"

	s, err := server.Open(ctx, cfg)
	if err == nil {
		over, end := context.WithCancel(ctx)
		end()
		_ = s.Run(over) // releases the server; the test fails below
	}

	if err == nil || !strings.Contains(err.Error(), want) || ctx.Err() != nil {
		t.Errorf("got %v, want %q", err, want)
	}
}

// TestOneClusterOneStore checks that a server does not start with a configuration that
// would split the cluster, or give an empty cluster to existing nodes. It must not write
// anything in these cases.
func TestOneClusterOneStore(t *testing.T) {
	markSlow(t)

	etcd := server.Etcd{Endpoints: []string{etcdtest.Start(t, nil)}}
	empty := server.Etcd{Endpoints: []string{etcdtest.Start(t, nil)}}
	outside := Start(t, Config{External: etcd})
	inside := Start(t, Config{Etcd: true})
	fresh := func() string { return filepath.Join(t.TempDir(), "server") }
	elsewhere := etcd
	elsewhere.Prefix = "/other"
	down := server.Etcd{Endpoints: []string{"http://127.0.0.1:1"}}
	outsideDir := outside.dir

	insideDir := fresh()
	if err := os.MkdirAll(filepath.Join(insideDir, "store"), 0o700); err != nil {
		t.Fatal(err)
	}

	for name, o := range map[string]struct {
		cfg  server.Config
		want string
	}{
		"second first server": {server.Config{DataDir: fresh(), Etcd: etcd}, "to join it, use --join"},
		"without endpoints":   {server.Config{DataDir: outsideDir}, "start the server with --etcd-endpoints"},
		"other prefix":        {server.Config{DataDir: outsideDir, Etcd: elsewhere}, "has the prefix /clusterd"},
		"other etcd": {
			server.Config{DataDir: outsideDir, Etcd: empty},
			"has no cluster below /clusterd",
		},
		"no etcd": {
			server.Config{DataDir: fresh(), Etcd: down},
			"--etcd-endpoints: connect to etcd at http://127.0.0.1:1",
		},
		"has embedded etcd": {server.Config{DataDir: insideDir, Etcd: empty}, "already has a store"},
		"join in another etcd": {
			server.Config{
				DataDir:   fresh(),
				Etcd:      empty,
				Join:      []string{outside.Addr()},
				JoinToken: outside.newToken(api.RoleServer),
			},
			"use the etcd and the prefix of the other servers",
		},
		"join without endpoints": {
			server.Config{
				DataDir:   fresh(),
				Join:      []string{outside.Addr()},
				JoinToken: outside.newToken(api.RoleServer),
			},
			"start the server with --etcd-endpoints",
		},
		"join servers without etcd": {
			server.Config{
				DataDir:   fresh(),
				Etcd:      etcd,
				Join:      []string{inside.Addr()},
				JoinToken: inside.newToken(api.RoleServer),
			},
			"without --etcd-endpoints",
		},
	} {
		t.Run(name, func(t *testing.T) {
			o.cfg.Peer = testkit.FreeAddress(t)
			o.cfg.NoSync = true
			mustNotStart(t, o.cfg, o.want)

			if _, err := os.Stat(filepath.Join(o.cfg.DataDir, "keys.json")); err == nil && o.cfg.DataDir != outsideDir {
				t.Error("the server wrote keys")
			}
		})
	}

	_, err := server.Restore(server.RestoreConfig{Config: server.Config{DataDir: outsideDir}})
	if err == nil || !strings.Contains(err.Error(), "etcdutl snapshot restore") {
		t.Errorf("restore with an external etcd: got %v, want the advice to use etcdutl", err)
	}

	err = server.Recover(t.Context(), server.Config{DataDir: outsideDir})
	if err == nil || !strings.Contains(err.Error(), "in an external etcd") {
		t.Errorf("recover with an external etcd: got %v, want a refusal", err)
	}
}
