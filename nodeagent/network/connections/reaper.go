//go:build linux

package connections

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// rounds is how often the connections of a node are handled after its health has changed. Clients may connect
	// again before services and DNS have dropped its pods, and the packets of Verify may be lost.
	rounds        = 3
	roundInterval = 2 * time.Second
	// addressLifetime is how long the address of a dead machine is assumed not to belong to another one.
	addressLifetime = 5 * time.Minute
)

// ReaperConfig configures a Reaper.
type ReaperConfig struct {
	Node string       // name of this node
	Pods netip.Prefix // addresses of all pods
	// End and Verify are the methods of a Table. Verify makes connections send a packet, so that a peer that no longer
	// has one resets it.
	End    func(Selector) (int, error)
	Verify func(Selector) error
	// Probe returns which addresses the pods of this node can reach.
	Probe func(context.Context, []netip.Addr) (map[netip.Addr]bool, error)
	Log   hclog.Logger
}

// Reaper ends the connections to a node that the cluster has declared dead, unless this node can reach it. When a
// node is back, it verifies the connections, because the other side may have ended them meanwhile.
type Reaper struct {
	cfg  ReaperConfig
	wake wait.Signal

	mu    sync.Mutex
	nodes map[string]*watchedNode
	ipv6  netip.Prefix
}

// watchedNode is a node during one health verdict, such as ready or dead. A new verdict gets a new watchedNode.
type watchedNode struct {
	name       string
	health     api.NodeHealth
	subnet     netip.Prefix
	address    netip.Addr // of the machine; may be zero
	roundsLeft int        // after SetNodes, only Run uses it
}

// NewReaper returns a Reaper that knows no nodes yet.
func NewReaper(cfg ReaperConfig) *Reaper { return &Reaper{cfg: cfg, wake: wait.NewSignal()} }

// SetIPv6 sets the IPv6 prefix of the cluster, which may be zero.
func (r *Reaper) SetIPv6(prefix netip.Prefix) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.ipv6 = prefix
}

// SetNodes takes in all nodes of the cluster.
func (r *Reaper) SetNodes(all []*api.Node) {
	r.mu.Lock()
	defer r.mu.Unlock()

	nodes := make(map[string]*watchedNode, len(all))

	for _, node := range all {
		name := node.Meta.Name
		health := node.Status.Health

		// Since is compared too: if this node was cut off, it has never seen itself as dead. It sees only the old
		// verdict with a later time.
		was := r.nodes[name]
		if was != nil && was.health.Verdict == health.Verdict && was.health.Since.Equal(health.Since) {
			nodes[name] = was
			continue
		}

		// The API server gives each node a subnet. Without one, a node has no pods to which connections could lead.
		subnet, err := netip.ParsePrefix(node.Effective.Subnet)
		if err != nil {
			continue
		}

		address, _ := netip.ParseAddr(node.Status.Address)
		nodes[name] = &watchedNode{
			name:       name,
			health:     health,
			subnet:     subnet,
			address:    address,
			roundsLeft: rounds,
		}

		r.wake.Notify()
	}

	r.nodes = nodes
}

// Run handles changes of the nodes until ctx ends.
func (r *Reaper) Run(ctx context.Context) error {
	for {
		var next <-chan time.Time

		if dead, alive := r.listPending(); len(dead)+len(alive) > 0 {
			endErr := r.endConnections(ctx, dead)
			verifyErr := r.verifyConnections(alive)

			if err := errors.Join(endErr, verifyErr); err != nil && ctx.Err() == nil {
				r.cfg.Log.Warn("ending dead connections failed; TCP keepalive may end them later", "error", err)
			}

			next = time.After(roundInterval)
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.wake:
		case <-next:
		}
	}
}

