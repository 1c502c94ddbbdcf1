//go:build linux

package supervisor

import (
	"net"
	"path/filepath"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/access"
)

// openFirewall enforces the saved access rules, and follows the two mirrors once they run.
func openFirewall(
	s *settings, cfg access.Config, groups *mirror.Mirror[*api.AccessGroup], networks *mirror.Mirror[*api.Network],
) (*access.Firewall, error) {
	cfg.Node = s.Name
	cfg.Resolver = resolverAddress
	cfg.Path = filepath.Join(s.DataDir, "access.json")
	cfg.Groups = groups.Saved()
	cfg.IPv6 = mirror.NetworkOf(networks.Saved()).Effective.IPv6Prefix()

	firewall, err := access.Open(cfg)
	if err != nil {
		return nil, err
	}

	groups.Subscribe(firewall.SetGroups)
	networks.Subscribe(func(now mirror.Snapshot[*api.Network]) {
		firewall.SetIPv6(mirror.NetworkOf(now).Effective.IPv6Prefix())
	})

	return firewall, nil
}

// maxOtherAddresses keeps the status of a node small, because all nodes watch it.
const maxOtherAddresses = 16

// selectOtherAddresses returns the addresses of the machine besides its main one. It leaves out
// external addresses, which would still count as this node after it has released them.
func selectOtherAddresses(all []net.Addr, status api.NodeStatus) (others []string) {
	known := append([]string{status.Address}, status.ExternalAddresses...)
	for _, a := range all {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() && !slices.Contains(known, n.IP.String()) {
			others = append(others, n.IP.String())
		}
	}

	return others[:min(len(others), maxOtherAddresses)]
}
