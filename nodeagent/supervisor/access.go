//go:build linux

package supervisor

import (
	"net"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/access"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
)

// openFirewall enforces the saved access rules, and follows the two mirrors once they run.
func openFirewall(s *settings, cfg access.Config, groups *mirror.Mirror[*api.AccessGroup], networks *mirror.Mirror[*api.Network]) (*access.Firewall, error) {
	cfg.Node, cfg.Resolver, cfg.Path = s.Name, resolverAddress, filepath.Join(s.DataDir, "access.json")
	cfg.Groups, cfg.IPv6 = groups.Saved(), mirror.NetworkOf(networks.Saved()).Effective.IPv6Prefix()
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

// listOtherAddresses returns the addresses of the machine besides its main one.
func listOtherAddresses(main string) (others []string, err error) {
	all, err := net.InterfaceAddrs()
	for _, a := range all {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() && n.IP.String() != main && len(others) < maxOtherAddresses {
			others = append(others, n.IP.String())
		}
	}
	return others, err
}
