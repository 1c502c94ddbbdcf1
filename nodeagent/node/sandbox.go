//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/access"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/dns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/reach"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/probe"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// podNetwork adapts the node's network to the interface of package pod.
type podNetwork struct {
	*network.Network
	firewall *access.Firewall
	resolver *dns.Server
	reach    *reach.Watcher
	address  string // of the node
	log      hclog.Logger
}

// Setup creates the sandbox of a pod and adds it to the firewall. A restricted pod first waits for its
// access rules. A sysctl that the kernel refuses is a *runtime.SettingError.
func (n podNetwork) Setup(ctx context.Context, uid string, spec pod.SandboxSpec) (pod.Sandbox, error) {
	member := access.Pod{UID: uid, Workload: spec.Workload}
	if spec.IsRestricted {
		// A pod that has had an address has waited before, so the rules that the node has saved are enough for it.
		if err := n.firewall.WaitForRules(ctx, member, spec.HadAddress); err != nil {
			return pod.Sandbox{}, err
		}
	}

	sandbox, err := n.Network.Setup(ctx, uid, network.SandboxSpec{
		Hostname:    spec.Hostname,
		HostNetwork: spec.HostNetwork,
		Sysctls:     spec.Sysctls,

		AllowsMetadata: spec.AllowsMetadata,
		UserNamespace:  spec.UserNamespace,
		SharesIDs:      spec.SharesIDs,
	})
	if refused, ok := errors.AsType[*network.SysctlError](err); ok {
		advice := "change or remove the setting"
		if spec.UserNamespace {
			advice += "; some parameters exist only with host_users = true"
		}

		return pod.Sandbox{}, &runtime.SettingError{
			Field:   fmt.Sprintf("sysctls[%q]", refused.Name),
			Message: refused.Reason,
			Advice:  advice,
		}
	}

	if err != nil {
		return pod.Sandbox{}, err
	}

	ip := n.address

	// A pod with host_network has no address of its own.
	if sandbox.IP.IsValid() {
		ip = sandbox.IP.String()
		if err := n.firewall.AddPod(member, sandbox.IP); err != nil {
			return pod.Sandbox{}, err
		}

		n.resolver.AddPod(dns.Pod{UID: uid, Workload: spec.Workload, Member: spec.Member}, sandbox.IP)
		n.watchConnections(uid, spec, sandbox)
	}

	return pod.Sandbox{
		Sandbox: runtime.Sandbox{
			Net:      sandbox.Net,
			IPC:      sandbox.IPC,
			UTS:      sandbox.UTS,
			Hostname: sandbox.Hostname,
			IP:       ip,
			User:     sandbox.User,
			FirstID:  uint32(sandbox.IDs),
		},
		Fresh: sandbox.Fresh,
	}, nil
}

// watchConnections starts to record what a pod fails to reach. The pod also runs without that.
func (n podNetwork) watchConnections(uid string, spec pod.SandboxSpec, sandbox network.Sandbox) {
	if sandbox.Fresh {
		n.reach.RemovePod(uid) // an earlier watch is in the namespace that was lost
	}

	err := n.reach.AddPod(reach.Pod{
		UID:             uid,
		Address:         sandbox.IP,
		Net:             sandbox.Net,
		Link:            network.PodLink,
		HasLocalClients: spec.HasLocalClients,
		ListListeners:   func() []netip.AddrPort { return probe.ListListenersAt(sandbox.Net) },
	})
	if err != nil {
		n.log.Warn("failed connections of a pod are not reported", "uid", uid, "error", err)
	}
}

var _ pod.ConnectionWatcher = podNetwork{}

// RecordStart makes sure that the first connections of a container are seen. The container also runs without that.
func (n podNetwork) RecordStart(uid string) {
	if err := n.reach.RecordStart(uid); err != nil {
		n.log.Warn("failed connections of a pod are not reported", "uid", uid, "error", err)
	}
}

// ReadConnectionFacts returns what a pod fails to reach, and the limit of connections that it has hit.
func (n podNetwork) ReadConnectionFacts(uid string, hasExited bool) ([]api.FailedConnection, []api.LimitHit) {
	return n.reach.Read(uid, hasExited)
}

// Teardown removes a pod from the firewall, and then its sandbox. The firewall must forget the pod's connections before
// the address is free, or the next pod with that address could continue them.
func (n podNetwork) Teardown(ctx context.Context, uid string) error {
	if err := n.firewall.RemovePod(uid); err != nil {
		return err
	}

	n.resolver.RemovePod(uid)
	n.reach.RemovePod(uid)

	return n.Network.Teardown(ctx, uid)
}

// List returns the UIDs of the pods that the network knows, in no order.
func (n podNetwork) List(context.Context) ([]string, error) {
	return slices.Collect(maps.Keys(n.Pods())), nil
}

// renderHosts returns /etc/hosts of a pod.
func renderHosts(name, ip string) string {
	address, err := netip.ParseAddr(ip)
	if err != nil {
		return "127.0.0.1\tlocalhost\n"
	}

	return dns.Hosts(name, address)
}

// renderResolvConf returns /etc/resolv.conf of a pod.
func renderResolvConf(namespace string) string {
	return dns.ResolvConf(namespace, network.DefaultGateway)
}

// restoreOwnNames lets the pods of the previous agent resolve their own names from the resolver's first answer on.
// Their next Setup waits for a server.
func (n *Node) restoreOwnNames(checkpoints pod.CheckpointStore) {
	for _, p := range pod.ListSavedPods(checkpoints) {
		address, err := netip.ParseAddr(p.Status.IP)
		if err == nil && !api.Deref(p.Spec.HostNetwork) && !p.Status.Phase.HasEnded() {
			n.resolver.AddPod(dns.Pod{UID: p.Meta.UID, Workload: api.WorkloadOf(p), Member: p.Spec.Member()}, address)
		}
	}
}
