// Package agent is the agent of a node. It reports the node's status, runs the pods that
// are assigned to the node, and answers requests of the servers over connections that it
// opens itself.
//
// Invariants:
//   - Pods, services and endpoints are saved on disk, so running pods do not need the
//     control plane.
//   - Containers keep running when the agent stops.
//   - The agent writes only the statuses of its node, and of the node's pods and volumes.
//
// Its other jobs have packages of their own: volumes reconciles the node's volumes, meter measures usage, nodeapi
// answers the servers, and oldlogs limits the logs of pods that have left.
package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent/meter"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent/nodeapi"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent/oldlogs"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent/volumes"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/devices"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/gauge"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/history"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/probe"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/image"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/move"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/plugins"
)

// startupHold is how long a starting agent waits for the API server before it starts pods
// from their checkpoints alone.
const startupHold = 10 * time.Second

// Config of an Agent. It has the parts that differ between a machine and a simulated
// node.
type Config struct {
	Name    string               // of the node
	Status  api.NodeStatus       // without the fields that the agent observes; Lacks is about the machine
	Stream  *stream.Stream       // the caller runs it after New
	Applied *stream.Acknowledger // tells the servers which endpoints the node has applied
	Client  *client.Client
	Leader  *client.Client // for requests that only the leader answers; nil: Client
	Runtime runtime.Runtime
	Network pod.Network
	Storage volumes.Storage
	Drivers plugins.Host
	Devices devices.Source // nil: the node has none
	Prober  probe.Prober
	Store   pod.CheckpointStore
	Logs    string     // directory of container logs; empty: logs are not kept
	Files   *pod.Files // nil: containers only see the files of their image
	// Services has the ports that a pod without a readiness check must open. Nil: there are none.
	Services *pod.Services
	// Contents is the directory for the configs and secrets of pods. Empty: they are kept
	// in memory.
	Contents string
	Lease    Lease // the run lease: the node's timed permission to run stateful pods
	// Dial connects to an address (host:port) of a pod. Nil: TCP from the node.
	Dial func(ctx context.Context, address string) (io.ReadWriteCloser, error)
	// DialLoopback connects to a port on the loopback of a pod. Nil: only its address is reached.
	DialLoopback func(ctx context.Context, uid string, port uint16) (net.Conn, error)
	// ReadGauge reads a gauge from the metrics of a pod. Nil: it is scraped through Dial.
	ReadGauge func(context.Context, gauge.Target, api.Gauge) (float64, error)
	// DaemonLog is the file with the log of the node's own processes. Empty: there is none.
	DaemonLog string
	// Maintenance takes the requests to install a version and to reboot. Nil: they are refused.
	Maintenance *maintenance.Queue

	Gauges  meter.Gauges
	History string // directory for the history of plots; empty: some hours are kept in memory
	// CountConnections returns the connections to services, for the history. May be nil.
	CountConnections func() (map[series.Connection]int64, error)

	ImageRecords string                               // file with data about images; empty: kept in memory
	ImageDisk    func() (used, size int64, err error) // usage of the images' disk in bytes; nil: never full
	// Layers returns the state of the file system for the writable layers of containers. Nil: it is never full.
	Layers func() (diskspace.Usage, error)

	// ListUnreadable returns the copies of the node's files that could not be read, see statefile.KeepUnreadable.
	// May be nil.
	ListUnreadable func() []string

	// Idle makes the agent ignore the node's pods, to measure the rest of a cluster
	// without them.
	Idle bool
	// Nodes is called with all nodes whenever one changes. May be nil.
	Nodes func([]*api.Node)
	// Volumes is called with all volumes of the node whenever one changes. May be nil.
	Volumes func([]*api.Volume)
	// ChecksBackups is true if the node reports api.BackupCheck. Pods then wait for that.
	ChecksBackups bool
	// ProbePods returns which addresses the pods of this node can reach. Each address is
	// the ProbeAddress of a node. Nil: the pod network is not probed. It requires Nodes.
	ProbePods func(ctx context.Context, addresses []netip.Addr) (map[netip.Addr]bool, error)
	// Servers are the API servers (host:port) to open tunnels to. Without TLS there are
	// no tunnels.
	Servers []string
	// ServersChanged is called with all servers whenever one changes. May be nil.
	ServersChanged func([]*api.Server)
	// Keys returns the IDs of the cluster keys that the node has, for its status. May be
	// nil.
	Keys func() api.KeyIDs
	// Edge answers questions about routes and their requests. May be nil.
	Edge Edge
	// FillStatus sets the parts of the node's status that others own. May be nil.
	FillStatus func(*api.NodeStatus)
	// StatusChanged is notified when Keys, FillStatus or NetworkStatus have something new. May be nil.
	StatusChanged wait.Signal
	// NetworkStatus returns how the node is connected to the other nodes. May be nil.
	NetworkStatus func() api.NodeNetwork
	// Metrics serves the node's metrics. May be nil.
	Metrics http.Handler
	// Checks look for problems of the node. A node with a problem gets no new pods.
	Checks []Check
	// Identity is renewed when the servers ask for that or reject it. May be nil.
	Identity *pki.Identity
	TLS      *tls.Config
	Log      hclog.Logger
}

