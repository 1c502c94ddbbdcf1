// Package server connects the parts of the control plane: credentials, the API server with its
// store, the tunnels to the nodes, gossip, and on the leader the scheduler and controllers.
//
// Invariants:
//   - The parts depend on each other only through interfaces, which this package provides.
//     Scheduler and controllers use the same API as other clients.
//   - All network connections use TLS.
//   - The loops of the leader run only during its term, and each of their writes carries the
//     fence of that term.
//   - The API server and its store stop after everything that writes to them.
package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/dryrun"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/oidc"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server/snapshots"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/gossip"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Server is a server of the control plane. Callers of Open must call Run, which releases its
// resources.
type Server struct {
	cfg      Config
	log      hclog.Logger
	creds    *credentials
	listener net.Listener
	addr     string // host:port at which others reach the API
	peer     string // host:port at which other servers reach its store; empty with an external etcd
	api      *apiserver.Server
	hub      *tunnel.Hub
	gossip   *gossip.Gossip
	signals  *signals
	system   *client.Client // in-process client with all permissions
	planner  *planner
	metrics  *metrics
	audit    *auditLog // nil if disabled
	lock     *os.File  // of the data directory
	ready    chan struct{}

	termChanged      wait.Signal // this server has become the leader, or ceased to be
	storeAuthorities string      // IDs of those that the embedded etcd trusts: it reads them only at its start

	snapshots *snapshots.Saver // nil if this server saves none

	seedsWarning sync.Once       // see listStoreSeeds
	handovers    handoverHistory // belongs to superviseServers, and outlasts its terms
}

// Open listens on the server's addresses and opens its state. The first start with an empty
// data directory creates a cluster, or joins one.
func Open(ctx context.Context, cfg Config) (*Server, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}

	s := &Server{cfg: cfg, log: cfg.Log, ready: make(chan struct{}), termChanged: wait.NewSignal()}
	if err := s.open(ctx); err != nil {
		_ = s.close() // err is the cause
		return nil, recordRemoval(s.cfg.DataDir, s.cfg.Name, s.cfg.explainDamage(err))
	}

	return s, nil
}

// open prepares the parts of the server in the order of their dependencies. The API server opens last, so earlier parts
// reach s.api through callbacks.
func (s *Server) open(ctx context.Context) (err error) {
	// Other users may enter the directory, because it has the public CA certificate.
	if err := os.MkdirAll(s.cfg.DataDir, 0o755); err != nil {
		return fmt.Errorf("create the data directory: %w", err)
	}

	if err := checkRemoved(s.cfg.DataDir); err != nil {
		return err
	}

	if err := s.checkName(); err != nil {
		return err
	}

	clusterExists, err := s.checkStoreLocation(ctx)
	if err != nil {
		return err
	}

	s.listener, err = net.Listen("tcp", s.cfg.Listen)
	if err != nil {
		return fmt.Errorf("listen for the API: %w", err)
	}

	host, err := s.setAddresses(s.listener.Addr().String())
	if err != nil {
		return err
	}

	joined, err := s.join(ctx, host)
	if err != nil {
		return err
	}

	s.creds, err = openCredentials(s.cfg, s.cfg.getCertificateHosts(host), joined.keys)
	if err != nil {
		return err
	}

	// Gossip opens before the API server, which gets from it which servers are dead.
	if err := s.openGossip(host); err != nil {
		return err
	}

	s.hub = tunnel.NewHub(s.log.Named("tunnel"))
	s.signals = newSignals(s.gossip, s.hub)
	s.planner = newPlanner(func() reconcile.Feed {
		return s.api.Feed(api.Nodes, api.NodePools, api.Images, api.Pods)
	}, s.log)
	s.audit = openAudit(s.cfg.AuditLog, s.cfg.Name, s.log.Named("audit"))

	s.snapshots, err = s.newSnapshotSaver()
	if err != nil {
		return err
	}

	conf, err := s.newAPIConfig()
	if err != nil {
		return err
	}

	notes, err := loadRestoreNotes(s.cfg.DataDir)
	if err != nil {
		return err
	}

	conf.KeptPods = notes.KeptPods
	conf.ReplacedVolumes = notes.ReplacedVolumes
	conf.Revocations = notes.Revocations
	conf.PassiveSince = notes.PassiveSince

	conf.ClusterExists = clusterExists
	if err := s.openAPI(ctx, conf, joined.members); err != nil {
		return err
	}

	return s.recordStart()
}

