// Package apiserver serves the API of the cluster. All parts of clusterd read and change the
// state of the cluster through it, and only it accesses the store.
//
// This package has the router, authentication and the composition of the server. The packages
// below internal do the work:
//   - store: keys, revisions and transactions, in an embedded etcd, an external etcd or memory
//   - state: kinds, snapshots, the cache with its watches, and transactions on objects
//   - objects: handlers for reads, writes, watches, batches, plans and explanations
//   - admission: the rules of each kind for admission, quota, status, deletion and plans
//   - admission/volumes, admission/pods, admission/workloads: the largest kinds; admission/kinds: the table of all
//   - admission/hosts, admission/ipam: hosts of routes; addresses, node ports and subnets
//   - auth: authorization, and the end of streams whose caller has lost access
//   - flowcontrol: fair queuing of requests
//   - idempotency: results of requests, for retries with the same idempotency key
//   - leadership: leader election, fencing and the run leases of nodes
//   - membership: joins, the keys of nodes, removed servers, and the level of the cluster
//   - migration: the check of all stored objects at the start, and the conversion of those of earlier builds
//   - logins: tokens for the ID tokens of OIDC providers
//   - keyring, rotation: the keys that servers share, and their rotation
//   - podidentity: the identity tokens of pods, and the documents that verify them
//   - nodes: requests to the agents of nodes, such as logs, exec and images
//   - certificates: the certificates of routes, and their private keys
//   - monitoring: metrics of objects, and the targets of Prometheus
//   - domains: the hosts that apps claim for their routes
//   - drivers: calls of CSI drivers, and what nodes need to mount their volumes
//   - events: the latest events of each object
//   - changes: who changed which object
//   - problems: when problems began and ended
//   - space, spool: disk space of the store, and temporary files
//   - httpapi, strictjson: request and response bodies
//
// Guarantees:
//   - Reads are linearizable. A response includes every write that any server acknowledged before
//     the request. Only a caller who asks for a stale read gets an older state.
//   - A write is one transaction. It fails or is planned again if anything that it has read changed.
//   - The spec is stored as it was sent. Defaults are applied to effective when the spec is written.
//     Writes of a status change neither.
//   - A watch never skips a change. If changes are missing, it ends with the error gone.
//   - A server whose store does not answer ends its watches and waits, so that their clients fail over.
//   - Only health checks, logins, joins, renewals and the public identity keys work without a token or a valid
//     certificate.
//
// A write goes through these steps: the router finds the route and authenticates the caller.
// Package admission parses and validates the object, and plans the transaction. Package state
// commits it if nothing that the plan has read has changed, and otherwise plans again. The watch of
// the store then updates state.Cache, which serves reads and watches.
package apiserver

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/ipam"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/kinds"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/certificates"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/changes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/domains"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/drivers"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/effects"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/events"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/flowcontrol"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/idempotency"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/images"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/leadership"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/logins"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/membership"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/monitoring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/nodes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/objects"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/podidentity"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/problems"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/rotation"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/space"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/spool"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/whatif"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/slots"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// Store holds the state of a cluster. Package etcdstore opens those that are not in memory.
type Store = store.Store

// StoreTxn is what a Store commits. Simulations need it to wrap one.
type StoreTxn = store.Txn

// MemoryStore is a Store that simulations can save and restore.
type MemoryStore = store.Memory

// NewMemoryStore returns an empty store in memory.
func NewMemoryStore() *MemoryStore { return store.NewMemory() }

// ExternalEtcd is the location of a store that its operator runs.
type ExternalEtcd = store.ExternalEtcd

// Registry resolves the tags of images to digests.
type Registry = admission.Registry

// LoginVerifier checks the ID tokens of logins.
type LoginVerifier = logins.Verifier

// Planner predicts on which nodes pods would run.
type Planner = admission.Planner

// Tunnels connects to the agents of nodes.
type Tunnels = nodes.Tunnels

