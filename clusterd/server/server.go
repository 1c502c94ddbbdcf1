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
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/etcdstore"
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
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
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

	seedsWarning sync.Once // see listStoreSeeds
	handedOverAt time.Time // belongs to superviseServers, and outlasts its terms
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

// openGossip opens the gossip of a server that the others reach at host.
func (s *Server) openGossip(host string) (err error) {
	s.gossip, err = gossip.Open(gossip.Config{
		Name:      pki.ID{Role: pki.Server, Name: s.cfg.Name}.String(),
		Bind:      s.cfg.Gossip,
		Advertise: getIP(host),
		Keys:      s.creds.current.Load().set.GossipKeys(),
		Seeds:     s.listGossipSeeds,
		Log:       s.log.Named("gossip"),
	})

	return err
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

		IdentityIssuer:   s.cfg.Issuer,
		ServeDuringStart: s.serveDuringStart,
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

// openStore opens the external or the embedded etcd. It returns nil if the state is in memory.
// members are those of the store that this server joins, or nil.
func (s *Server) openStore(
	ctx context.Context, conf apiserver.Config, members map[string]string,
) (apiserver.Store, error) {
	if s.cfg.Etcd.isSet() {
		return etcdstore.OpenExternal(ctx, s.newExternalConfig())
	}

	if s.cfg.InMemory {
		return nil, nil
	}

	var err error

	s.lock, err = lockDataDir(s.cfg.DataDir)
	if err != nil {
		return nil, err
	}

	s.storeAuthorities = s.creds.getKeyIDs().Authorities
	store := s.newStoreConfig(members)

	// Two things show that the first start has not succeeded yet: a joining server still has members to join, and the
	// server of a new or restored cluster has not created the admin token.
	store.HasStarted = members == nil && !fileExists(filepath.Join(s.cfg.DataDir, adminTokenDueFile))
	store.WithoutMajority = func(ctx context.Context, local apiserver.LocalData) {
		s.runWithoutMajority(ctx, conf, local)
	}

	return etcdstore.Open(ctx, store)
}

// explainFailedJoin adds advice to an error at the start of a server that joins members.
func (s *Server) explainFailedJoin(err error, members map[string]string) error {
	if _, isRemoved := errors.AsType[*apiserver.RemovedError](err); isRemoved || members == nil {
		return err
	}

	return fmt.Errorf(
		"%w; if this server was removed from the cluster in the meantime, empty %s and join with a new token",
		err, s.cfg.DataDir)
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

// newStoreConfig returns the configuration of the embedded etcd.
func (s *Server) newStoreConfig(members map[string]string) etcdstore.Config {
	cert, key, ca := pki.FilePaths(filepath.Join(s.cfg.DataDir, identityDir))

	// The advertised host need not be an address of this machine, as behind NAT. So etcd listens on all addresses,
	// unless all servers run on this machine and use loopback.
	listen := s.peer
	if _, port, err := net.SplitHostPort(s.peer); err == nil && !s.cfg.isPeerLocal() {
		listen = net.JoinHostPort("0.0.0.0", port)
	}

	return etcdstore.Config{
		Dir:         filepath.Join(s.cfg.DataDir, storeDir),
		Name:        s.cfg.Name,
		Members:     members,
		Join:        members != nil,
		Seeds:       s.listStoreSeeds,
		PeerAddress: s.peer,
		PeerListen:  listen,
		PeerCert:    cert,
		PeerKey:     key,
		PeerCA:      ca,
		PeerName:    pki.ServerName,
		NoSync:      s.cfg.NoSync,
		Log:         s.log.Named("etcd"),
	}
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

	s.transferLeadership("")
	stopAPI()
	<-apiEnded

	err = cmp.Or(err, apiErr)

	err = errors.Join(recordRemoval(s.cfg.DataDir, s.cfg.Name, err), s.close())
	s.log.Info("server stopped")

	return err
}

// transferTimeout is how long a server waits for the transfer of its leadership.
const transferTimeout = 2 * time.Second

// transferLeadership transfers leadership to a server, or with "" to any healthy one. After that, the others do not
// have to wait for an election timeout when the store stops.
func (s *Server) transferLeadership(successor string) {
	ctx, cancel := context.WithTimeout(context.Background(), transferTimeout)
	defer cancel()

	if err := s.api.TransferLeadership(ctx, successor); err != nil {
		s.log.Warn("leadership transfer failed", "error", err)
	}
}

// shutdownTimeout is how long requests in progress may take when the server stops.
const shutdownTimeout = 500 * time.Millisecond

// headerTimeout is how long a client may take to send the headers of a request.
const headerTimeout = 10 * time.Second

// serve serves the API with TLS until ctx ends.
func (s *Server) serve(ctx context.Context) error {
	requests, cancelRequests := context.WithCancel(context.WithoutCancel(ctx))
	defer cancelRequests()

	server := s.newHTTPServer(requests, s.api)

	stopped := make(chan struct{})
	cancelShutdown := context.AfterFunc(ctx, func() {
		defer close(stopped)

		grace, cancel := context.WithTimeout(requests, shutdownTimeout)
		defer cancel()

		if err := server.Shutdown(grace); err != nil { // watches do not end on their own
			cancelRequests()
			_ = server.Close() // Shutdown has closed the listener
		}

		// Tunnels are hijacked connections, which the HTTP server does not close.
		s.hub.Close()
	})
	defer cancelShutdown()

	if err := s.serveTLS(server, s.listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}

	<-stopped

	return nil
}

// newHTTPServer returns a server of the API whose requests end with ctx.
func (s *Server) newHTTPServer(ctx context.Context, handler http.Handler) *http.Server {
	server := &http.Server{
		Handler:           handler,
		TLSConfig:         s.creds.identity.ServerTLS(),
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       2 * time.Minute,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		// Failed TLS handshakes of clients are no errors of the server.
		ErrorLog: s.log.Named("http").StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}
	limit.ConfigureHTTP(server)

	return server
}

// serveTLS runs a result of newHTTPServer, with the limits for clients that have not authenticated.
func (s *Server) serveTLS(server *http.Server, listener net.Listener) error {
	limited := limit.Listen(listener, limit.NewRefusals(s.log, "api"))
	defer limited.Close()

	return server.ServeTLS(limited, "", "")
}

// seedsTimeout is how long gossip waits for the addresses of its seeds.
const seedsTimeout = time.Second

// listGossipSeeds returns the gossip addresses of the other servers and of the nodes. After an error it returns none,
// which makes gossip keep its previous seeds.
func (s *Server) listGossipSeeds() []string {
	ctx, cancel := context.WithTimeout(context.Background(), seedsTimeout)
	defer cancel()

	servers, _, err := client.Of(s.system, api.Servers).List(ctx, "", nil)
	if err != nil {
		return nil
	}

	nodes, _, err := client.Of(s.system, api.Nodes).List(ctx, "", nil)
	if err != nil {
		return nil
	}

	var seeds []string
	for _, other := range servers {
		if other.Meta.Name != s.cfg.Name {
			seeds = append(seeds, other.Spec.Gossip)
		}
	}

	// A passive cluster was restored and not activated yet, so the listed nodes may still belong to the original
	// cluster. Nodes of the restored cluster join this server by themselves.
	if s.api.IsPassive() {
		return seeds
	}

	for _, node := range nodes {
		if node.Status.Gossip != "" {
			seeds = append(seeds, node.Status.Gossip)
		}
	}

	return seeds
}

// getIP returns host if it is an IP address, or else an empty string. Gossip does not resolve
// names.
func getIP(host string) string {
	if net.ParseIP(host) == nil {
		return ""
	}

	return host
}

// getPeer returns the role and the name in the client certificate of a connection.
func getPeer(cs *tls.ConnectionState) (role, name string, ok bool) {
	r, name, ok := pki.IdentifyPeer(cs)
	return string(r), name, ok
}

// tunnels adapts the hub to the interface of the API server.
type tunnels struct{ *tunnel.Hub }

func (t tunnels) Connected() []string { return t.ListNodes() }