// newAPIConfig registers the metrics, and returns the configuration of the API server without its store.
func (s *Server) newAPIConfig() (apiserver.Config, error) {
	addresses := func() egress.Cluster { return s.api.Addresses() }

	images := s.cfg.Registry
	if images == nil {
		var err error

		images, err = newRegistries(s.cfg.RegistriesDir, addresses)
		if err != nil {
			return apiserver.Config{}, err
		}
	}

	reg := daemon.NewMetrics()
	s.metrics = newMetrics(reg)
	s.registerDiagnostics(reg)

	if s.snapshots != nil {
		reg.MustRegister(s.snapshots)
	}

	conf := apiserver.Config{
		Name:         s.cfg.Name,
		ClusterName:  s.cfg.Cluster,
		PodsCIDR:     s.cfg.Pods.String(),
		ServicesCIDR: s.cfg.Services.String(),
		Version:      daemon.Version(),
		Level:        s.cfg.Level,
		Lease:        s.cfg.Lease,
		IsDead:       s.signals.isDead,
		IsReachable:  s.isReachable,
		CountNodes:   s.signals.countNodes,
		Peer:         getPeer,
		Issuer:       issuer{s.creds},
		CAExpiresAt:  s.creds.getCAExpiry,
		Tunnels:      tunnels{s.hub},
		Planner:      s.planner,
		Simulator:    dryrun.Simulator{},
		Registry:     images,
		Logins:       &oidc.Verifier{Cluster: addresses, Log: s.log.Named("login")},
		Keys:         s.creds.current.Load().set,
		SpoolDir:     filepath.Join(s.cfg.DataDir, spoolDir),
		Log:          s.log,
		Metrics:      daemon.MetricsHandler(reg),
		Meter:        s.metrics,
		DaemonLog:    diagnostics.LogPath(s.cfg.DataDir),
		Servers:      s.newServerTransport(),
		Maintenance:  maintenance.NewQueue(maintenance.Server, s.cfg.DataDir),
		ResetServers: fileExists(filepath.Join(s.cfg.DataDir, singleMemberFile)),

		IdentityIssuer: s.cfg.Issuer,
	}
	if s.audit != nil {
		// A nil pointer would make the interface non-nil.
		conf.Audit = s.audit
	}

	if s.cfg.Etcd.isSet() {
		conf.External = &apiserver.ExternalEtcd{Endpoints: s.cfg.Etcd.Endpoints, Prefix: s.cfg.Etcd.Prefix}
	}

	return conf, nil
}

// openAPI opens the store and the API server. members are those of the store that this server joins, or nil.
func (s *Server) openAPI(ctx context.Context, conf apiserver.Config, members map[string]string) (err error) {
	conf.Store, err = s.openStore(ctx, conf, members)
	if err != nil {
		return s.explainFailedJoin(err, members)
	}

	s.api, err = apiserver.Open(ctx, conf)
	if err != nil {
		return s.explainFailedJoin(err, members)
	}

	// The helper of an upgrade rolls it back unless the daemon records its start (decision 99).
	if err := conf.Maintenance.RecordStart(); err != nil {
		s.log.Warn("start not recorded", "error", err)
	}

	s.metrics.stats = s.api.Stats
	s.system = client.InProcess(s.api.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: s.cfg.Name}))

	return nil
}

// recordStart notes in the data directory that the server is part of its cluster, and removes the files
// that were only for this start.
func (s *Server) recordStart() error {
	if err := atomicfile.Remove(filepath.Join(s.cfg.DataDir, storeMembersFile)); err != nil {
		return err
	}

	if err := s.saveEtcdPrefix(); err != nil {
		return err
	}

	if err := atomicfile.Remove(filepath.Join(s.cfg.DataDir, restoreNotesFile)); err != nil {
		return err
	}

	return atomicfile.Remove(filepath.Join(s.cfg.DataDir, singleMemberFile))
}

