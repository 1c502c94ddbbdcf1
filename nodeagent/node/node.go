//go:build linux

// Package node puts the subsystems of a node together: runtime, storage, network, proxies,
// DNS and the agent that runs pods. It has a constructor for each. What a subsystem does is
// in its own package.
//
// Invariants:
//   - A node opens without a server, from the objects that it has saved.
//   - A constructor uses only subsystems that were opened before it.
package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/access"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/announce"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/connections"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/dns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/hostfirewall"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/proxy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/reach"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/metrics"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/shutdown"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/backup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/csi"
)

// Node has the subsystems of a node. Use Open.
type Node struct {
	cfg Config
	log hclog.Logger

	membership membership.Membership
	identity   *pki.Identity
	servers    *membership.Servers
	stream     *stream.Stream
	applied    stream.Acknowledger // tells the servers which endpoints the node has applied

	// status has the parts of the node's status that are known at the start.
	status api.NodeStatus
	// statusChanged is notified by the subsystems that own the other parts.
	statusChanged wait.Signal

	// These are the saved copies of the cluster's objects.
	networks     *mirror.Mirror[*api.Network]
	routes       *mirror.Mirror[*api.Route]
	accessGroups *mirror.Mirror[*api.AccessGroup]
	nodes        *mirror.Nodes

	addresses   clusterAddresses
	podServices pod.Services

	metrics    *prometheus.Registry
	layers     *volume.Layers
	containerd *containerd.Runtime // has the images, even with a CRI runtime
	runtime    runtime.Runtime     // runs the containers: containerd, or a CRI runtime
	network    *network.Network
	storage    *volume.Store
	drivers    *csi.Host
	backups    *backup.Keeper
	edge       *process.Manager
	firewall   *access.Firewall
	proxy      *proxy.Proxy
	reaper     *connections.Reaper
	roles      *connections.RoleEnforcer
	resolver   *dns.Server
	reach      reach.Watcher
	announcer  *announce.Announcer
	agent      *agent.Agent

	hostFirewalls *hostfirewall.Firewalls

	// closers release the subsystems, in the order in which these were opened.
	closers []func()
}

// Open opens all subsystems of a node that has joined its cluster. The process must have
// inherited the sockets of the resolver from the supervisor. Callers must close the node.
func Open(cfg Config, log hclog.Logger) (*Node, error) {
	n := &Node{
		cfg:           cfg,
		log:           log,
		statusChanged: wait.NewSignal(),
		metrics:       daemon.NewMetrics(),
	}

	for _, subsystem := range []struct {
		name string
		open func() error
	}{
		{"the connections to the servers", n.openServers},
		{"the status of the machine", n.openStatus},
		{"the writable layers", n.openLayers},
		{"the container runtime", n.openRuntime},
		{"the saved objects", n.openMirrors},
		{"the pod network", n.openNetwork},
		{"the storage", n.openStorage},
		{"the backups", n.openBackups},
		{"the edge", n.openEdge},
		{"the firewall", n.openFirewall},
		{"the firewalls of the machine", n.openHostFirewalls},
		{"the service proxy", n.openProxy},
		{"the cleanup of connections", n.openConnectionCleanup},
		{"the DNS resolver", n.openResolver},
		{"the external addresses", n.openAnnouncer},
		{"the agent", n.openAgent},
		{"the metrics", n.openMetrics},
	} {
		if err := subsystem.open(); err != nil {
			n.Close()
			return nil, fmt.Errorf("open %s: %w", subsystem.name, err)
		}
	}

	return n, nil
}

