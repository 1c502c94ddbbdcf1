//go:build linux

// Package access enforces the access rules of apps, jobs and namespaces on one node, with
// nftables (see table.go). Package netpolicy defines what the rules mean.
//
// Invariants:
//   - The rules of a pod are in the kernel before its first container starts, and
//     stay until its last one has ended.
//   - Both nodes of a connection check both of its lists. A node always knows its own pods, so
//     it refuses their connections even if the other node does not know them yet.
//   - A pod that is not known yet gets no answer from a pod with a list, and tries again.
//   - A change of a pod or a list programs only the elements that it concerns.
//   - Tables that others have changed are restored.
//   - Without any rule in the cluster, there are no tables and no checkpoint.
//   - Everything happens in the network namespace of the thread that called Open.
package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
)

// A list is access.from or access.to of a workload or namespace, so a connection has two: access.to of its client and
// access.from of its server. Servers publish the lists with the addresses of the pods as access groups. The checkpoint
// is a file with this node's pods and their lists, for a restart without a server. The state is active if the cluster
// has any list.

// Config configures the firewall of a node.
type Config struct {
	Node         string
	Pods, Subnet netip.Prefix   // addresses of all pods, and of this node's
	Resolver     netip.AddrPort // all pods may use it
	Path         string         // of the checkpoint

	// The state that the previous agent has saved.
	Groups mirror.Snapshot[*api.AccessGroup]
	Nodes  []*api.Node
	IPv6   netip.Prefix

	// GateChanged gets the addresses for the edge: from Open, and after each change.
	GateChanged func(*netpolicy.Gate)
	Log         hclog.Logger
}

// Firewall enforces access rules. Its methods return when the kernel has their change.
type Firewall struct {
	cfg    Config
	log    hclog.Logger
	saving sync.Mutex  // taken before mu
	saved  *checkpoint // content of the file, or nil if that is unknown; saving protects it

	mu        sync.Mutex
	state     state
	kernel    *kernel
	isKnown   bool          // the groups are from a server or from disk
	newGroups chan struct{} // closed and replaced when the groups change
	failure   error         // of the last attempt to program the kernel

	// Work for Run:
	unsaved   wait.Signal // the checkpoint must be written
	staleGate wait.Signal // the edge needs new addresses
	failed    wait.Signal // programming the kernel must be repeated
}

// Open enforces the saved rules. If nothing is saved, the kernel keeps the rules that it has.
func Open(cfg Config) (*Firewall, error) {
	k, err := openKernel(cfg.Resolver)
	if err != nil {
		return nil, err
	}

	f := &Firewall{
		cfg:       cfg,
		log:       cfg.Log.Named("access"),
		kernel:    k,
		isKnown:   cfg.Groups.IsKnown,
		newGroups: make(chan struct{}),
		unsaved:   wait.NewSignal(),
		staleGate: wait.NewSignal(),
		failed:    wait.NewSignal(),
		state: state{
			pods:        cfg.Pods,
			subnet:      cfg.Subnet,
			ipv6:        cfg.IPv6,
			nodes:       indexNodes(cfg.Nodes, cfg.Node),
			lists:       map[listKey]*netpolicy.List{},
			published:   map[netip.Addr][]api.Ref{},
			local:       map[netip.Addr]Pod{},
			listsNaming: map[string]map[listKey]*netpolicy.List{},
			resolved:    map[api.Ref]map[resolvedName]time.Time{},
			changed:     map[source]bool{},
		},
	}

	f.state.setGroups(cfg.Groups.Objects)
	f.cfg.Groups.Objects = nil // they will be replaced, and are many

	if err := f.state.restore(cfg.Path); err != nil {
		f.log.Warn("checkpoint of access rules not read", "error", err)
	}

	f.state.expireResolved(time.Now())
	f.programOrRetry()
	f.publishGate()

	return f, nil
}

// Close releases the handles to the kernel. The rules keep working.
func (f *Firewall) Close() { f.kernel.close() }

// programOrRetry brings the kernel up to date. After a failure, only Run tries again. The caller holds mu.
func (f *Firewall) programOrRetry() {
	if f.failure != nil {
		return
	}

	f.program()

	if f.failure != nil {
		f.failed.Notify()
	}
}

// program brings the kernel up to date, and sets failure. The caller holds mu.
func (f *Firewall) program() {
	if !f.isKnown && !f.state.isActive() {
		return // the kernel may have rules that this agent does not know yet
	}

	f.failure = f.kernel.apply(&f.state)
	if f.failure != nil {
		f.log.Warn("programming the access rules failed; retrying", "error", f.failure)
	}
}

// Failure returns why the rules could not be programmed, or nil.
func (f *Firewall) Failure() error {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.failure
}

