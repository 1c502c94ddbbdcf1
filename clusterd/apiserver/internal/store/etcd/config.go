package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// Config configures a member of the cluster's store.
type Config struct {
	Dir  string // data directory, created with mode 0700
	Name string // name of this member, unique in the cluster

	// PeerAddress is the host:port for the other members; the default is a port on
	// loopback. PeerListen is the ip:port to listen on; the default is PeerAddress.
	PeerAddress, PeerListen string
	// PeerCert, PeerKey and PeerCA are PEM files. Peers use mutual TLS. New certificates in
	// the files take effect at the next handshake.
	PeerCert, PeerKey, PeerCA string
	// PeerName is a DNS name that the certificate of every peer must have, because the CA
	// also signs certificates of other machines. If it is empty, all certificates of the CA
	// are accepted.
	PeerName string

	// Members are the initial members by name, with their PeerAddress. Empty means a
	// single-member cluster. It is ignored if Dir contains data.
	Members map[string]string
	// Join means that this member was added to an existing cluster. The current list of
	// members is then requested from Members.
	Join bool
	// Seeds returns hosts at which other members may be, if they are not at their recorded addresses.
	// It may be nil.
	Seeds func(context.Context) []string

	// HasStarted means that this member has run before, so that missing files are damage.
	HasStarted bool
	// CheckValue returns an error for an entry that no client has written like this. It may be nil.
	CheckValue func(store.Entry) error
	// WithoutMajority is called with the data of a member that has started before and now waits for
	// a majority. It must return when ctx ends. Open then waits without a time limit. It may be nil.
	WithoutMajority func(ctx context.Context, local store.Page)

	singleMember bool // remove all other members, see Recover

	Quota int64 // maximum size of the data in bytes; default 8 GiB
	// NoSync disables fsync. Only for tests.
	NoSync bool
	Log    hclog.Logger
}

// defaultQuota is the default of Config.Quota.
const defaultQuota = 8 << 30

// maxRequest is the maximum size of a transaction in bytes. One of a config has its data three times: as spec,
// effective spec and version. So this holds three times the largest request to the API, and the rest of a group.
const maxRequest = 32 << 20

// embed returns the configuration for etcd, and the path of the client socket.
func (c Config) embed() (cfg *embed.Config, socket string, err error) {
	if c.Dir == "" || c.PeerCert == "" || c.PeerKey == "" || c.PeerCA == "" {
		return nil, "", errors.New("a data directory and the peer certificate, key and CA files are required")
	}

	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return nil, "", err
	}

	socket, err = socketPath(c.Dir)
	if err != nil {
		return nil, "", err
	}

	cfg = embed.NewConfig()
	cfg.Dir = c.Dir
	cfg.Name = cmp.Or(c.Name, cfg.Name)

	client := []url.URL{{Scheme: "unix", Path: socket}}
	cfg.ListenClientUrls = client
	cfg.AdvertiseClientUrls = client

	// etcd must not open the peer port: this package serves it, because etcd's own server cannot be extended.
	cfg.ListenPeerUrls = nil // see peerServer
	cfg.AdvertisePeerUrls = []url.URL{{Scheme: "https", Host: c.getAddress()}}
	cfg.PeerTLSInfo = c.peerTLS()

	cfg.InitialCluster = cfg.InitialClusterFromName(cfg.Name)
	if len(c.Members) > 0 {
		cfg.InitialCluster = initialCluster(c.Members)
	}

	cfg.ForceNewCluster = c.singleMember
	if c.Join {
		cfg.ClusterState = embed.ClusterStateFlagExisting
	}

	cfg.QuotaBackendBytes = cmp.Or(c.Quota, defaultQuota)
	cfg.UnsafeNoFsync = c.NoSync
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(c.newMemberLog())
	tuneMember(cfg)

	return cfg, socket, nil
}

// getAddress returns PeerAddress or its default.
func (c Config) getAddress() string { return cmp.Or(c.PeerAddress, "127.0.0.1:0") }

// tuneMember sets the limits and intervals that are the same for all members.
func tuneMember(cfg *embed.Config) {
	cfg.MaxTxnOps = store.MaxOps
	cfg.MaxRequestBytes = maxRequest

	// A transaction has up to a megabyte. With the defaults, a member would read gigabytes
	// of log at its start, and keep the end of the log in memory.
	cfg.SnapshotCount = 200
	cfg.SnapshotCatchUpEntries = 200

	// An idle server spends its CPU time on timers. The shortest election timeout stays
	// 1 s; etcd requires at least five heartbeats in it.
	cfg.TickMs = 200
	cfg.ElectionMs = 1000

	// The write-ahead log makes writes durable. After a crash, etcd replays what is missing
	// in the database.
	cfg.BackendBatchInterval = 500 * time.Millisecond

	// The history is for paginated lists and resumed watches, which need minutes, not
	// hours.
	cfg.AutoCompactionMode = embed.CompactorModePeriodic
	cfg.AutoCompactionRetention = "5m"

	cfg.EnableGRPCGateway = false
}

// peerTLS returns the TLS configuration for connections between members.
func (c Config) peerTLS() transport.TLSInfo {
	info := transport.TLSInfo{CertFile: c.PeerCert, KeyFile: c.PeerKey, TrustedCAFile: c.PeerCA, ClientCertAuth: true}
	if c.PeerName != "" {
		// The name replaces the checks of addresses, which change.
		info.AllowedHostnames = []string{c.PeerName}
		info.ServerName = c.PeerName
	}

	return info
}

func (c Config) newMemberLog() *zap.Logger {
	return zap.New(logCore{log: c.logger()}, zap.WithPanicHook(lostWritesHook{dir: c.Dir}))
}

func (c Config) logger() hclog.Logger {
	if c.Log == nil {
		return hclog.NewNullLogger()
	}

	return c.Log
}

// maxSocketPath is the size of sun_path without the final NUL.
const maxSocketPath = 107

// socketPath returns a path in a directory that only this user can access. It is below dir,
// or in a new temporary directory if dir is too long for a socket path.
func socketPath(dir string) (string, error) {
	abs, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}

	private := filepath.Join(abs, "client")
	if len(private)+len("/sock") > maxSocketPath {
		private, err = os.MkdirTemp("", socketDirPrefix)
		if err != nil {
			return "", err
		}
	} else if err := os.MkdirAll(private, 0o700); err != nil {
		return "", err
	}

	if err := os.Chmod(private, 0o700); err != nil { // the directory may exist with other permissions
		return "", fmt.Errorf("protect the client socket: %w", err)
	}

	return filepath.Join(private, "sock"), nil
}

// socketDirPrefix begins the names of temporary directories for sockets.
const socketDirPrefix = "clusterd-store-"

// removeSocketDir removes the directory of socket if it is a temporary one.
func removeSocketDir(socket string) {
	if dir := filepath.Dir(socket); strings.HasPrefix(filepath.Base(dir), socketDirPrefix) {
		_ = os.RemoveAll(dir) // it is empty, and temporary
	}
}