// Run runs the subsystems until ctx ends or one of them fails. Containers and the edge keep
// running after that.
func (n *Node) Run(ctx context.Context) error {
	// The subsystems get each change in this order. The resolver precedes the proxy, so that the proxy's
	// acknowledgement to the servers holds for both.
	services := mirror.NewServices(n.stream, n.cfg.DataDir, n.log,
		&n.podServices, n.resolver, n.proxy, n.roles, n.announcer, n.edge)
	services.Avoidance = mirror.Avoidance{
		Probe: n.network.FindSilent,
		Sinks: []mirror.ServiceSink{n.resolver, n.proxy}, // the edge probes by itself
		Path:  n.cfg.runPath("silent-nodes.json"),
	}

	domains := n.stream.Subscribe(nodestream.Domains)
	followDomains := func(ctx context.Context) error {
		stream.FollowEach(ctx, domains, n.edge.SetDomains, n.edge.Domain)
		return ctx.Err()
	}

	responder := shutdown.NewResponder(n.cfg.RunDir, n.agent, n.edge, n.log)
	responder.HandsOver = n.membership.Pool != ""

	return daemon.Run(ctx,
		daemon.WithName("stream", n.stream),
		daemon.WithName("network settings", n.networks),
		daemon.WithName("network", n.network),
		daemon.WithName("connection table", daemon.Func(n.keepConnectionTableFree)),
		daemon.WithName("proxy", n.proxy),
		daemon.WithName("dead connections", n.reaper),
		daemon.WithName("connections to former primaries", n.roles),
		daemon.WithName("external addresses", n.announcer),
		daemon.WithName("access groups", n.accessGroups),
		daemon.WithName("access", n.firewall),
		daemon.WithName("firewalls of the machine", n.hostFirewalls),
		daemon.WithName("resolver", n.resolver),
		daemon.WithName("services", services),
		daemon.WithName("routes", n.routes),
		daemon.WithName("domains", daemon.Func(followDomains)),
		daemon.WithName("edge", n.edge),
		daemon.WithName("pods", daemon.Func(n.runAgent)),
		daemon.WithName("OOM scores", daemon.Func(n.updateOOMScores)),
		daemon.WithName("backups", n.backups),
		daemon.WithName("credentials", daemon.Func(n.keepCredentials)),
		daemon.WithName("shutdown", responder),
		daemon.Func(n.reportMissingAppArmor),
		daemon.Func(n.reportMissingUserNamespaces),
	)
}

// Close releases the subsystems, the last one first.
func (n *Node) Close() {
	for _, release := range slices.Backward(n.closers) {
		release()
	}
}

func (n *Node) onClose(release func()) { n.closers = append(n.closers, release) }

func (n *Node) openServers() (err error) {
	n.membership, err = membership.Load(n.cfg.DataDir)
	if err != nil {
		return err
	}

	n.identity, err = pki.LoadIdentity(membership.IdentityDir(n.cfg.DataDir))
	if err != nil {
		return err
	}

	machine, err := membership.IdentifyMachine(n.cfg.RunDir, n.cfg.Address)
	if err != nil {
		return err
	}

	n.identity.UseOn(machine)

	n.servers, err = membership.OpenServers(membership.ServersConfig{
		DataDir:     n.cfg.DataDir,
		RunDir:      n.cfg.RunDir,
		Membership:  n.membership,
		Identity:    n.identity,
		KeysUpdated: n.statusChanged.Notify,
		Log:         n.log,
	})
	if err != nil {
		return err
	}

	n.onClose(n.servers.Close)

	return nil
}

// keepCredentials keeps the node's certificate and keys current. The cluster refuses this machine if another one with
// the same identity, such as a clone, has superseded it. That machine runs the node's pods, so keepCredentials stops
// them here, and records the refusal, which makes the supervisor end.
func (n *Node) keepCredentials(ctx context.Context) error {
	refusal := n.servers.Run(ctx)
	if !errors.Is(refusal, pki.ErrSuperseded) {
		return refusal
	}

	n.log.Error("the cluster has refused this machine; stopping its pods", "error", refusal)

	if err := n.agent.AbandonPods(ctx); err != nil {
		return err
	}

	if err := n.servers.RecordRefusal(refusal); err != nil {
		return err
	}

	// The supervisor ends this process when it sees the refusal.
	<-ctx.Done()

	return nil
}

func (n *Node) openMirrors() error {
	n.stream = stream.New(n.servers.Client, n.cfg.Name, n.log)
	n.networks = mirror.Open[*api.Network](n.stream, nodestream.Networks, n.cfg.DataDir, n.log)
	n.routes = mirror.Open[*api.Route](n.stream, nodestream.Routes, n.cfg.DataDir, n.log)
	n.accessGroups = mirror.Open[*api.AccessGroup](n.stream, nodestream.AccessGroups, n.cfg.DataDir, n.log)

	n.nodes = mirror.OpenNodes(n.cfg.DataDir, n.log)
	n.onClose(n.nodes.Close)

	n.addresses.setNodes(n.nodes.Saved())
	n.networks.Subscribe(n.addresses.setNetwork)

	return nil
}

func (n *Node) openMetrics() error {
	n.metrics.MustRegister(metrics.NewAccessRefusals(n.firewall.CountRefused))
	n.metrics.MustRegister(metrics.NewNetworkRefusals(network.Refusals, n.network.CountRefused))
	n.metrics.MustRegister(diagnostics.Collector{
		Role:        string(pki.Node),
		DataDir:     n.cfg.DataDir,
		Certificate: n.identity.Leaf,
	})

	return n.metrics.Register(&metrics.Node{
		Name:     n.cfg.Name,
		Capacity: n.status.Capacity,
		Usage:    n.runtime.Usage,
		Volumes:  n.listVolumeUsages,
		Pods:     n.agent.Pods,
		Lease:    n.agent.Lease,
	})
}