// SetGroups takes in the groups from a server.
func (f *Firewall) SetGroups(s mirror.Snapshot[*api.AccessGroup]) {
	if s.Revision == 0 {
		return // the saved copy, which Open has
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	f.isKnown = true

	if haveListsChanged := f.state.setGroups(s.Objects); haveListsChanged {
		f.unsaved.Notify()
		f.staleGate.Notify()
	}

	f.programOrRetry()

	close(f.newGroups)
	f.newGroups = make(chan struct{})
}

// SetNodes takes in the addresses of all nodes.
func (f *Firewall) SetNodes(all []*api.Node) {
	nodes := indexNodes(all, f.cfg.Node)
	f.mu.Lock()
	defer f.mu.Unlock()

	if !maps.Equal(nodes, f.state.nodes) {
		f.state.nodes = nodes
		f.state.changed[allNodes{}] = true
		f.programOrRetry()
		f.staleGate.Notify()
	}
}

// indexNodes returns the addresses of all nodes, with true for those of this node. The edge admits these whatever the
// rules say, so an address that another node shares, such as that of a NAT gateway, is false.
func indexNodes(nodes []*api.Node, own string) map[netip.Addr]bool {
	isOwn := map[netip.Addr]bool{}
	for _, n := range nodes {
		for _, a := range netpolicy.AddressesOf(n) {
			wasOwn, isSeen := isOwn[a]
			isOwn[a] = n.Meta.Name == own && (!isSeen || wasOwn)
		}
	}

	// Any node can report the main address of this one as its own, which must not take it from this node.
	if i := slices.IndexFunc(nodes, func(n *api.Node) bool { return n.Meta.Name == own }); i >= 0 {
		if a, err := netip.ParseAddr(nodes[i].Status.Address); err == nil {
			isOwn[a] = true
		}
	}

	return isOwn
}

// SetIPv6 takes in the IPv6 network of the pods, which is invalid if they have none.
func (f *Firewall) SetIPv6(prefix netip.Prefix) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if prefix != f.state.ipv6 {
		f.state.ipv6 = prefix

		// Replace the tables: the prefix is part of their rules, and a normal update changes only elements.
		f.kernel.invalidate()
		f.programOrRetry()
		f.staleGate.Notify()
	}
}

// Pod is a pod on this node.
type Pod struct {
	UID      string
	Workload api.Ref
}

// rulesTimeout is how long WaitForRules waits before the pod's status gets the reason.
const rulesTimeout = 5 * time.Second

var errNoRules = errors.New("waiting for the pod's access rules from the servers")

// WaitForRules waits until the node has the rules of a restricted pod: one to which rules applied at its creation. A
// pod that has had an address has waited before, so the saved rules are enough for it.
func (f *Firewall) WaitForRules(ctx context.Context, p Pod, hadAddress bool) error {
	ctx, cancel := context.WithTimeoutCause(ctx, rulesTimeout, errNoRules)
	defer cancel()

	// A group that lists the pod as starting is new enough to have its rules.
	listsPod := func(g *api.AccessGroup) bool { return slices.Contains(g.Spec.Starting, p.UID) }
	for {
		f.mu.Lock()
		isRunning := f.state.findAddress(p.UID).IsValid()
		hasSavedRules := hadAddress && f.isKnown
		hasRules := isRunning || hasSavedRules || slices.ContainsFunc(f.state.groups, listsPod)
		changed := f.newGroups
		f.mu.Unlock()

		if hasRules {
			return nil
		}

		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-changed:
		}
	}
}

// AddPod applies the rules to the pod with an address. Its containers must not start before
// this has succeeded.
func (f *Firewall) AddPod(p Pod, address netip.Addr) error {
	f.mu.Lock()
	isNew := f.state.local[address] != p
	f.state.local[address] = p
	f.state.changed[podAddress(address)] = true
	f.programOrRetry()
	err := f.failure // of this attempt, or of an earlier one that Run still retries
	isActive := f.state.isActive()
	f.mu.Unlock()

	// The checkpoint is written before the pod starts, or a restarted agent could program tables without the pod.
	if isActive && isNew {
		f.staleGate.Notify()
		f.saveOrRetry()
	}

	if err != nil {
		return fmt.Errorf("access rules: %w", err)
	}

	return nil
}

// RemovePod forgets a pod whose processes have ended. It also forgets the pod's connections,
// which the next pod with its address could continue.
func (f *Firewall) RemovePod(uid string) error {
	f.mu.Lock()
	address := f.state.findAddress(uid)
	addresses := f.state.withIPv6(address)
	isActive := f.state.isActive()
	f.mu.Unlock()

	if !address.IsValid() {
		return nil
	}

	// Without any list, an old connection bypasses nothing, and there is no checkpoint to update.
	if isActive {
		if err := f.kernel.deleteConnections(addresses); err != nil {
			return err
		}

		// These are deferred so that Run sees the state without the pod.
		defer f.unsaved.Notify()
		defer f.staleGate.Notify()
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	delete(f.state.local, address)
	f.state.changed[podAddress(address)] = true
	f.programOrRetry()

	return nil
}

// FindNamespace returns the namespace of the pod with an address, or "".
func (f *Firewall) FindNamespace(address netip.Addr) string {
	f.mu.Lock()
	defer f.mu.Unlock()

	workload, _ := f.state.findWorkload(address)

	return workload.Namespace
}

// CountRefused returns the number of connections that lists of a direction have refused since
// the tables were created.
func (f *Firewall) CountRefused(d netpolicy.Direction) (uint64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.kernel.countRefused(d)
}