// setAddresses sets the addresses at which others reach this server, which listens on bound,
// and returns their host.
func (s *Server) setAddresses(bound string) (host string, err error) {
	s.addr, host, err = s.cfg.getAdvertised(bound)
	if err != nil {
		return "", err
	}

	if !s.cfg.Etcd.isSet() {
		s.peer, err = s.cfg.getPeerAddress(host)
	}

	return host, err
}

// close releases all resources, also after open has failed.
func (s *Server) close() error {
	var errs []error

	if s.listener != nil {
		_ = s.listener.Close() // serve has closed it, unless open has failed
	}

	if s.gossip != nil {
		errs = append(errs, s.gossip.Close())
	}

	if s.hub != nil {
		s.hub.Close()
	}

	if s.api != nil {
		errs = append(errs, s.api.Close())
	}

	if s.audit != nil {
		errs = append(errs, s.audit.Close())
	}

	if s.lock != nil {
		errs = append(errs, s.lock.Close())
	}

	return errors.Join(errs...)
}

// Addr returns host:port at which others reach the API.
func (s *Server) Addr() string { return s.addr }

// Ready returns a channel that is closed when the server has registered itself and has
// written the credentials for its users.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Run serves until ctx is done.
func (s *Server) Run(ctx context.Context) error {
	// The API server stops last, so it has its own context.
	apiCtx, stopAPI := context.WithCancel(context.WithoutCancel(ctx))
	apiEnded := make(chan struct{})

	var apiErr error

	go func() {
		defer close(apiEnded)
		apiErr = s.api.Run(apiCtx)
	}()

	s.log.Info("server started",
		"name", s.cfg.Name, "address", s.addr, "gossip", s.gossip.Addr(), "version", daemon.Version())

	err := daemon.Run(ctx,
		daemon.Func(func(ctx context.Context) error { // ends the other parts if the API server fails
			select {
			case <-apiEnded:
				return apiErr
			case <-ctx.Done():
				return nil
			}
		}),
		daemon.WithName("serve the API", daemon.Func(s.serve)),
		daemon.WithName("serve the local socket", daemon.Func(s.serveSocket)),
		daemon.WithName("gossip", s.gossip),
		s.signals,
		daemon.WithName("forecast", s.planner),
		daemon.WithName("register", daemon.Func(s.register)),
		daemon.WithName("lead", daemon.Func(s.lead)),
		daemon.WithName("keys", daemon.Func(s.followKeys)),
		daemon.Func(s.renewCertificate),
		daemon.Func(s.saveSnapshots),
		daemon.Func(s.recordDowntime),
	)

	_ = s.transferLeadership("") // it stops anyway
	stopAPI()
	<-apiEnded

	err = s.cfg.explainDamage(cmp.Or(err, apiErr))

	err = errors.Join(recordRemoval(s.cfg.DataDir, s.cfg.Name, err), s.close())
	s.log.Info("server stopped")

	return err
}

// transferTimeout is how long a server waits for the transfer of its leadership.
const transferTimeout = 2 * time.Second

// transferLeadership transfers leadership to a server, or with "" to any healthy one. After that, the others do not
// have to wait for an election timeout when the store stops. It also logs its error.
func (s *Server) transferLeadership(successor string) error {
	ctx, cancel := context.WithTimeout(context.Background(), transferTimeout)
	defer cancel()

	err := s.api.TransferLeadership(ctx, successor)
	if err != nil {
		s.log.Warn("leadership transfer failed", "error", err)
	}

	return err
}

// getPeer returns the role and the name in the client certificate of a connection.
func getPeer(cs *tls.ConnectionState) (role, name string, ok bool) {
	r, name, ok := pki.IdentifyPeer(cs)
	return string(r), name, ok
}

// tunnels adapts the hub to the interface of the API server.
type tunnels struct{ *tunnel.Hub }

func (t tunnels) Connected() []string { return t.ListNodes() }
