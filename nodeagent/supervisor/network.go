//go:build linux

package supervisor

import (
	"net/netip"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

func newWireGuardCommand() *cobra.Command {
	return &cobra.Command{
		Use:    wireguard.Command,
		Short:  "Encrypt the traffic between nodes (started by the agent if the kernel has no WireGuard)",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE:   func(cmd *cobra.Command, _ []string) error { return wireguard.Serve(cmd.Context()) },
	}
}

// openNetwork returns the pod network of the node. It follows the cluster's settings.
func openNetwork(
	s *settings,
	m membership,
	nodes []*api.Node,
	networks *mirror.Mirror[*api.Network],
	log hclog.Logger,
) (*network.Network, error) {
	specOf := func(now mirror.Snapshot[*api.Network]) *api.NetworkSpec {
		if !now.IsKnown {
			return nil
		}

		return &mirror.NetworkOf(now).Effective
	}
	address, _ := netip.ParseAddr(s.Address) // the supervisor has validated both
	public, _ := netip.ParseAddr(s.PublicAddress)

	nw, err := network.Open(network.Config{
		RunDir:        filepath.Join(s.RunDir, "network"),
		DataDir:       filepath.Join(s.DataDir, "network"),
		Node:          s.Name,
		Address:       address,
		PublicAddress: public,
		Subnet:        m.Subnet,
		Pods:          m.Pods,
		Services:      m.Services,
		Nodes:         nodes,
		Spec:          specOf(networks.Saved()),
		Log:           log,
	})
	if err != nil {
		return nil, err
	}

	networks.Subscribe(func(now mirror.Snapshot[*api.Network]) { nw.SetSpec(specOf(now)) })

	return nw, nil
}
