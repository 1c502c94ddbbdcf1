//go:build linux

package proxy

import (
	"net/netip"
	"reflect"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// ranges are the networks of one family that the rules distinguish.
type ranges struct{ pods, subnet, services netip.Prefix }

// isOfFamily reports whether an address has the family of the ranges.
func (r ranges) isOfFamily(a netip.Addr) bool { return a.Is4() == r.pods.Addr().Is4() }

func (r ranges) family() nft.Family {
	if r.pods.Addr().Is4() {
		return nft.IPv4
	}

	return nft.IPv6
}

// embedIn returns the IPv6 ranges that belong to IPv4 ranges.
func (r ranges) embedIn(ipv6 netip.Prefix) ranges {
	embed := func(p netip.Prefix) netip.Prefix { return api.EmbedIPv4Network(ipv6, p) }
	return ranges{pods: embed(r.pods), subnet: embed(r.subnet), services: embed(r.services)}
}

// settings are what the rules need of the cluster's network object.
type settings struct {
	ipv6         netip.Prefix   // not valid if pods have no IPv6 addresses
	pool         api.Pool       // external addresses, which have no node ports
	nodeNetworks []netip.Prefix // addresses that have node ports; empty: all
}

// SetNetwork takes in the settings of the cluster's network.
func (p *Proxy) SetNetwork(spec api.NetworkSpec) {
	next := settings{
		ipv6:         spec.IPv6Prefix(),
		pool:         spec.Pool(),
		nodeNetworks: api.ParseNetworks(api.Deref(spec.NodePorts).Addresses),
	}
	p.mu.Lock()
	defer p.mu.Unlock()

	if !reflect.DeepEqual(next, p.settings) {
		p.settings = next
		p.hasNewSettings = true
		p.allDirty = true
		p.wake.Notify()
	}
}