// Issuer signs the certificates of machines that join.
type Issuer = membership.Issuer

// RemovedError reports that this server was removed from its cluster.
type RemovedError = membership.RemovedError

// LeaseTable has the run leases that a leader has granted. A run lease is a node's timed permission to run pods that
// must not run twice.
type LeaseTable = leadership.LeaseTable

// Duration of run leases, and the margin that the leader waits after their end.
const (
	LeaseDefault = leadership.LeaseDefault
	LeaseMargin  = leadership.LeaseMargin
)

// Default networks of a cluster.
const (
	DefaultPods     = "10.244.0.0/16"
	DefaultServices = "10.96.0.0/16"
)

// maxChangesSize limits the bytes of all records of changes together, apart from those of sessions.
const maxChangesSize = 32 << 20

// Config configures a Server. Everything but Name is optional.
type Config struct {
	Name string // name of this server
	// ClusterName is the name of the cluster that users see. It has no other meaning.
	ClusterName string
	Version     string // version of this program
	Level       int    // highest level of the cluster that this server supports; defaults to api.Level

	// Store holds the state; by default it is in memory. The server closes it, also if Open fails.
	Store Store
	// External is the location of Store if it is an external etcd.
	External *ExternalEtcd
	// ClusterExists makes Open fail if the store has no cluster, because it is then the wrong store.
	ClusterExists bool
	// ResetServers removes all registered servers, and what nodes have reported about their volumes. It is
	// set after the store was restored or recovered, when this server is its only member.
	ResetServers bool
	// KeptPods replace the pods that a restored store has for their apps. They need ResetServers.
	KeptPods []*api.Pod
	// ReplacedVolumes have got other data since the snapshot, so their pods wait for a user. They need ResetServers.
	ReplacedVolumes []api.Ref
	// Revocations take from a restored store the access that was revoked since its snapshot. They need ResetServers.
	Revocations []Revocation
	// PassiveSince is set at the first start after a restore. A passive cluster leaves outside systems alone, such as
	// backups and CSI volumes. The zero time makes the cluster active.
	PassiveSince *time.Time

	// IdentityIssuer is the claim iss of the identity tokens of pods. It defaults to Keys.DefaultIssuer.
	IdentityIssuer string

	PodsCIDR     string // defaults to DefaultPods
	ServicesCIDR string // defaults to DefaultServices

	// Peer returns the role (server or node) and the name in the client certificate of a connection.
	// ok is false without a verified certificate.
	Peer func(*tls.ConnectionState) (role, name string, ok bool)
	// IsDead reports whether the other servers cannot reach a server that joined at this time. By
	// default, no server is dead.
	IsDead  func(server string, joined time.Time) bool
	Issuer  Issuer  // signs the certificates of machines that join; nil: no machine can join
	Tunnels Tunnels // connections to agents; nil: no logs, exec and images
	// IsReachable reports within seconds whether a server answers at the host:port of its API. Nil:
	// stale reads name no missing servers.
	IsReachable func(ctx context.Context, address string) bool
	// CAExpiresAt returns when the certificate authority that signs expires. Nil: that is unknown.
	CAExpiresAt func() time.Time
	// CountNodes returns how many nodes this server reaches, for the leader. Nil: that is unknown.
	CountNodes func() int
	// Keys are the shared keys of a new cluster. For an existing cluster, only their root key is used.
	// By default, Open creates keys that are lost when the server stops.
	Keys      *keys.Set
	SpoolDir  string           // directory for temporary files of uploads; defaults to that of the system
	Planner   Planner          // nil: plans do not predict whether pods fit on nodes
	Simulator whatif.Simulator // nil: the effects of changes leave out placement
	Registry  Registry         // nil: only digests of loaded images are found
	Logins    LoginVerifier    // nil: only pods can log in
	Lease     time.Duration    // duration of a node's run lease; defaults to LeaseDefault

	Metrics http.Handler // serves GET /metrics; nil: not found
	Meter   Meter        // measures requests
	Audit   Auditor      // writes the audit log

	DaemonLog string // file with the log of this server; empty: there is none
	// Servers sends requests to the other servers, with the certificate of this one. Nil: they are not reached.
	Servers http.RoundTripper
	// Maintenance takes the requests to install a version on this machine. Nil: they are refused.
	Maintenance *maintenance.Queue

	Log hclog.Logger
}