// listPending returns the nodes that have rounds left.
func (r *Reaper) listPending() (dead, alive []*watchedNode) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, node := range r.nodes {
		switch {
		case node.roundsLeft == 0: // done
		// This node is running whatever the verdict says, and must not end the connections to its own pods.
		case node.health.Verdict == api.VerdictDead && node.name != r.cfg.Node:
			dead = append(dead, node)
		default:
			alive = append(alive, node)
		}
	}

	return dead, alive
}

// endConnections ends the connections to those dead nodes that do not answer. The others stay pending: only the
// servers have lost them, or the verdict is outdated.
func (r *Reaper) endConnections(ctx context.Context, dead []*watchedNode) error {
	if len(dead) == 0 {
		return nil
	}

	var targets []netip.Addr

	for _, node := range dead {
		targets = append(targets, api.ProbeAddress(node.subnet))
		if r.hasOwnAddress(node) {
			targets = append(targets, node.address)
		}
	}

	isReachable, err := r.cfg.Probe(ctx, targets)
	if err != nil {
		return err
	}

	// A node may have come back during the probe.
	stillDead, _ := r.listPending()

	var (
		names    []string
		networks []netip.Prefix
	)

	for _, node := range dead {
		if isReachable[api.ProbeAddress(node.subnet)] || !slices.Contains(stillDead, node) {
			continue
		}

		node.roundsLeft--
		names = append(names, node.name)
		networks = append(networks, r.listFamilies(node.subnet)...)

		// Pods with host_network have the address of the machine, which may answer although its pod network does not.
		if slices.Contains(targets, node.address) && !isReachable[node.address] {
			networks = append(networks, node.getMachinePrefix())
		}
	}

	if len(names) == 0 {
		return nil
	}

	ended, err := r.cfg.End(selectNetworks(networks))
	if ended > 0 && err == nil {
		r.cfg.Log.Info("connections to dead nodes ended", "nodes", names, "connections", ended)
	}

	return err
}

// hasOwnAddress reports whether the address that a dead node has reported can be taken for that of its machine.
func (r *Reaper) hasOwnAddress(dead *watchedNode) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, node := range r.nodes {
		if node.address == dead.address && node.health.Verdict != api.VerdictDead {
			return false
		}
	}

	// The report is not trusted: the address of a pod, or loopback, would end the connections of others.
	isOfMachine := dead.address.Is4() && dead.address.IsGlobalUnicast() && !r.cfg.Pods.Contains(dead.address)

	return isOfMachine && time.Since(dead.health.Since) < addressLifetime
}

// verifyConnections verifies the connections to nodes whose health has changed, or all if this node is among them.
func (r *Reaper) verifyConnections(alive []*watchedNode) error {
	if len(alive) == 0 {
		return nil
	}

	var networks []netip.Prefix

	for _, node := range alive {
		node.roundsLeft--
		networks = append(networks, node.getMachinePrefix())
		networks = append(networks, r.listFamilies(node.subnet)...)
	}

	// If this node was taken for dead, any peer may have ended its side of a connection.
	if slices.ContainsFunc(alive, func(node *watchedNode) bool { return node.name == r.cfg.Node }) {
		return r.cfg.Verify(func(peer netip.AddrPort) bool { return peer.Addr().IsGlobalUnicast() })
	}

	return r.cfg.Verify(selectNetworks(networks))
}

// getMachinePrefix returns a network with only the address of the machine. It is empty if that is unknown.
func (n *watchedNode) getMachinePrefix() netip.Prefix {
	return netip.PrefixFrom(n.address, n.address.BitLen())
}

// listFamilies returns a subnet of pods and its IPv6 counterpart, which may be empty.
func (r *Reaper) listFamilies(subnet netip.Prefix) []netip.Prefix {
	r.mu.Lock()
	defer r.mu.Unlock()

	return []netip.Prefix{subnet, api.EmbedIPv4Network(r.ipv6, subnet)}
}

func selectNetworks(networks []netip.Prefix) Selector {
	return func(peer netip.AddrPort) bool {
		return slices.ContainsFunc(networks, func(network netip.Prefix) bool { return network.Contains(peer.Addr()) })
	}
}
