//go:build linux

// Package edge is the reverse proxy that serves routes. It sends requests directly to ready
// pods.
//
// Apply compiles the routes into an immutable table, so a change touches no open connection. The pods
// change far more often, and are replaced in their backends alone:
//
//	update.go          changes, and their order
//	table.go, rule.go  routes and their rules
//	services.go        services and their endpoint slices
//	backend.go         the pods behind a port of a service
//	trust.go           users and certificate authorities
//	targettls.go       TLS to pods and urls
//	domains.go         the hosts of customers, which change one by one, apart from the table
//
// Proxy.serve in handler.go leads a request through these stages:
//
//	connect  serve.go, conn.go, http3.go, tls.go, clientcert.go; overload.go and memory.go watch the memory
//	         proxyheader.go for the PROXY protocol, health.go for the checks of load balancers
//	         fairqueue.go shares the CPU among addresses
//	match    request.go for client and host, path.go for the rule; ondemand.go and ask.go for an unknown host
//	admit    cors.go, identity.go, auth.go, forwardauth.go; delegate.go matches again in another namespace
//	forward  forward.go, with budget.go, rewrite.go, body.go, mirror.go and outside.go
//	send     send.go for pods and retries, revisions.go during rollouts, sleep.go while an app has no pod
//	respond  stream.go, compress.go and upgrade.go for a pod; respond.go, cache.go, failure.go and page.go for the edge
//	record   observe.go for metrics and logs, responses.go for the verdicts about rollouts and routes
//
// frontpage.go sends requests of its own, before a new revision gets those of visitors.
//
// The proxy is our own, because those that reload their configuration close websockets, and cannot report when they
// have stopped using a pod. net/http and quic-go parse every message. Edges share no state.
//
// Request bodies are buffered by default, because servers with few workers, such as gunicorn, rely on that. A path is
// forwarded as it is, or refused if its possible readings select different rules: normalizing changes file names. Each
// request is checked against its TLS connection, which outlives changes of routes and may have been opened for another
// host.
package edge

