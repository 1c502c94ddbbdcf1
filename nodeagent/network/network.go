//go:build linux

// Package network provides the pod network of a node. Each pod has a network namespace
// with an address, and routes to other pods, services and the world.
//
// A pod is connected by a routed veth pair: the pod has a /32 address and a default route
// to the gateway address, and the node has a /32 route to the pod. There is no bridge,
// because replies between pods of the same node would bypass the address translation of
// services. There is no pause process either: the namespaces are pinned as files.
//
// The pods of each other node are reached by a plain route, through VXLAN or through WireGuard.
//
// Design choices:
//   - Each pair of nodes chooses its path, because one setting for the cluster would be wrong for some pairs.
//   - An IPv6 address is the network's prefix followed by the IPv4 address, so dual stack needs no second allocator.
//   - Connections are limited per pod. A limit per namespace would need an nftables transaction for each pod start.
//
// Invariants:
//   - A pod can only send packets with its own source address.
//   - Other machines reach pods only through node ports and external addresses.
//   - A pod reaches metadata services only with allow.metadata, and opens only its share of connections.
//   - With encrypt = true, no packet between pods leaves or enters the node as plain text.
//   - No failure of WireGuard makes a pair of nodes change to plain text.
//   - Setup and Teardown are idempotent, even if the agent dies in between.
//   - A pod keeps its address from its first Setup to its Teardown, even if the node
//     reboots.
//   - An address is never used twice at a time, and a released one is reused as late as
//     possible.
//   - Links, addresses and routes that others delete are restored.
//   - Everything happens in the network namespace of the thread that called Open.
package network

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

// A lease in this package is a pod's reservation of an address. The mesh is the routes and tunnels to other nodes. To
// assert something is to make the kernel match its wanted state.

// DefaultGateway is the gateway and DNS resolver of every pod.
var DefaultGateway = netpolicy.Gateway

// Config configures the network of a node.
type Config struct {
	RunDir   string       // for the pinned namespaces; may be deleted by a reboot
	DataDir  string       // for the addresses in use; must survive a reboot
	Node     string       // name of this node
	Subnet   netip.Prefix // addresses of this node's pods
	Services netip.Prefix // virtual IPs
	Gateway  netip.Addr   // gateway of the pods, the same on every node; default: DefaultGateway
	Nodes    []*api.Node  // other nodes, as saved by an earlier agent; their routes stay
	Log      hclog.Logger

	Address       netip.Addr       // of this node
	PublicAddress netip.Addr       // of this node; may be zero
	Pods          netip.Prefix     // addresses of all pods; default: Subnet
	Spec          *api.NetworkSpec // as saved by an earlier agent; nil: unknown

	// RoutedNetworks have the machines outside the cluster that may use the node as their router.
	RoutedNetworks []netip.Prefix

	// StatusChanged is called when Status has something new since Open. May be nil.
	StatusChanged func()
}

// SandboxSpec declares a sandbox.
type SandboxSpec struct {
	Hostname    string
	HostNetwork bool              // the pod uses the network of the node
	Sysctls     map[string]string // parameters of the new namespaces
	// UserNamespace gives a new sandbox a user namespace, unless it has HostNetwork. An existing one stays as it is.
	UserNamespace bool
	// SharesIDs gives that namespace userns.SharedRange instead of a range of its own.
	SharesIDs bool

	AllowsMetadata bool // the pod may connect to metadata services
}

// Sandbox has what the containers of a pod share: the paths of pinned namespaces and an
// address. With host_network, Net is the node's own namespace and IP is not valid.
type Sandbox struct {
	Net, IPC, UTS string
	User          string       // empty if the sandbox has no user namespace
	IDs           userns.Range // of the user namespace
	Hostname      string
	IP            netip.Addr
	Fresh         bool // the namespaces were created by this Setup, so no earlier container is in them
}

// Network is the pod network of one node.
type Network struct {
	cfg     Config
	log     hclog.Logger
	ns      netns.NsHandle
	nl      *netlink.Handle
	forward *os.File // net.ipv4.ip_forward of ns; the open file works from every thread

	mu       sync.Mutex
	leases   *leases
	mesh     *mesh
	hasPeers bool                    // the routes of mesh were computed after SetNodes
	warned   map[netip.Prefix]bool   // subnets for which a missing route was logged
	podIPv6  map[string]netip.Prefix // the IPv6 setting that each pod has, by UID

	// These are used without mu, so that callers do not wait for the kernel.
	peers   atomic.Pointer[[]peer] // nil until SetNodes
	spec    atomic.Pointer[api.NetworkSpec]
	status  atomic.Pointer[api.NodeNetwork]
	failure atomic.Pointer[error]

	statusChanged func()
	wake          wait.Signal
}