// Server serves the API. Its background work is done by Run.
type Server struct {
	cfg     Config
	log     hclog.Logger
	stopped chan struct{} // closed when Run returns

	// State of the cluster.
	store     store.Store
	cache     *state.Cache
	committer *state.Committer
	keyring   *keyring.Keyring
	space     *space.Monitor

	// Serving of requests.
	handler                http.Handler
	authenticator          *authenticator
	userQueue, adminQueue  *flowcontrol.Queue
	userBudget, nodeBudget *limit.Budget
	throttled              throttledCaller
	overBudget             atomic.Int64 // requests that the budgets have refused
	tokenUses              tokenUses
	listSizes              sync.Map // *state.Kind to *atomic.Int64: estimated number of objects in a list
	objects                *objects.Handler
	logins                 *logins.Handler
	nodes                  *nodes.Manager
	images                 *images.Manager
	domains                *domains.Handler
	drivers                *drivers.Broker
	monitoring             *monitoring.Handler
	podIdentity            *podidentity.Issuer
	events                 *events.Recorder
	admission              *admission.Admission
	idempotency            *idempotency.Recorder
	clock                  *clock.Watch
	changes                *changes.Log
	problems               *problems.Finder
	auditBudgets           auditBudgets
	connections            *auth.Connections
	openapi                func() ([]byte, error)
	storeWarnedAt          atomic.Pointer[time.Time] // last log message that the store does not respond

	// Servers of the cluster.
	missing    atomic.Pointer[missingServers]
	leadership *leadership.Leadership
	members    *membership.Manager
	rotation   *rotation.Manager
}

// CheckNetworks returns the error that Open would return for these values of PodsCIDR and ServicesCIDR.
func CheckNetworks(pods, services string) error {
	_, err := ipam.ParseNetworks(pods, services)
	return err
}

// Open creates a cluster in the store if there is none. Call Run to serve requests, and Close at the end.
func Open(ctx context.Context, cfg Config) (*Server, error) {
	if cfg.Store == nil {
		cfg.Store = store.NewMemory()
	}

	s, err := newServer(cfg)
	if err != nil {
		return nil, errors.Join(err, cfg.Store.Close())
	}

	spool.Dir(s.cfg.SpoolDir).Clean(s.log)

	if err := s.prepareCluster(ctx); err != nil {
		return nil, errors.Join(err, s.store.Close())
	}

	return s, nil
}

// newServer creates the parts of a server. It does not access the store.
func newServer(cfg Config) (*Server, error) {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}

	networks, err := ipam.ParseNetworks(cmp.Or(cfg.PodsCIDR, DefaultPods), cmp.Or(cfg.ServicesCIDR, DefaultServices))
	if err != nil {
		return nil, err
	}

	if cfg.Keys == nil {
		cfg.Keys, err = keys.New(cfg.Name)
		if err != nil {
			return nil, fmt.Errorf("create the keys of the cluster: %w", err)
		}
	}

	s := &Server{cfg: cfg, log: cfg.Log.Named("api"), store: cfg.Store, stopped: make(chan struct{})}
	s.initState(networks)
	s.initHandlers()
	s.initMembership()
	s.initRouter()

	return s, nil
}