// Edge is the node's proxy for routes.
type Edge interface {
	nodeapi.Edge
	meter.Edge
}

// Agent runs a node. Use New.
type Agent struct {
	cfg          Config
	log          hclog.Logger
	pods         *pod.Manager
	images       *image.Store
	lease        *leaseKeeper
	statusWriter *statusWriter
	mux          http.Handler
	machine      *meter.Machine
	recorder     *meter.Recorder
	checks       *checks
	peers        *peerProbe
	volumes      *volumes.Reconciler
	drivers      *plugins.Manager
	devices      *devices.Allocator
	moves        *move.Manager
	runtime      runtimeReport
	written      atomic.Pointer[writtenStatus]
	unreadable   atomic.Value            // string: describes the result of Config.ListUnreadable
	followers    []func(context.Context) // one for each subscription of the stream
}

// New returns an Agent. Nothing happens until Run.
func New(cfg Config) *Agent {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}

	cfg.Leader = cmp.Or(cfg.Leader, cfg.Client)

	if cfg.StatusChanged == nil {
		cfg.StatusChanged = wait.NewSignal()
	}

	a := &Agent{
		cfg:          cfg,
		log:          cfg.Log,
		statusWriter: newStatusWriter(cfg.Client),
		machine:      meter.NewMachine(cfg.Gauges),
	}
	server := control{cfg.Client}
	leader := control{cfg.Leader}

	a.checks = newChecks(cfg.Checks, cfg.StatusChanged.Notify, cfg.Log.Named("checks"))
	a.peers = newPeerProbe(cfg.Name, cfg.ProbePods, cfg.StatusChanged.Notify, cfg.Log.Named("peers"))

	// Images, lease, volumes and pods call each other, but only once they run.
	a.images = image.New(image.Config{
		Runtime:      cfg.Runtime,
		Path:         cfg.ImageRecords,
		Disk:         cfg.ImageDisk,
		Log:          cfg.Log.Named("image"),
		ImageAdded:   func() { a.pods.RetryImages() },
		InUse:        func() []string { return a.pods.ImagesInUse() },
		ImagesByTeam: func() map[string][]runtime.Image { return a.pods.ImagesByTeam() },
		Node:         cfg.Name,
		Cluster:      server,
	})
	a.lease = newLeaseKeeper(cfg.Lease, leader.renewLease(cfg.Name), func() { a.pods.Replan() }, cfg.Log.Named("lease"))
	a.drivers = plugins.New(plugins.Config{
		Host:           cfg.Drivers,
		Fetch:          server.fetchAttachment,
		FailPod:        func(uid, message string) { a.pods.FailMount(uid, message) },
		DriversChanged: cfg.StatusChanged.Notify,
		Log:            cfg.Log.Named("driver"),
	})
	a.devices = devices.New(devices.Config{
		Source:  cfg.Devices,
		BootID:  cfg.Status.BootID,
		Changed: cfg.StatusChanged.Notify,
		FailPod: func(uid, message string) { a.pods.FailDevice(uid, message) },
		Log:     cfg.Log.Named("devices"),
	})
	a.moves = a.newMoveManager()
	a.volumes = volumes.New(volumes.Config{
		Node:          cfg.Name,
		Client:        cfg.Client,
		Storage:       cfg.Storage,
		Moves:         a.moves,
		Changed:       cfg.Volumes,
		FailPods:      func(id, message string) { a.pods.FailVolume(id, message) },
		ChecksBackups: cfg.ChecksBackups,
		Log:           cfg.Log,
	})
	a.pods = pod.New(pod.Config{
		Lease:       a.lease.Current,
		NeedLease:   a.lease.Need,
		LeaseFile:   cfg.Lease.Path,
		BootID:      cfg.Status.BootID,
		NodeIP:      cfg.Status.Address,
		Lacks:       a.FindMissingCapabilities,
		Layers:      cfg.Layers,
		Runtime:     cfg.Runtime,
		Network:     cfg.Network,
		Storage:     storageWithDrivers{a.volumes, a.drivers},
		Drivers:     a.drivers,
		Devices:     a.devices,
		Images:      a.images,
		API:         podAPI{server, a.statusWriter},
		Prober:      cfg.Prober,
		Services:    cfg.Services,
		Store:       cfg.Store,
		Logs:        cfg.Logs,
		Files:       cfg.Files,
		HoldFor:     startupHold,
		IsContested: a.isContested,
		Contents:    content.New(cfg.Contents, api.Deref(cfg.Files).Disk, server.fetchVersion),
		Log:         cfg.Log.Named("pod"),
	})
	a.recorder = &meter.Recorder{
		Runtime: cfg.Runtime,
		Pods:    a.pods.Views,
		Edge:    cfg.Edge,
		Machine: a.machine,
		Store:   history.New(cfg.History),
		Log:     cfg.Log,

		CountConnections: cfg.CountConnections,
	}
	a.mux = a.newHandler()
	a.subscribe()

	return a
}

