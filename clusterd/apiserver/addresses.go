package apiserver

import (
	"net/netip"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
)

// Addresses returns the addresses of the cluster, to which a team's registry must not lead the server.
func (s *Server) Addresses() egress.Cluster {
	cluster := egress.Cluster{Networks: []netip.Prefix{s.admission.Networks.Pods, s.admission.Networks.Services}}

	snap := s.cache.Current()
	if snap == nil {
		return cluster
	}

	if network, err := snap.Network(); err == nil {
		cluster.Networks = append(cluster.Networks, network.Effective.IPv6Prefix())
	}

	snap.Each(state.Nodes.Prefix(""), "", func(o *state.Object) bool {
		if node, err := state.View[*api.Node](o); err == nil {
			cluster.Nodes = append(cluster.Nodes, node)
		}

		return true
	})

	snap.Each(state.Servers.Prefix(""), "", func(o *state.Object) bool {
		if server, err := state.View[*api.Server](o); err == nil {
			cluster.Servers = append(cluster.Servers, server.Spec.Address, server.Spec.Gossip, server.Spec.Peer)
		}

		return true
	})

	return cluster
}
