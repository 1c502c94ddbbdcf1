package api

import "net/netip"

// UDP ports on which nodes receive the tunneled packets of pods. They are not the usual ones,
// which Docker or a VPN on the same machine may use.
const (
	VXLANPort     = 7949
	WireGuardPort = 7948
)

// Path is how the packets of pods travel from one node to another.
type Path string

// Paths between nodes.
const (
	PathDirect    Path = "direct" // a plain route
	PathVXLAN     Path = "vxlan"
	PathWireGuard Path = "wireguard"
)

// NodeNetwork describes how a node is connected to the other nodes.
type NodeNetwork struct {
	PublicKey string     `json:"public_key,omitempty" doc:"WireGuard public key of the node."`
	Encrypted bool       `json:"encrypted,omitempty" doc:"The node exchanges packets with the pods of other nodes only through WireGuard."`
	Paths     []NodePath `json:"paths,omitempty" doc:"How the node reaches the pods of other nodes."`

	EncryptsByDefault bool     `json:"encrypts_by_default,omitempty" doc:"The network does not set encrypt, and the node uses WireGuard except on the direct path between private addresses."`
	Unencrypted       []string `json:"unencrypted,omitempty" doc:"Nodes that still get plain text against that default, because they are too old for it or WireGuard has not reached them yet. At most 8."`
}

// MaxPathNodes limits the names in a NodePath. Every node watches all nodes, so a status must
// neither grow with the cluster nor change whenever a node joins.
const MaxPathNodes = 8

// NodePath lists the nodes that a node reaches in the same way.
type NodePath struct {
	Path   Path     `json:"path" doc:"direct: a plain route. vxlan, wireguard: a tunnel." enum:"direct,vxlan,wireguard"`
	Public bool     `json:"public,omitempty" doc:"The tunnel leads to the public addresses of the nodes."`
	Nodes  []string `json:"nodes" doc:"Names of the nodes, at most 8."`
	More   bool     `json:"more,omitempty" doc:"The path leads to more nodes than are listed."`
}

// ProbeAddress returns the address at which the kernel of a node refuses connections from the pod network, however
// busy the machine is. It is the first address of the node's subnet, which pods never get.
func ProbeAddress(subnet netip.Prefix) netip.Addr { return subnet.Masked().Addr() }

// ProbePorts are the TCP ports to try at a ProbeAddress. A firewall may permit only some of them.
var ProbePorts = []int{7947, 80, 443}

// TunnelAddress returns the source address of a node's own connections through a tunnel. It is
// the last address of the node's IPv4 subnet, which pods never get.
func TunnelAddress(subnet netip.Prefix) netip.Addr { return lastAddress(subnet) }

// EdgeUID is the user and group of the edge, by which a node knows its connections. Debian assigns no IDs from 65000
// to 65533.
const EdgeUID = 65080
