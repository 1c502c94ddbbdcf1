//go:build linux

// Package hostfirewall makes a node work beside the other firewalls of its machine. A packet must pass all of
// them, so no rule in the node's own tables can help.
//
// Docker's drop policy is a side effect, so the node works around it. Every other firewall is an operator's decision,
// so the node only reports it, with the commands that open it.
//
// Invariants:
//   - The only foreign chain that it changes is FORWARD of a machine with Docker, and iptables can still list it.
//   - Only probes decide whether traffic is blocked. The rules of others only decide who is named.
package hostfirewall

import (
	"context"
	"fmt"
	"net/netip"
	"sync/atomic"

	"github.com/google/nftables"
	"github.com/hashicorp/go-hclog"
	"github.com/vishvananda/netns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// Config describes the node.
type Config struct {
	Pods       netip.Prefix   // IPv4 addresses of all pods
	IPv6       netip.Prefix   // of the cluster's network, until SetIPv6; may be zero
	Resolver   netip.AddrPort // for pods
	GossipPort uint16
	// IsEdge reports whether the node serves routes.
	IsEdge func() bool
	// DockerRules lets the packets of pods pass Docker's firewall. Without it, earlier rules are removed.
	DockerRules bool
	Log         hclog.Logger
}

// Firewalls are the firewalls that other programs have on the machine.
type Firewalls struct {
	cfg    Config
	log    hclog.Logger
	ns     netns.NsHandle
	conn   *nftables.Conn
	filter *nft.Table // only for Watch
	docker dockerRules
	ipv6   atomic.Pointer[netip.Prefix]
	wake   wait.Signal
}

// Open adds the rules for Docker in the network namespace of the calling thread. If that fails, Run tries again.
func Open(cfg Config) (_ *Firewalls, err error) {
	f := &Firewalls{cfg: cfg, log: cfg.Log.Named("hostfirewall"), wake: wait.NewSignal()}
	f.ipv6.Store(&cfg.IPv6)

	if f.ns, err = netns.Get(); err != nil {
		return nil, fmt.Errorf("open the network namespace: %w", err)
	}

	if f.conn, err = nftables.New(nftables.WithNetNSFd(int(f.ns))); err != nil {
		f.ns.Close()
		return nil, fmt.Errorf("connect to nftables: %w", err)
	}

	// The IPv4 table is enough for both IP versions, because Watch reports the transactions of all tables.
	if f.filter, err = nft.Open(nftables.TableFamilyIPv4, filterTable); err != nil {
		f.ns.Close()
		return nil, err
	}

	f.docker = newDockerRules(f.conn)
	_ = f.assertDockerRules() // it logs its error

	return f, nil
}

// Close releases the handles to the kernel. The rules stay.
func (f *Firewalls) Close() {
	f.filter.Close()
	f.ns.Close()
}

// SetIPv6 sets the IPv6 network of the cluster, which may be zero.
func (f *Firewalls) SetIPv6(network netip.Prefix) {
	if previous := f.ipv6.Swap(&network); *previous != network {
		f.wake.Notify()
	}
}

// Run adds the rules for Docker when it starts, and restores them, until ctx ends.
func (f *Firewalls) Run(ctx context.Context) error {
	loop := nft.RepairLoop{
		Watch:     f.filter.Watch,
		IsMissing: func() bool { return false }, // the table is not ours
		Check: func() bool {
			changes, err := f.docker.plan(f.listAccepted())
			return err == nil && changes.isEmpty()
		},
		Program:  f.assertDockerRules,
		Wake:     f.wake,
		MaxPause: maxCheckPause,
		Log:      f.log,
	}
	loop.Run(ctx)

	return ctx.Err()
}

func (f *Firewalls) assertDockerRules() error {
	changes, err := f.docker.assert(f.listAccepted())
	if err != nil {
		f.log.Warn("rules for pods in Docker's firewall not updated; retrying", "error", err)
		return err
	}

	if !changes.isEmpty() {
		f.log.Info("rules for pods in Docker's firewall updated",
			"added", len(changes.add), "removed", len(changes.remove))
	}

	return nil
}

// listAccepted returns the networks that must pass Docker's firewall.
func (f *Firewalls) listAccepted() []netip.Prefix {
	if !f.cfg.DockerRules {
		return nil
	}

	return f.listPodNetworks()
}

func (f *Firewalls) listPodNetworks() []netip.Prefix {
	networks := []netip.Prefix{f.cfg.Pods}
	if ipv6 := *f.ipv6.Load(); ipv6.IsValid() {
		networks = append(networks, api.EmbedIPv4Network(ipv6, f.cfg.Pods))
	}

	return networks
}

// Clean removes the rules for Docker from the machine.
func Clean() error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("connect to nftables: %w", err)
	}

	if _, err := newDockerRules(conn).assert(nil); err != nil {
		return fmt.Errorf("remove the rules for pods from Docker's firewall: %w", err)
	}

	return nil
}
