// Package etcdtest runs an external etcd on loopback for tests: a single member in the
// test's process, or several members in separate processes that can be killed.
//
// Invariants:
//   - Limits are high enough for the transactions of clusterd.
//   - Auth tokens expire after one second.
//   - Nothing remains after the test.
package etcdtest

import (
	"net/url"
	"sync"
	"testing"

	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// Start starts an etcd and returns its endpoint. change may modify the configuration, or be
// nil.
func Start(t testing.TB, change func(*embed.Config)) (endpoint string) {
	t.Helper()
	endpoint, _ = Run(t, change)

	return endpoint
}

// Run is Start with a function that stops the etcd before the end of the test.
func Run(t testing.TB, change func(*embed.Config)) (endpoint string, stop func()) {
	t.Helper()

	cfg := config(t.TempDir())
	if change != nil {
		change(cfg)
	}

	etcd, err := embed.StartEtcd(cfg)
	if err != nil {
		t.Fatal(err)
	}

	stop = sync.OnceFunc(etcd.Close)
	t.Cleanup(stop)
	testkit.Receive(t, "etcd is ready", etcd.Server.ReadyNotify())

	return cfg.ListenClientUrls[0].Scheme + "://" + etcd.Clients[0].Addr().String(), stop
}

// config returns the configuration of a single-member etcd on free ports.
func config(dir string) *embed.Config {
	cfg := embed.NewConfig()
	cfg.Dir = dir
	cfg.UnsafeNoFsync = true
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.MaxTxnOps = 1024
	cfg.MaxRequestBytes = 32 << 20
	cfg.AuthTokenTTL = 1
	cfg.BcryptCost = 4 // the smallest allowed values
	cfg.ListenPeerUrls = loopback("127.0.0.1:0")
	cfg.ListenClientUrls = loopback("127.0.0.1:0")

	return cfg
}

func loopback(addr string) []url.URL { return []url.URL{{Scheme: "http", Host: addr}} }
