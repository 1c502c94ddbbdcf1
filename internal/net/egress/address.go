package egress

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/cloudmetadata"
)

// Cluster has the addresses of a cluster.
type Cluster struct {
	Networks []netip.Prefix // of pods and services
	Nodes    []*api.Node
	Servers  []string // host:port
}

// Prefixes returns all addresses of the cluster. It leaves out servers that have a name instead.
func (c Cluster) Prefixes() []netip.Prefix {
	prefixes := slices.Clone(c.Networks)
	add := func(texts ...string) {
		for _, text := range texts {
			if address, err := netip.ParseAddr(text); err == nil {
				address = address.Unmap()
				prefixes = append(prefixes, netip.PrefixFrom(address, address.BitLen()))
			}
		}
	}

	for _, hostPort := range c.Servers {
		host, _, _ := net.SplitHostPort(hostPort)
		add(host)
	}

	for _, node := range c.Nodes {
		add(node.Status.Address, node.Status.PublicAddress)
		add(node.Status.OtherAddresses...)
		add(node.Status.ExternalAddresses...)
	}

	return prefixes
}

func (c Cluster) contains(address netip.Addr) bool {
	return slices.ContainsFunc(c.Prefixes(), func(network netip.Prefix) bool { return network.Contains(address) })
}

// thisNetwork has the addresses that mean the local machine or its network (RFC 1122).
var thisNetwork = netip.MustParsePrefix("0.0.0.0/8")

// Check returns a *RefusedError for an address to which teams may not send requests.
func (c Cluster) Check(address netip.Addr) error {
	// No prefix contains an IPv4-mapped address or one with a zone, so these forms would evade the checks.
	address = address.Unmap().WithZone("")

	own, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("list the addresses of this machine: %w", err)
	}

	isOwn := func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(address.AsSlice())
	}

	switch {
	case cloudmetadata.Contains(address):
		return refuse("%s is an address of a cloud's metadata service", address)
	case !address.IsGlobalUnicast(), thisNetwork.Contains(address), slices.ContainsFunc(own, isOwn):
		return refuse("%s is a local address", address)
	case c.contains(address):
		return refuse("%s is an address of the cluster", address)
	}

	// A translator such as NAT64 would deliver the request to the embedded address.
	if embedded, ok := findEmbeddedIPv4(address); ok {
		return c.Check(embedded)
	}

	return nil
}

// checkAdminTarget returns a *RefusedError for a cloud's metadata service and for a local address, such as loopback,
// where programs often trust every client. Unlike Cluster.Check, it accepts the addresses of machines and pods.
func checkAdminTarget(address netip.Addr) error {
	address = address.Unmap().WithZone("")
	if cloudmetadata.Contains(address) || !address.IsGlobalUnicast() || thisNetwork.Contains(address) {
		return refuse("%s is a local address, or one of a cloud's metadata service", address)
	}

	if embedded, ok := findEmbeddedIPv4(address); ok {
		return checkAdminTarget(embedded)
	}

	return nil
}

// translatedNetworks are IPv6 networks whose addresses lead to the IPv4 address at an offset in them.
var translatedNetworks = []struct {
	network netip.Prefix
	offset  int // bytes
}{
	{netip.MustParsePrefix("64:ff9b::/32"), 12},    // NAT64, also for local use
	{netip.MustParsePrefix("::/96"), 12},           // IPv4-compatible
	{netip.MustParsePrefix("::ffff:0:0:0/96"), 12}, // SIIT
	{netip.MustParsePrefix("2002::/16"), 2},        // 6to4
}

func findEmbeddedIPv4(address netip.Addr) (netip.Addr, bool) {
	for _, t := range translatedNetworks {
		if t.network.Contains(address) {
			return netip.AddrFromSlice(address.AsSlice()[t.offset : t.offset+net.IPv4len])
		}
	}

	return netip.Addr{}, false
}