func (a *Agent) newHandler() http.Handler {
	return nodeapi.NewHandler(nodeapi.Config{
		Node:   a.cfg.Name,
		BootID: a.cfg.Status.BootID,
		Log:    a.log,

		Pods:         a.pods,
		Logs:         a.cfg.Logs,
		Runtime:      a.cfg.Runtime,
		CheckRuntime: a.checkRuntimeAnswers,
		Dial:         a.cfg.Dial,
		DialLoopback: a.cfg.DialLoopback,
		ReadGauge:    a.cfg.ReadGauge,

		Images:  a.images,
		Drivers: a.drivers,
		Moves:   a.moves,
		Applied: a.cfg.Applied,
		Edge:    a.cfg.Edge,

		PodMeter:     meter.NewPods(a.cfg.Runtime),
		MachineMeter: a.machine,
		History:      a.recorder.Store,
		Metrics:      a.cfg.Metrics,

		DaemonLog:   a.cfg.DaemonLog,
		Maintenance: a.cfg.Maintenance,
		Identity:    a.cfg.Identity,
	})
}

func (a *Agent) newLogCleaner() oldlogs.Cleaner {
	cleaner := oldlogs.Cleaner{Dir: a.cfg.Logs, Pods: a.pods.Views, Disk: a.cfg.ImageDisk, Log: a.log}
	if a.cfg.Edge != nil {
		cleaner.AccessLog = a.cfg.Edge.AccessLogPath()
	}

	return cleaner
}

// subscribe subscribes to the topics that the agent needs. Their batches wait until Run.
func (a *Agent) subscribe() {
	follow := func(topic nodestream.Topic, run func(context.Context, *stream.Subscription)) *stream.Subscription {
		changes := a.cfg.Stream.Subscribe(topic)
		a.followers = append(a.followers, func(ctx context.Context) { run(ctx, changes) })

		return changes
	}

	a.cfg.Stream.UnknownChanged = a.cfg.StatusChanged

	follow(nodestream.Volumes, a.volumes.Run)
	follow(nodestream.OutgoingVolumes, a.followMoves)

	if !a.cfg.Idle {
		pods := follow(nodestream.Pods, a.followPods)
		pods.HandlesUnreadable = true

		follow(nodestream.Images, a.followImages)
	}

	if a.cfg.Nodes != nil {
		follow(nodestream.Nodes, a.followNodes)
	}

	if a.cfg.TLS != nil {
		follow(nodestream.Servers, a.keepTunnels)
	}
}

// Handler answers the requests of the servers.
func (a *Agent) Handler() http.Handler { return a.mux }

