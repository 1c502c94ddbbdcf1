package hollow

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Network simulates the node's network. It only assigns addresses.
type Network struct {
	subnet netip.Prefix
	node   netip.Addr // address of pods with host_network

	mu     sync.Mutex
	last   netip.Addr
	leases map[string]netip.Addr // by pod UID
	up     map[string]bool       // pods that have a sandbox, by UID
	broken error                 // returned by Setup
}

// Break makes every Setup fail with err. Nil repairs the network.
func (n *Network) Break(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.broken = err
}

// Setup assigns an address to a pod.
func (n *Network) Setup(_ context.Context, uid string, spec pod.SandboxSpec) (pod.Sandbox, error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.broken != nil {
		return pod.Sandbox{}, n.broken
	}

	if n.leases == nil {
		n.leases = map[string]netip.Addr{}
		n.up = map[string]bool{}
	}

	ip, ok := n.leases[uid]
	switch {
	case ok:
	case spec.HostNetwork:
		ip = n.node
		n.leases[uid] = ip
	default:
		ip, ok = n.findFreeAddress()
		if !ok {
			return pod.Sandbox{}, fmt.Errorf("all addresses of %s are in use", n.subnet)
		}

		n.leases[uid] = ip
		n.last = ip
	}

	fresh := !n.up[uid]
	n.up[uid] = true

	return pod.Sandbox{Sandbox: runtime.Sandbox{Hostname: spec.Hostname, IP: ip.String()}, Fresh: fresh}, nil
}

// findFreeAddress returns the next unused address after the one that was assigned last.
func (n *Network) findFreeAddress() (netip.Addr, bool) {
	used := slices.Collect(maps.Values(n.leases))
	first := n.subnet.Masked().Addr().Next()
	ip := first
	if n.last.IsValid() {
		ip = n.last.Next()
	}

	// At most len(used) candidates are taken, so this many attempts find a free address unless the subnet is full.
	for range len(used) + 2 {
		if !n.subnet.Contains(ip) {
			ip = first
		}

		if !slices.Contains(used, ip) {
			return ip, true
		}

		ip = ip.Next()
	}

	return ip, false
}

// Teardown releases the address of a pod.
func (n *Network) Teardown(_ context.Context, uid string) error {
	n.mu.Lock()
	defer n.mu.Unlock()

	delete(n.leases, uid)
	delete(n.up, uid)

	return nil
}

// List returns the UIDs of the pods that have an address.
func (n *Network) List(context.Context) ([]string, error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	return slices.Sorted(maps.Keys(n.leases)), nil
}

// hasAddress reports whether a pod has the address.
func (n *Network) hasAddress(ip string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, address := range n.leases {
		if address.String() == ip {
			return true
		}
	}

	return false
}

// reboot simulates a reboot of the node: the pods lose their sandboxes, but keep their addresses.
func (n *Network) reboot() {
	n.mu.Lock()
	defer n.mu.Unlock()

	clear(n.up)
}