// initState creates the parts that read and write the state of the cluster.
func (s *Server) initState(networks ipam.Networks) {
	s.clock = clock.NewWatch()
	s.cache = state.NewCache(s.store, s.log.Named("cache"))
	s.committer = state.NewCommitter(s.cache, s.cfg.Name)
	s.connections = &auth.Connections{Cache: s.cache}
	s.leadership = leadership.New(s.cfg.Name, s.store, s.cache, cmp.Or(s.cfg.Lease, LeaseDefault), s.log)
	s.keyring = &keyring.Keyring{Root: s.cfg.Keys.Root}
	s.space = &space.Monitor{Server: s.cfg.Name, Store: s.store, Committer: s.committer, Log: s.log}

	s.changes = changes.NewLog(changes.Config{
		Store:     s.store,
		Cache:     s.cache,
		Committer: s.committer,
		IsLeader:  s.leadership.IsLeader,
		Clock:     s.clock,
		Log:       s.log,
		Retention: api.ChangeRetention,
		MaxBytes:  maxChangesSize,
	})

	s.admission = &admission.Admission{
		Rules:     kinds.Rules,
		Queries:   slots.Pool{Size: admission.MaxQueries, PerNamespace: admission.MaxNamespaceQueries},
		Committer: s.committer,
		Networks:  networks,
		Keys:      s.keyring,
		Space:     s.space,
		Registry:  s.cfg.Registry,
		Changes:   s.changes,

		IdentityIssuer: cmp.Or(s.cfg.IdentityIssuer, s.cfg.Keys.DefaultIssuer()),
		Version:        s.cfg.Version,
	}

	s.idempotency = &idempotency.Recorder{
		Store:      s.store,
		Cache:      s.cache,
		Space:      s.space,
		Admission:  s.admission,
		Leadership: s.leadership,
		Log:        s.log,
	}
}

// initHandlers creates the parts that serve objects, events, metrics and the requests to nodes.
func (s *Server) initHandlers() {
	s.problems = problems.NewFinder(s.cache, s.cfg.CAExpiresAt)
	s.monitoring = &monitoring.Handler{Cache: s.cache}
	s.drivers = &drivers.Broker{Cache: s.cache, Keyring: s.keyring, Tunnels: s.cfg.Tunnels}
	s.events = events.New(s.cache, s.space, s.admission, s.log)
	s.domains = &domains.Handler{Cache: s.cache, Admission: s.admission, Events: s.events}

	s.nodes = nodes.New(nodes.Config{
		Server:      s.cfg.Name,
		Servers:     s.cfg.Servers,
		Tunnels:     s.cfg.Tunnels,
		Cache:       s.cache,
		Admission:   s.admission,
		Connections: s.connections,
		Log:         s.log,
		Refuse:      s.writeError,
		Audit:       s.auditStream,
	})

	s.images = images.New(images.Config{
		Agents:    s.nodes,
		Cache:     s.cache,
		Admission: s.admission,
		Spool:     spool.Dir(s.cfg.SpoolDir),
		Log:       s.log,
		Problem:   s.toAPIError,
	})

	s.objects = &objects.Handler{
		Store:          s.store,
		Cache:          s.cache,
		Keyring:        s.keyring,
		Admission:      s.admission,
		Idempotency:    s.idempotency,
		Connections:    s.connections,
		Planner:        s.cfg.Planner,
		Audit:          s.auditStream,
		AskEdges:       s.nodes.AskEdges,
		ReadTraffic:    s.nodes.ReadTraffic,
		ReadError:      s.nodes.ReadLoggedError,
		WarnBelowUse:   s.nodes.WarnBelowUse,
		ResolveTrust:   s.Vault(0).ResolveTrust, // 0: without a fence token
		RecordListSize: s.recordListSize,
		Ended:          s.stopped,
		Version:        s.cfg.Version,
		EffectsQueue:   flowcontrol.New(effectsLimits),
		Effects: &effects.Finder{
			Cache:     s.cache,
			Admission: s.admission,
			Vault:     s.Vault(0),
			Simulator: s.cfg.Simulator,
			Planner:   s.cfg.Planner,
		},
	}
}