// Pods returns the state of the node's pods, by UID.
func (a *Agent) Pods() map[string]pod.View { return a.pods.Views() }

// PodsChanged returns a channel that is closed when the result of Pods changes.
func (a *Agent) PodsChanged() <-chan struct{} {
	_, _, changed := a.pods.View("") // all pods share the channel
	return changed
}

// DescribeDiskUse returns what takes the disk, and the namespaces whose pulled images take the most.
func (a *Agent) DescribeDiskUse(ctx context.Context) string {
	return a.machine.DescribeDiskUse(ctx, a.images)
}

// Lease returns how long the node may still run stateful pods. ok is false if the node
// has no valid lease, and no pod needs one.
func (a *Agent) Lease() (left time.Duration, ok bool) {
	_, left = a.lease.Current()
	return left, left > 0 || a.lease.isNeeded()
}

// Run runs the node until ctx ends. Containers keep running after that.
func (a *Agent) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	// The first status must say what the runtime cannot do, or the node could get pods that it has to refuse.
	a.askRuntimeFirst(ctx)
	wg.Go(func() { a.followRuntime(ctx) })

	for _, follow := range a.followers {
		wg.Go(func() { follow(ctx) })
	}

	wg.Go(func() { a.lease.run(ctx) })
	wg.Go(func() { a.statusWriter.run(ctx) })

	if a.cfg.Nodes == nil { // otherwise followNodes finds out whether the status must be written
		a.cfg.StatusChanged.Notify()
	}

	wg.Go(func() { a.writeStatusChanges(ctx) })
	wg.Go(func() { a.checks.run(ctx) })

	if a.cfg.ProbePods != nil {
		wg.Go(func() { a.peers.run(ctx) })
	}

	wg.Go(func() { a.drivers.Run(ctx) })
	wg.Go(func() { a.devices.Run(ctx) })
	wg.Go(func() { a.recorder.Run(ctx) })
	wg.Go(func() { a.machine.Run(ctx) })

	if a.cfg.ListUnreadable != nil {
		wg.Go(func() { a.watchUnreadableFiles(ctx) })
	}

	if a.cfg.Logs != "" {
		wg.Go(func() { a.newLogCleaner().Run(ctx) })
	}

	wg.Go(func() { _ = a.images.Run(ctx) }) // it returns only when ctx ends

	return a.pods.Run(ctx)
}

func (a *Agent) followPods(ctx context.Context, changes *stream.Subscription) {
	changes.Follow(ctx, func(b *stream.Batch) {
		if b.IsComplete {
			pods := stream.Objects[*api.Pod](b, nodestream.Pods)
			a.pods.SetPods(pods, b.ListUnreadable(nodestream.Pods), b.Revision)

			return
		}

		for event := range stream.Events[*api.Pod](b, nodestream.Pods) {
			a.applyPodEvent(event)
		}
	}, nil)
}

func (a *Agent) applyPodEvent(event api.WatchEvent[*api.Pod]) {
	switch event.Type {
	case api.EventPut:
		a.pods.SetPod(*event.Object)
	case api.EventDelete:
		a.pods.DeletePod(event.Object.Meta.UID)
	}
}

// followImages keeps the image store informed of the images that users have loaded into the cluster.
func (a *Agent) followImages(ctx context.Context, changes *stream.Subscription) {
	setAll := func(all []*api.Image, _ int64) { a.images.SetLoaded(all) }
	stream.FollowEach(ctx, changes, setAll, a.images.UpdateLoaded)
}

// followNodes passes on changes of nodes. If the cluster has another status of this node
// than the agent, the agent writes it again.
func (a *Agent) followNodes(ctx context.Context, changes *stream.Subscription) {
	stream.FollowAll(ctx, changes, func(all []*api.Node) {
		a.cfg.Nodes(all)
		a.peers.setNodes(all)

		own := slices.IndexFunc(all, func(n *api.Node) bool { return n.Meta.Name == a.cfg.Name })
		if own >= 0 {
			a.volumes.SetReported(all[own].Status.Volumes) // may trigger a new report of the volumes
		}

		if own >= 0 && !a.isCurrentStatus(all[own].Status) {
			a.cfg.StatusChanged.Notify()
		}
	})
}
