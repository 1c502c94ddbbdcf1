// Package cloudmetadata lists the addresses at which clouds hand out the credentials and settings of a machine.
package cloudmetadata

import (
	"net/netip"
	"slices"
)

// Networks hold the metadata services of the clouds. They do not overlap.
var Networks = []netip.Prefix{
	netip.MustParsePrefix("169.254.0.0/16"),         // link-local: nearly all clouds
	netip.MustParsePrefix("100.100.100.200/32"),     // Alibaba Cloud
	netip.MustParsePrefix("168.63.129.16/32"),       // Azure's WireServer
	netip.MustParsePrefix("192.0.0.192/32"),         // Oracle Cloud Classic
	netip.MustParsePrefix("fd00:42::42/128"),        // Scaleway
	netip.MustParsePrefix("fd00:c1::a9fe:a9fe/128"), // Oracle Cloud
	netip.MustParsePrefix("fd00:a9fe:a9fe::1/128"),  // Akamai
	netip.MustParsePrefix("fd00:ec2::23/128"),       // AWS, identities of pods
	netip.MustParsePrefix("fd00:ec2::254/128"),      // AWS
	netip.MustParsePrefix("fd20:ce::254/128"),       // Google Cloud
	netip.MustParsePrefix("fe80::a9fe:a9fe/128"),    // OpenStack
}

// Contains reports whether the address is in Networks, also if it is IPv4-mapped or has a zone.
func Contains(address netip.Addr) bool {
	address = address.Unmap().WithZone("")
	return slices.ContainsFunc(Networks, func(network netip.Prefix) bool { return network.Contains(address) })
}