import (
	"cmp"
	"io"
	"net/netip"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/basicauth"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/responses"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/spool"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// Config has the settings of a proxy. All fields are optional.
type Config struct {
	Log     hclog.Logger
	Metrics prometheus.Registerer
	// AccessLog gets batches of JSON lines. If it blocks, lines are dropped.
	AccessLog io.Writer
	// ShutdownTimeout is how long Serve waits for open requests. Websockets and event streams end in the first
	// quarter of it. Default: 30 s.
	ShutdownTimeout time.Duration
	// Replaced is closed when another proxy serves the same sockets, and so forwards the packets of this one's HTTP/3
	// connections. It may be nil.
	Replaced <-chan struct{}
	// MaxSockets bounds the connections of clients and to pods. Long requests may open half as many
	// again. The default depends on the limit of open files and the machine's memory.
	MaxSockets int
	// MaxMemory is the number of bytes in use above which the proxy closes connections. The process needs twice
	// as much, and a GOMEMLIMIT of 3/2 of it.
	MaxMemory int64
	// SocketMemory returns the bytes in the kernel's buffers. It is required with MaxMemory.
	SocketMemory func() int64
	// BufferDir is the directory for the unnamed files of large bodies, which take up to BufferDisk bytes.
	BufferDir  string
	BufferDisk int64
	// readDisk replaces diskspace.Read for BufferDir in tests.
	readDisk func(dir string) (diskspace.Usage, error)
	// Resolver is the DNS server for the names of targets outside the cluster.
	Resolver netip.AddrPort
	// IsOnLoopback is set if the node has a loopback address. Only then may pods have one.
	IsOnLoopback bool
}

// Proxy serves routes.
type Proxy struct {
	config    Config
	metrics   *metrics
	traffic   *series.Counter
	responses responses.History
	accessLog *accessLog

	updateMu sync.Mutex // serializes changes of this group; requests read the table without it
	table    atomic.Pointer[table]
	routing  Routing // of the table
	services serviceIndex
	nodes    *upstream.Nodes
	removed  []removedPod // that may have pending requests

	domains       *domainSet
	inquiries     *inquiries
	domainTimeout time.Duration // for a visitor to wait for a domain and its certificate
	askTimeout    time.Duration // for an app to say whether it claims a host
	refusalTime   time.Duration // before an app is asked about a host again
	seniorityWait time.Duration // for older routes to claim a host, after a younger one has

	passwords     *basicauth.Checker
	authTimeout   time.Duration
	buckets       ratelimit.Limiter[bucket]
	refusals      *limit.Refusals
	connections   *limit.Shares[netip.Addr]
	slots         *requestSlots
	longAfter     time.Duration // after which any request counts as long
	headerTimeout time.Duration // for the TLS handshake, the headers of a request, and a lingering close
	stallTimeout  time.Duration // for each read or write of a client's body
	idleTimeout   time.Duration // for the next request of a client that is no trusted proxy
	closeNotice   time.Duration // for clients to close their connections to a stopping edge
	podTimeouts   upstream.Timeouts
	pageTimeout   time.Duration          // for an error page
	oldPageDelay  time.Duration          // for the front page of an old pod, after a new one has served it
	checkOutside  func(netip.Addr) error // for each connection to the url of a rule

	bodies         *spool.Store
	encoders       *limit.Shares[string] // of compressed responses, by namespace
	mirrorTimeout  time.Duration         // for a mirror to take a copy and answer it
	streamPause    time.Duration         // after which a silent body of unknown length counts as a stream
	closeGrace     time.Duration         // for a pod to take a chunked upload whose client has left
	readAheadDelay time.Duration         // for a client to take a response, before it is buffered

	holdTimeout time.Duration // for an app that sleeps or rolls out to get a pod
	held        wait.Signal   // notified when a request waits for one

	memory          memoryLimit
	clients         limit.Connections
	gate            *limit.Gate // for reads from clients and pods; paused while memory is freed
	queue           *fairQueue  // set by Serve
	quicConnections atomic.Int64
	maxConnections  int
	hasRefused      atomic.Bool // see TakeRefusal

	roomMu       sync.Mutex // serializes makeRoom
	lackedIdleAt time.Time  // when makeRoom last found too few idle connections

	altSvc      []string                      // value of the header that announces HTTP/3
	resetKeys   atomic.Pointer[api.ResetKeys] // for the stateless resets of QUIC
	keysChanged wait.Signal

	open       sync.WaitGroup // TCP connections of clients
	unused     sync.WaitGroup // open TCP connections that have not had a request yet
	isStopping atomic.Bool
	healthyAt  atomic.Pointer[time.Time] // of the last health check that has succeeded
}

// New returns a proxy without routes.
func New(config Config) *Proxy {
	config.Log = cmp.Or(config.Log, hclog.NewNullLogger())
	config.ShutdownTimeout = cmp.Or(config.ShutdownTimeout, 30*time.Second)

	// The limits below are multiples of a tenth of the sockets. budget.go has how many tenths each use gets. Encoders
	// get far fewer slots, because each takes about 1 MiB. Password hashes get a quarter of the CPUs, so that a flood
	// of logins leaves the rest to other requests.
	tenth := cmp.Or(config.MaxSockets, detectMaxSockets()) / 10
	p := &Proxy{
		config:         config,
		metrics:        newMetrics(config.Metrics),
		traffic:        series.NewCounter(),
		refusals:       limit.NewRefusals(config.Log, "edge"),
		passwords:      basicauth.NewChecker(max(1, runtime.GOMAXPROCS(0)/4), tenth),
		authTimeout:    defaultAuthTimeout,
		services:       newServiceIndex(),
		nodes:          upstream.NewNodes(config.Log),
		connections:    limit.NewShares[netip.Addr](connectionTenths * tenth),
		maxConnections: connectionTenths * tenth,
		slots:          newRequestSlots(tenth),
		longAfter:      3 * time.Second,
		headerTimeout:  10 * time.Second,
		stallTimeout:   time.Minute,
		idleTimeout:    idleTimeout,
		closeNotice:    closeNotice,
		podTimeouts:    upstream.DefaultTimeouts,
		pageTimeout:    5 * time.Second,
		oldPageDelay:   2 * time.Second,
		keysChanged:    wait.NewSignal(),
		bodies:         newBodyStore(config, tenth),
		encoders:       limit.NewShares[string](tenth/16 + 1),
		mirrorTimeout:  10 * time.Second,
		streamPause:    5 * time.Second,
		closeGrace:     5 * time.Second,
		readAheadDelay: time.Second,
		memory:         newMemoryLimit(config),
		holdTimeout:    api.DefaultHold,
		held:           wait.NewSignal(),
		domains:        &domainSet{byHost: map[string]*domain{}},
		inquiries:      newInquiries(tenth),
		domainTimeout:  domainTimeout,
		askTimeout:     askTimeout,
		refusalTime:    refusalTime,
		seniorityWait:  seniorityWait,
	}
	p.gate = limit.NewGate(p.memory.isCritical)
	p.accessLog = newAccessLog(config, p.metrics.droppedLines)
	p.checkOutside = func(a netip.Addr) error { return p.table.Load().checkOutside(a) }
	p.table.Store(&table{domains: p.domains})

	return p
}

// detectMaxSockets returns how many sockets the process may open, and can serve with a
// quarter of the machine's memory, or within GOMEMLIMIT.
func detectMaxSockets() int {
	const bytesPerSocket = 48 << 10

	var files unix.Rlimit
	var machine unix.Sysinfo_t
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &files) != nil || unix.Sysinfo(&machine) != nil {
		return 1024 // the usual default limit of open files
	}

	memory := min(machine.Totalram*uint64(machine.Unit)/4, uint64(debug.SetMemoryLimit(-1)))

	// Long requests come on top of the ten tenths of MaxSockets, and need file descriptors, too.
	openable := files.Cur / (10 + longTenths) * 10

	return int(min(openable, memory/bytesPerSocket))
}