// initMembership creates the parts that manage the servers of the cluster and their shared keys.
func (s *Server) initMembership() {
	s.members = &membership.Manager{
		Server:         s.cfg.Name,
		Version:        s.cfg.Version,
		Level:          cmp.Or(s.cfg.Level, api.Level),
		Store:          s.store,
		External:       s.cfg.External,
		Cache:          s.cache,
		Keyring:        s.keyring,
		Admission:      s.admission,
		Leadership:     s.leadership,
		Issuer:         s.cfg.Issuer,
		IsDead:         s.cfg.IsDead,
		ConnectedNodes: s.nodes.Connected,
		RequestRenewal: s.nodes.RequestRenewal,
		RecordEvent:    s.events.Record,
		Log:            s.log,
	}
	s.space.StepDown = s.members.StepDown
	s.admission.RemoveServer = s.members.RemoveServer
	s.admission.AwaitServerRemoval = s.members.AwaitRemoval

	// Only with an embedded etcd are the servers themselves the members of the store.
	_, hasPeers := s.store.(store.Membership)
	s.rotation = &rotation.Manager{
		Server:        s.cfg.Name,
		Initial:       s.cfg.Keys,
		ClusterExists: s.cfg.ClusterExists,
		HasPeers:      hasPeers,
		Store:         s.store,
		Cache:         s.cache,
		Keyring:       s.keyring,
		Admission:     s.admission,
		Leadership:    s.leadership,
		Log:           s.log,
	}
}

// initRouter creates authentication, flow control and the handler of all routes.
func (s *Server) initRouter() {
	s.authenticator = &authenticator{
		cache:   s.cache,
		peer:    s.cfg.Peer,
		cluster: api.MyCluster{Name: s.cfg.ClusterName, Version: s.cfg.Version},
	}

	s.podIdentity = &podidentity.Issuer{
		URL:       s.admission.IdentityIssuer,
		Cache:     s.cache,
		Keyring:   s.keyring,
		EnsureKey: s.rotation.EnsureIdentityKey,
		ReadState: s.authenticator.readLatestOrLast,
	}

	s.logins = &logins.Handler{Cache: s.cache, Admission: s.admission, Verifier: s.cfg.Logins, Pods: s.podIdentity}
	s.authenticator.logins = s.logins

	limits := userLimits
	limits.Overflowed = s.throttled.record

	s.userQueue = flowcontrol.New(limits)
	s.adminQueue = flowcontrol.New(adminLimits)
	s.userBudget = &limit.Budget{Allowance: userAllowance, Reserve: userReserve, Exceeded: s.throttled.record}
	s.nodeBudget = &limit.Budget{Allowance: nodeAllowance, Exceeded: s.throttled.record}
	s.members.Budget = s.userBudget

	s.openapi = sync.OnceValues(OpenAPI)
	s.handler = s.newMux()
}

// Run does the background work of the server until ctx ends or the store stops. Requests are only
// served while it runs.
func (s *Server) Run(ctx context.Context) error {
	defer close(s.stopped)

	// The cache and the committer stop last, because the other parts write through them.
	var base sync.WaitGroup
	defer base.Wait()

	baseCtx, stopBase := context.WithCancel(context.WithoutCancel(ctx))
	defer stopBase()

	cacheErr := make(chan error, 1)
	base.Go(func() { cacheErr <- s.cache.Run(baseCtx) })
	base.Go(func() { s.committer.Run(baseCtx) })

	var parts sync.WaitGroup
	defer parts.Wait()

	ctx, stopParts := context.WithCancel(ctx)
	defer stopParts()

	parts.Go(func() { s.cache.Monitor(ctx) })
	parts.Go(func() { s.leadership.Run(ctx) })
	parts.Go(func() { s.events.Run(ctx) })
	parts.Go(func() { s.reviewStreams(ctx) })
	parts.Go(func() { s.members.RunMembers(ctx) })
	parts.Go(func() { s.rotation.Run(ctx) })
	parts.Go(func() { s.space.Run(ctx) })
	parts.Go(func() { s.idempotency.Run(ctx) })
	parts.Go(func() { s.changes.Run(ctx) })
	parts.Go(func() { s.summarizeAuditExcess(ctx) })
	parts.Go(func() { s.saveTokenUses(ctx) })

	levelErr := make(chan error, 1)
	parts.Go(func() {
		if err := s.members.RunLevel(ctx); err != nil {
			levelErr <- err
		}
	})

	select {
	case <-ctx.Done():
		return nil
	case err := <-cacheErr:
		return err
	case err := <-levelErr:
		return err
	case <-s.store.Stopped():
		return s.members.ExplainStop()
	}
}

