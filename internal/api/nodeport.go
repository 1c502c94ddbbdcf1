package api

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
)

// Range of the node ports that every cluster allows.
const (
	MinNodePort = 30000
	MaxNodePort = 32767
)

// NodePortSettings are the settings of all node ports of a cluster.
type NodePortSettings struct {
	Allow     []string `json:"allow,omitempty" doc:"Ports and ranges that services may use in addition to 30000-32767, such as 1883 or \"8000-8099\". Ports that nodes need themselves, such as 22, are never allowed."`
	Addresses []string `json:"addresses,omitempty" doc:"Networks such as 10.0.0.0/24. Node ports answer only at the addresses that nodes have in these networks. Defaults to all addresses."`
}

// PortRange has all ports from First to Last.
type PortRange struct{ First, Last uint16 }

func parsePortRange(text string) (PortRange, error) {
	from, to := splitRange(text)
	first, firstErr := strconv.ParseUint(from, 10, 16)
	last, lastErr := strconv.ParseUint(to, 10, 16)
	if firstErr != nil || lastErr != nil || first == 0 || last < first {
		return PortRange{}, fmt.Errorf("must be a port from 1 to 65535, or a range such as 8000-8099, got %q", text)
	}
	return PortRange{uint16(first), uint16(last)}, nil
}

// Ranges returns the allowed ranges, including the default one.
func (s NodePortSettings) Ranges() []PortRange {
	all := []PortRange{{MinNodePort, MaxNodePort}}
	for _, text := range s.Allow {
		if r, err := parsePortRange(text); err == nil {
			all = append(all, r)
		}
	}
	return all
}

// Allows reports whether a port is in an allowed range.
func (s NodePortSettings) Allows(port int) bool {
	return slices.ContainsFunc(s.Ranges(), func(r PortRange) bool { return int(r.First) <= port && port <= int(r.Last) })
}

// ParseNetworks returns the valid networks in a list.
func ParseNetworks(texts []string) (valid []netip.Prefix) {
	for _, text := range texts {
		if p, err := netip.ParsePrefix(text); err == nil {
			valid = append(valid, p.Masked())
		}
	}
	return valid
}

func (s NodePortSettings) validate() error {
	var errs Errors
	errs.Add("allow", checkRangeCount(s.Allow))
	for i, text := range s.Allow {
		r, err := parsePortRange(text)
		if err == nil && r.First == r.Last {
			err = checkNodePort(int(r.First))
		}
		errs.Add(index("allow", i), err)
	}
	errs.Add("addresses", checkRangeCount(s.Addresses))
	for i, text := range s.Addresses {
		if _, err := netip.ParsePrefix(text); err != nil {
			errs.Addf(index("addresses", i), "must be a network such as 10.0.0.0/24, got %q", text)
		}
	}
	return errs.Err()
}

// reservedPorts are the ports that machines of a cluster need, with their purpose. A node port
// would take their connections.
var reservedPorts = map[int]string{
	22: "SSH", 53: "DNS", 68: "DHCP", 546: "DHCP", 80: "routes", 443: "routes",
	2379: "etcd", 2380: "etcd", 7443: "the API", 7444: "etcd", 7946: "gossip", 7947: "gossip",
	4789: "VXLAN", 51820: "WireGuard",
}

func checkNodePort(port int) error {
	if purpose := reservedPorts[port]; purpose != "" {
		return fmt.Errorf("nodes need port %d for %s: use a port from %d to %d, or external = true for an address on which all ports are free", port, purpose, MinNodePort, MaxNodePort)
	}
	return checkRange(&port, 1, 65535)
}
