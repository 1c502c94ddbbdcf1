//go:build linux

package network

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/vishvananda/netns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tcpprobe"
)

// Every node has a network namespace that is connected like a pod's but has no process.
// Other nodes connect to its address to check whether their pods can reach pods on this
// node. The connection passes the same routes, firewalls and address checks of cloud
// networks. The kernel refuses it immediately, even on a busy node.

// ProbeUID is the name of that namespace among the sandboxes, which otherwise have the
// UID of a pod.
const ProbeUID = "probe"

// probeTimeout is how long to wait for one address.
const probeTimeout = 3 * time.Second

// ProbeAddress returns the address for the probes of other nodes.
func (n *Network) ProbeAddress() netip.Addr { return api.ProbeAddress(n.cfg.Subnet) }

// openProbe creates the namespace for probes. Assert connects it like a pod.
func (n *Network) openProbe() error {
	n.leases.Pods[ProbeUID] = lease{IP: n.ProbeAddress(), Hostname: ProbeUID}

	// With netns.None, pin creates a network namespace instead of using an existing one.
	if err := pin(n.dir(ProbeUID), SandboxSpec{Hostname: ProbeUID}, netns.None()); err != nil {
		return fmt.Errorf("network namespace for probes: %w", err)
	}

	return nil
}

// Probe returns which addresses pods of this node can reach. Each is the ProbeAddress of
// another node. After an error, the result is no evidence.
func (n *Network) Probe(ctx context.Context, addresses []netip.Addr) (map[netip.Addr]bool, error) {
	return n.probeWithin(ctx, addresses, probeTimeout)
}

// ProbeBriefly is Probe with half the timeout, to confirm other evidence while clients wait.
func (n *Network) ProbeBriefly(ctx context.Context, addresses []netip.Addr) (map[netip.Addr]bool, error) {
	return n.probeWithin(ctx, addresses, probeTimeout/2)
}

// FindSilent returns the set of those nodes whose pods the pods of this node cannot reach. It skips the nodes to which
// it has no route, such as this one.
func (n *Network) FindSilent(ctx context.Context, nodes []string) (map[string]bool, error) {
	names := map[netip.Addr]string{}

	for _, p := range api.Deref(n.peers.Load()) {
		if slices.Contains(nodes, p.name) {
			names[api.ProbeAddress(p.Subnet)] = p.name
		}
	}

	reached, err := n.Probe(ctx, slices.Collect(maps.Keys(names)))
	silent := map[string]bool{}

	for address, name := range names {
		if !reached[address] {
			silent[name] = true
		}
	}

	return silent, err
}

func (n *Network) probeWithin(
	ctx context.Context, addresses []netip.Addr, timeout time.Duration,
) (map[netip.Addr]bool, error) {
	ns, err := netns.GetFromPath(filepath.Join(n.dir(ProbeUID), "net"))
	if err != nil {
		return nil, fmt.Errorf("network namespace for probes: %w", err)
	}
	defer ns.Close()

	type result struct {
		address netip.Addr
		reached bool
		err     error
	}

	results := make(chan result, len(addresses))
	for _, address := range addresses {
		go func() {
			r := result{address: address}
			r.reached, r.err = isReachable(ctx, ns, address, timeout)
			results <- r
		}()
	}

	reached := make(map[netip.Addr]bool, len(addresses))
	for range addresses {
		r := <-results
		err = errors.Join(err, r.err)
		reached[r.address] = r.reached
	}

	return reached, errors.Join(err, ctx.Err())
}

// isReachable reports whether an address accepts or resets a connection from a network namespace. One port that answers
// is enough, because a firewall may permit only some of them.
func isReachable(ctx context.Context, from netns.NsHandle, address netip.Addr, timeout time.Duration) (bool, error) {
	errs := make([]error, len(api.ProbePorts))

	result := tcpprobe.Probe(ctx, timeout, len(api.ProbePorts), func(ctx context.Context, try int) tcpprobe.Result {
		result := tcpprobe.Unknown
		errs[try] = thread.RunInNetwork(from, func() error {
			result = tcpprobe.Connect(ctx, netip.AddrPortFrom(address, uint16(api.ProbePorts[try])).String())
			return nil
		})

		return result
	})
	if result == tcpprobe.Unknown {
		cause := cmp.Or(errors.Join(errs...), ctx.Err(), errors.New("this node lacks file descriptors or memory"))
		return false, fmt.Errorf("probe %s: %w", address, cause)
	}

	return result.IsAlive(), nil
}