// Close closes the store. Call it after Run has returned.
func (s *Server) Close() error { return s.store.Close() }

// Keys yields the shared keys of the servers, first the current ones and then each change, until ctx
// ends.
func (s *Server) Keys(ctx context.Context) iter.Seq[*keys.Set] { return s.rotation.WatchKeys(ctx) }

// Self returns the object of this server from the cache, or nil. Callers must not change it.
func (s *Server) Self() *api.Server {
	snap := s.cache.Current()
	if snap == nil {
		return nil
	}

	return state.View[*api.Server](snap.Get(state.Servers.Key("", s.cfg.Name)))
}

// Role returns the role of this server in the store.
func (s *Server) Role() api.ServerRole { return s.members.Role() }

// TransferLeadership makes another server the leader, if there is one: successor, or with "" a healthy one. A server
// calls it before it stops, so that the cluster always has a leader.
func (s *Server) TransferLeadership(ctx context.Context, successor string) error {
	return s.members.TransferLeadership(ctx, successor)
}

// Unreadable describes a stored object that this server cannot decode, or returns "".
func (s *Server) Unreadable() string {
	snap := s.cache.Current()
	if snap == nil {
		return ""
	}

	return snap.DescribeUnreadable()
}

// StoreUsed returns the used share of the store's quota, in tenths.
func (s *Server) StoreUsed() int { return s.space.Used() }

// request is an authenticated request.
type request = httpapi.Request

// LeaderTerms yields the fence token when this server becomes the leader, and 0 when it is no longer
// the leader, until ctx ends. See leadership.Leadership.Terms.
// A write that carries the token is refused once another server has become the leader.
func (s *Server) LeaderTerms(ctx context.Context) iter.Seq[int64] { return s.leadership.Terms(ctx) }

// Feed returns the transactions that change some kinds. Without any, it has all kinds but events.
func (s *Server) Feed(kinds ...api.AnyKind) *state.Feed { return state.NewFeed(s.cache, kinds...) }

// Leases returns the run leases that this server grants while it is the leader.
func (s *Server) Leases() *leadership.Leases { return s.leadership.Leases() }

// Vault returns the storage of the routes' private keys. Its writes carry fence, unless that is 0.
func (s *Server) Vault(fence int64) *certificates.Vault {
	return &certificates.Vault{Cache: s.cache, Committer: s.committer, Keyring: s.keyring, Clock: s.clock, Fence: fence}
}

// CurrentProblems returns what finds the problems that the cluster has now.
func (s *Server) CurrentProblems() *problems.Finder { return s.problems }

// Problems returns the history of problems. Its writes carry fence, unless that is 0.
func (s *Server) Problems(fence int64) *problems.History {
	return &problems.History{Cache: s.cache, Committer: s.committer, Space: s.space, Clock: s.clock, Fence: fence}
}

// Effects returns what the controllers need to find the workloads that cannot heal.
func (s *Server) Effects() *effects.Finder { return s.objects.Effects }

// Drivers returns what the controllers need to call CSI drivers.
func (s *Server) Drivers() *drivers.Broker { return s.drivers }

// Revision returns the newest store revision in the cache, or 0 before the first one.
func (s *Server) Revision() int64 { return s.cache.Revision() }