// Open creates the pod network of the node, and adopts what an earlier agent left.
func Open(cfg Config) (*Network, error) {
	if !cfg.Gateway.IsValid() {
		cfg.Gateway = DefaultGateway
	}

	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}

	if !cfg.Subnet.IsValid() || !cfg.Subnet.Addr().Is4() {
		return nil, fmt.Errorf("subnet %s is not an IPv4 network", cfg.Subnet)
	}

	if !cfg.Pods.IsValid() {
		cfg.Pods = cfg.Subnet
	}

	leases, err := openLeases(filepath.Join(cfg.DataDir, "addresses.json"), cfg.sandboxes(), cfg.Subnet)
	if err != nil {
		return nil, err
	}

	n := &Network{
		cfg:           cfg,
		log:           cfg.Log.Named("network"),
		leases:        leases,
		warned:        map[netip.Prefix]bool{},
		podIPv6:       map[string]netip.Prefix{},
		wake:          wait.NewSignal(),
		statusChanged: func() {},
	}
	n.spec.Store(cfg.Spec)

	if n.ns, err = netns.Get(); err != nil {
		return nil, fmt.Errorf("open the network namespace: %w", err)
	}

	if n.nl, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
		n.ns.Close()
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}

	if err := n.configure(); err != nil {
		n.Close()
		return nil, err
	}

	// The callback is set last, so that the first status from configure does not count as a change.
	if cfg.StatusChanged != nil {
		n.statusChanged = cfg.StatusChanged
	}

	return n, nil
}

// configure opens the remaining handles, and restores the network for the first time.
func (n *Network) configure() (err error) {
	if n.forward, err = os.OpenFile("/proc/sys/net/ipv4/ip_forward", os.O_RDWR, 0); err != nil {
		return fmt.Errorf("enable forwarding: %w", err)
	}

	if n.cfg.Nodes != nil {
		n.SetNodes(n.cfg.Nodes)
	}

	if err := n.openProbe(); err != nil {
		return err
	}

	if err := n.removeOrphans(); err != nil {
		return fmt.Errorf("remove orphaned sandboxes: %w", err)
	}

	if n.mesh, err = n.openMesh(); err != nil {
		return err
	}

	n.assertMesh() // the node also starts if its tunnels fail, and reports the Failure

	return n.assertLocal()
}

// Close releases the handles. Pods and routes keep working.
func (n *Network) Close() error {
	if n.forward != nil {
		n.forward.Close()
	}

	if n.mesh != nil {
		n.mesh.close()
	}

	n.nl.Close()

	return n.ns.Close()
}

// removeOrphans removes pinned namespaces without a pod. They remain if an agent dies
// during Setup or Teardown.
func (n *Network) removeOrphans() error {
	uids, err := listPinned(n.sandboxes())
	if err != nil {
		return err
	}

	for _, uid := range uids {
		if _, ok := n.leases.Pods[uid]; ok {
			continue
		}

		if err := unpin(n.dir(uid)); err != nil {
			return err
		}

		n.log.Info("removed orphaned sandbox", "uid", uid)
	}

	return nil
}

func (c Config) sandboxes() string       { return filepath.Join(c.RunDir, "sandboxes") }
func (n *Network) sandboxes() string     { return n.cfg.sandboxes() }
func (n *Network) dir(uid string) string { return filepath.Join(n.sandboxes(), uid) }

