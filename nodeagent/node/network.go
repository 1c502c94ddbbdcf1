//go:build linux

package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/resolver"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/access"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/announce"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/connections"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/conntable"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/dns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/hostfirewall"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/proxy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/metrics"
)

// networkSettings is a state of the cluster's network settings.
type networkSettings = mirror.Snapshot[*api.Network]

// openNetwork opens the pod network of the node.
func (n *Node) openNetwork() (err error) {
	// The supervisor has validated both addresses.
	address, _ := netip.ParseAddr(n.cfg.Address)
	publicAddress, _ := netip.ParseAddr(n.cfg.PublicAddress)

	routed, err := n.cfg.ParseRoutedNetworks()
	if err != nil {
		return err
	}

	n.network, err = network.Open(network.Config{
		RunDir:         n.cfg.runPath("network"),
		DataDir:        n.cfg.NetworkDir(),
		Node:           n.cfg.Name,
		Address:        address,
		PublicAddress:  publicAddress,
		Subnet:         n.membership.Subnet,
		Pods:           n.membership.Pods,
		Services:       n.membership.Services,
		RoutedNetworks: routed,
		Nodes:          n.nodes.Saved(),
		Spec:           specOf(n.networks.Saved()),
		StatusChanged:  n.statusChanged.Notify,
		Log:            n.log,
	})
	if err != nil {
		return err
	}

	n.onClose(func() { n.network.Close() })
	n.onClose(n.reach.Close)
	n.networks.Subscribe(func(settings networkSettings) { n.network.SetSpec(specOf(settings)) })
	n.status.ProbeAddress = n.network.ProbeAddress().String()

	return nil
}

// newPodNetwork returns the network as package pod uses it.
func (n *Node) newPodNetwork() podNetwork {
	return podNetwork{
		Network:  n.network,
		firewall: n.firewall,
		resolver: n.resolver,
		reach:    &n.reach,
		address:  n.cfg.Address,
		log:      n.log,
	}
}

func (n *Node) keepConnectionTableFree(ctx context.Context) error {
	return conntable.KeepFree(ctx, n.log.Named("network"))
}

// explainFullTable names the pod that fills the kernel's connection table.
func (n *Node) explainFullTable() string {
	pods := map[netip.Addr]string{}

	for _, view := range n.agent.Pods() {
		// With host_network, the address does not tell a pod from the node.
		if ip, err := netip.ParseAddr(view.IP); err == nil && view.IP != n.cfg.Address {
			pods[ip] = view.Ref.Namespace + "/" + view.Ref.Name
		}
	}

	return conntable.ExplainFull(pods)
}

// specOf returns the effective settings, or nil if the node has never received them.
func specOf(settings networkSettings) *api.NetworkSpec {
	if !settings.IsKnown {
		return nil
	}

	return &mirror.NetworkOf(settings).Effective
}

// openEdge creates the manager of the edge, the reverse proxy that serves routes. The edge may use a quarter of the
// machine's memory.
func (n *Node) openEdge() error {
	cfg := n.cfg.EdgeDirs()
	cfg.Node = n.cfg.Name
	cfg.Client = n.servers.Client
	cfg.Command = []string{"nodeagent", "edge"}
	cfg.LogDir = n.cfg.dataPath("logs")
	cfg.Nodes = n.nodes.Saved()
	cfg.ReportPending = n.applied.ReportPending
	cfg.Cluster = n.listAddresses
	cfg.StatusChanged = n.statusChanged.Notify
	cfg.Log = n.log.Named("edge")
	cfg.Settings = process.Settings{
		IsOnLoopback: net.ParseIP(n.cfg.Address).IsLoopback(),
		Resolver:     ResolverAddress,
		Cgroup:       filepath.Join(n.cfg.Cgroup, "edge"),
		Memory:       n.status.Capacity.Memory.Bytes() / 4,
		Log:          n.cfg.Log,
	}

	n.edge = process.New(cfg)
	n.routes.Subscribe(n.edge.SetRoutes)
	n.networks.Subscribe(n.edge.SetNetwork)

	return nil
}

// openFirewall enforces the saved access rules.
func (n *Node) openFirewall() (err error) {
	n.firewall, err = access.Open(access.Config{
		Node:        n.cfg.Name,
		Pods:        n.membership.Pods,
		Subnet:      n.membership.Subnet,
		Resolver:    ResolverAddress,
		Path:        n.cfg.dataPath("access.json"),
		Nodes:       n.nodes.Saved(),
		Groups:      n.accessGroups.Saved(),
		IPv6:        mirror.NetworkOf(n.networks.Saved()).Effective.IPv6Prefix(),
		GateChanged: n.edge.SetAccess,
		Log:         n.log,
	})
	if err != nil {
		return err
	}

	n.onClose(func() { n.firewall.Close() })
	n.accessGroups.Subscribe(n.firewall.SetGroups)
	n.networks.Subscribe(func(settings networkSettings) {
		n.firewall.SetIPv6(mirror.NetworkOf(settings).Effective.IPv6Prefix())
	})

	return nil
}