// Setup returns the sandbox of a pod. It creates or repairs the sandbox if necessary. An
// existing pod keeps its address. With HostNetwork, the pod has the node's network and no
// address of its own. The error is a SysctlError if the kernel refuses a parameter.
func (n *Network) Setup(ctx context.Context, uid string, spec SandboxSpec) (Sandbox, error) {
	if uid == "" || uid != filepath.Base(uid) {
		return Sandbox{}, fmt.Errorf("sandbox: %q is not a pod UID", uid)
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	if err := ctx.Err(); err != nil {
		return Sandbox{}, err
	}

	lease, err := n.leases.acquire(uid, spec)
	if err != nil {
		return Sandbox{}, fmt.Errorf("address of pod %s: %w", uid, err)
	}

	isFresh := !isPinned(n.dir(uid))

	// Only the firewall keeps a new pod from metadata services, so it must exist before the pod starts. A pod that may
	// use them needs its exception in the firewall by then.
	isUnprotected := isFresh && !lease.isHostNetwork() && !n.mesh.firewall.isProgrammed()
	if lease.AllowsMetadata || isUnprotected {
		if err := n.mesh.assertFirewall(); err != nil {
			return Sandbox{}, fmt.Errorf("firewall of pod %s: %w", uid, err)
		}
	}

	network := netns.None()
	if lease.isHostNetwork() {
		network = n.ns
	}

	// An existing pod keeps the host name of its first Setup.
	spec.Hostname = lease.Hostname
	if err := pin(n.dir(uid), spec, network); err != nil {
		return Sandbox{}, fmt.Errorf("sandbox of pod %s: %w", uid, err)
	}

	if !lease.isHostNetwork() {
		if err := n.connectPod(uid, lease.IP); err != nil {
			return Sandbox{}, fmt.Errorf("network of pod %s: %w", uid, err)
		}
	}

	sandbox := n.sandbox(uid, lease)
	sandbox.Fresh = isFresh

	if sandbox.IDs, err = findUsers(n.dir(uid)); err != nil {
		return Sandbox{}, fmt.Errorf("sandbox of pod %s: %w", uid, err)
	}

	if sandbox.IDs != 0 {
		sandbox.User = filepath.Join(n.dir(uid), userNamespace)
	}

	return sandbox, nil
}

func (n *Network) sandbox(uid string, l lease) Sandbox {
	dir := n.dir(uid)

	return Sandbox{
		Net:      filepath.Join(dir, "net"),
		IPC:      filepath.Join(dir, "ipc"),
		UTS:      filepath.Join(dir, "uts"),
		Hostname: l.Hostname,
		IP:       l.IP,
	}
}

// Teardown removes the sandbox of a pod and releases its address. The pod's processes
// must have ended. An unknown pod is not an error.
func (n *Network) Teardown(_ context.Context, uid string) error {
	if uid == "" || uid != filepath.Base(uid) {
		return fmt.Errorf("sandbox: %q is not a pod UID", uid)
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	delete(n.podIPv6, uid)

	lease, isKnown := n.leases.Pods[uid]
	if isKnown && !lease.isHostNetwork() {
		if err := n.removePodRoute(lease.IP); err != nil {
			return fmt.Errorf("network of pod %s: %w", uid, err)
		}
	}

	if err := unpin(n.dir(uid)); err != nil {
		return fmt.Errorf("sandbox of pod %s: %w", uid, err)
	}

	if err := n.leases.release(uid); err != nil {
		return fmt.Errorf("address of pod %s: %w", uid, err)
	}

	// The pod's exception must leave the firewall, or the next pod with its address would inherit it.
	if lease.AllowsMetadata {
		n.requestAssert()
	}

	return nil
}

// Pods returns the address of every pod between its Setup and its Teardown, by UID. The
// address of a pod with host_network is not valid.
func (n *Network) Pods() map[string]netip.Addr {
	n.mu.Lock()
	defer n.mu.Unlock()

	pods := make(map[string]netip.Addr, len(n.leases.Pods))
	for uid, l := range n.leases.Pods {
		// ProbeUID is no pod. It is the sandbox that answers the connectivity probes of other nodes.
		if uid != ProbeUID {
			pods[uid] = l.IP
		}
	}

	return pods
}

// SetNodes sets the other nodes. Run creates the routes to their pods.
func (n *Network) SetNodes(nodes []*api.Node) {
	peers, problems := planPeers(n.cfg.Node, n.cfg.Subnet, nodes)
	for _, p := range problems {
		n.log.Warn("no route to the pods of a node", "node", p.node, "problem", p.text)
	}

	previous := n.peers.Swap(&peers)
	if previous == nil || !reflect.DeepEqual(*previous, peers) {
		n.requestAssert()
	}
}

// SetSpec sets the network settings of the cluster. Run applies them.
func (n *Network) SetSpec(spec *api.NetworkSpec) {
	n.spec.Store(spec)
	n.requestAssert()
}

func (n *Network) requestAssert() { n.wake.Notify() }

// Status returns how the node is connected to the other nodes.
func (n *Network) Status() api.NodeNetwork { return *n.status.Load() }

// CountRefused returns the number of packets that the firewall has stopped for a reason since it was created.
func (n *Network) CountRefused(reason Refusal) (uint64, error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	return n.mesh.firewall.table.CountPackets(reason.chain())
}

// Failure returns why the tunnels that the node needs could not be configured, or nil.
func (n *Network) Failure() error { return *n.failure.Load() }