// openHostFirewalls lets pods pass Docker's firewall.
func (n *Node) openHostFirewalls() (err error) {
	gossip, _ := netip.ParseAddrPort(n.cfg.Gossip) // the supervisor listens there

	n.hostFirewalls, err = hostfirewall.Open(hostfirewall.Config{
		Pods:        n.membership.Pods,
		IPv6:        mirror.NetworkOf(n.networks.Saved()).Effective.IPv6Prefix(),
		Resolver:    ResolverAddress,
		GossipPort:  gossip.Port(),
		IsEdge:      n.edge.IsListening,
		DockerRules: n.cfg.DockerRules,
		Log:         n.log,
	})
	if err != nil {
		return err
	}

	n.onClose(n.hostFirewalls.Close)
	n.networks.Subscribe(func(settings networkSettings) {
		n.hostFirewalls.SetIPv6(mirror.NetworkOf(settings).Effective.IPv6Prefix())
	})

	return nil
}

// openProxy opens the proxy for services. It acknowledges a revision of the endpoints only once the edge has it, too.
func (n *Node) openProxy() (err error) {
	n.proxy, err = proxy.Open(proxy.Config{
		Node:       n.cfg.Name,
		Pods:       n.membership.Pods,
		Subnet:     n.membership.Subnet,
		Services:   n.membership.Services,
		Applied:    n.edge.HoldBack(n.applied.ReportApplied),
		Programmed: metrics.RegisterProgrammed(n.metrics),
		Log:        n.log,
	})
	if err != nil {
		return err
	}

	n.onClose(func() { n.proxy.Close() })
	n.networks.Subscribe(func(settings networkSettings) { n.proxy.SetNetwork(mirror.NetworkOf(settings).Effective) })

	return nil
}

// openConnectionCleanup creates what ends the connections to dead nodes, and to pods that have lost the role, primary
// or standby, that their service selects.
func (n *Node) openConnectionCleanup() error {
	table := connections.NewTable(n.network)

	n.reaper = connections.NewReaper(connections.ReaperConfig{
		Node:   n.cfg.Name,
		Pods:   n.membership.Pods,
		End:    table.End,
		Verify: table.Verify,
		Probe:  n.network.ProbeBriefly,
		Log:    n.log.Named("connections"),
	})
	n.roles = connections.NewRoleEnforcer(table.EndThroughServices, n.log.Named("connections"))

	n.networks.Subscribe(func(settings networkSettings) {
		prefix := mirror.NetworkOf(settings).Effective.IPv6Prefix()
		n.reaper.SetIPv6(prefix)
		n.roles.SetIPv6(prefix)
	})

	return nil
}

// firstInheritedFile is the descriptor of the first file that a process gets after its standard streams.
const firstInheritedFile = 3

// openResolver opens the resolver for pods. It uses the sockets of the supervisor, and
// forwards names outside the cluster to the machine's resolvers.
func (n *Node) openResolver() error {
	machine, err := resolver.ReadConfig(resolver.ConfigPath)
	if err != nil {
		n.log.Warn("resolvers of the machine not found; pods cannot resolve names outside the cluster", "error", err)
	}

	address, _ := netip.ParseAddr(n.cfg.Address) // the supervisor has validated it

	// Listen duplicates the descriptors, so these can be closed.
	sockets := dns.Inherited(firstInheritedFile)
	defer sockets.Close()

	n.resolver, err = dns.Listen(dns.Config{
		Address:          ResolverAddress,
		Sockets:          sockets,
		Machine:          machine,
		Node:             address,
		MachineFile:      resolver.ConfigPath,
		UpstreamsChanged: n.statusChanged.Notify,
		Ranges:           []netip.Prefix{n.membership.Pods, n.membership.Services},
		Resolved:         n.firewall.AllowResolved,
		LookedUp:         n.reach.RecordLookup,
		FindNamespace:    n.firewall.FindNamespace,
		ReportCached:     n.applied.ReportCached,
		Log:              n.log,
	})
	if err != nil {
		return err
	}

	n.networks.Subscribe(func(settings networkSettings) {
		spec := mirror.NetworkOf(settings).Effective
		n.resolver.SetDomains(spec.DNS)
		n.resolver.SetIPv6(spec.IPv6Prefix(), n.membership.Pods)
		n.statusChanged.Notify() // the settings may have the only DNS servers
	})

	return nil
}

// openAnnouncer opens the announcer of external addresses. It also lists the machine's own addresses, because only the
// announcer knows which of those on the links are external ones.
func (n *Node) openAnnouncer() (err error) {
	n.announcer, err = announce.Open(announce.Config{
		Node:          n.cfg.Name,
		RunDir:        n.cfg.RunDir,
		ReadHolder:    announce.NewHolderReader(n.servers.Client),
		StatusChanged: n.statusChanged.Notify,
		Log:           n.log,
	})
	if err != nil {
		return err
	}

	n.onClose(func() { n.announcer.Close() })

	// This must come first: selectOtherAddresses leaves out the external addresses that the status has.
	n.announcer.FillStatus(&n.status)

	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("list the addresses of the machine: %w", err)
	}

	ipv6 := mirror.NetworkOf(n.networks.Saved()).Effective.IPv6Prefix()
	n.status.OtherAddresses = selectOtherAddresses(addresses, n.status, n.membership.Pods, ipv6)

	n.networks.Subscribe(func(settings networkSettings) {
		n.announcer.SetNetwork(mirror.NetworkOf(settings), settings.Revision)
	})

	return nil
}

// setNodes passes all nodes of the cluster to the subsystems that need them.
func (n *Node) setNodes(all []*api.Node) {
	n.firewall.SetNodes(all)
	n.network.SetNodes(all)
	n.edge.SetNodes(all)
	n.reaper.SetNodes(all)
	n.nodes.Save(all)
	n.addresses.setNodes(all)
}
