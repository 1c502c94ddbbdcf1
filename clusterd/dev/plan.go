// Package dev runs a whole cluster on one machine, for tests and development. On Linux, each
// server and node has a network namespace with its own processes and state. A bridge in
// another namespace, the hub, connects them. One link connects the hub to this machine, so
// that the command line, Terraform and browsers reach the cluster. With several networks, the
// hub has a bridge for each, and routes between them.
//
// A simulated cluster needs neither Linux nor root: it is one process with a server and simulated nodes.
//
// Invariants:
//   - Clusters with different names are independent of each other.
//   - Processes are found by network namespace, cgroup, or process ID with start time. No
//     other process is ever signalled.
//   - All commands are idempotent.
//   - Down verifies that nothing of the cluster is left.
package dev

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
)

// Plan describes the members of a cluster. It is stored as cluster.json.
type Plan struct {
	Name    string       `json:"name"`
	Subnet  netip.Prefix `json:"subnet"` // of the network between its members
	Servers int          `json:"servers"`
	Nodes   int          `json:"nodes"`
	GPUs    int          `json:"gpus,omitempty"` // imitated ones, on each node

	Routed []netip.Prefix `json:"routed,omitempty"` // further networks of nodes, behind a router

	// Runtimes has the container runtimes of the first nodes. The others have the built-in one.
	Runtimes []choice.Kind `json:"runtimes,omitempty"`
}

// Size is the requested size of a cluster.
type Size struct {
	Nodes    int
	Servers  int
	Networks int // 0: those of the existing cluster, or else one
	GPUs     int // imitated ones, on each node

	// Runtimes has one container runtime for all nodes, or one for each. Empty: existing nodes keep theirs,
	// and new ones have the built-in one.
	Runtimes []choice.Kind
}

// listRuntimes returns the runtime of each node after a cluster has grown to a size. A node cannot change its
// runtime, because its images are there.
func (p Plan) listRuntimes(size Size) ([]choice.Kind, error) {
	nodes := max(p.Nodes, size.Nodes)
	runtimes := size.Runtimes

	switch {
	case len(runtimes) == 0:
		return p.Runtimes, nil
	case len(runtimes) == 1 && nodes <= MaxNodes:
		// Check validates the number of nodes only later, and Repeat must not get a huge or negative count.
		runtimes = slices.Repeat(runtimes, max(1, nodes))
	case len(runtimes) != nodes:
		return nil, fmt.Errorf("--runtime must have one value for all nodes, or one for each of the %d nodes, got %d",
			nodes, len(runtimes))
	}

	for _, kind := range runtimes {
		if err := kind.Check(); err != nil {
			return nil, err
		}
	}

	for i, node := range p.nodes() {
		if node.Runtime != runtimes[i] {
			return nil, fmt.Errorf("node %s was created with --runtime %s, which cannot change to %s: "+
				"give one value for each node, or remove the cluster first with clusterd dev down --name %s",
				node.Name, node.Runtime, runtimes[i], p.Name)
		}
	}

	return runtimes, nil
}

// Limits of a cluster's size.
const (
	MaxNetworks = 8
	MaxNodes    = 100 // limited by the addresses in a subnet
	MaxGPUs     = 16
	MaxServers  = 7 // more would not increase availability
)

// networks returns all networks. The first has the servers and this machine.
func (p Plan) networks() []netip.Prefix { return append([]netip.Prefix{p.Subnet}, p.Routed...) }

// Check returns an error if a value is out of range.
func (p Plan) Check() error {
	switch {
	case !nameRE.MatchString(p.Name):
		return fmt.Errorf(
			"--name must have at most 30 lower-case letters, digits and dashes, and start with a letter, got %q",
			p.Name,
		)
	case p.Nodes < 1 || p.Nodes > MaxNodes:
		return fmt.Errorf("--nodes must be between 1 and %d, got %d", MaxNodes, p.Nodes)
	case len(p.Name) > p.maxName():
		return fmt.Errorf(
			"--name must have at most %d characters for a cluster with %d nodes, "+
				"because of the length of socket paths, got %q",
			p.maxName(),
			p.Nodes,
			p.Name,
		)
	case p.Servers < 1 || p.Servers > MaxServers:
		return fmt.Errorf("--servers must be between 1 and %d, got %d", MaxServers, p.Servers)
	}

	return nil
}

// maxName returns the maximum length of the cluster's name. The path of a Unix socket has at
// most 107 bytes, and the longest is /run/clusterd/dev/NAME/w9/containerd/s/ and 64 digits.
// Its fixed parts have 97 bytes, which leaves 10 for the names of the cluster and the node.
func (p Plan) maxName() int { return 10 - len(fmt.Sprintf("w%d", p.Nodes)) }

var nameRE = regexp.MustCompile(`^[a-z][a-z0-9-]{0,29}$`)

// State is the state of a member.
type State struct {
	Member
	Process string `json:"process"` // running (pid 12), ended, stopped
	Link    string `json:"link"`    // up, down, none
	Health  string `json:"health"`  // as reported by the cluster
	Log     string `json:"log"`
}

// Member is a server or node of the cluster.
type Member struct {
	Name   string     `json:"name"`
	Addr   netip.Addr `json:"address"`
	Server bool       `json:"server"`
	// Runtime is the container runtime of a node.
	Runtime choice.Kind `json:"runtime,omitempty"`
}

// Members returns the servers s1, s2, … and then the nodes w1, w2, …. Nodes are assigned to
// the networks round-robin.
func (p Plan) Members() []Member { return append(p.servers(), p.nodes()...) }

// servers returns the servers. The first one creates the cluster.
func (p Plan) servers() (servers []Member) {
	for i := range p.Servers {
		servers = append(servers, Member{Name: fmt.Sprintf("s%d", i+1), Addr: hostIn(p.Subnet, 11+i), Server: true})
	}

	return servers
}

func (p Plan) nodes() (nodes []Member) {
	networks := p.networks()

	for i := range p.Nodes {
		network := networks[i%len(networks)]

		node := Member{Name: fmt.Sprintf("w%d", i+1), Addr: hostIn(network, 101+i), Runtime: choice.Builtin}
		if i < len(p.Runtimes) {
			node.Runtime = p.Runtimes[i]
		}

		nodes = append(nodes, node)
	}

	return nodes
}

// apiAddress returns the host and the port of a server's API.
func (m Member) apiAddress() string { return hostport.NormalizeServer(m.Addr.String()) }

func (m Member) url() string { return "https://" + m.apiAddress() }

// addresses returns the API addresses of all servers.
func (p Plan) addresses() (urls []string) {
	for _, server := range p.servers() {
		urls = append(urls, server.url())
	}

	return urls
}

// memberKind says whether a number that a user has typed selects a server or a node.
type memberKind string

const (
	kindServer memberKind = "server"
	kindNode   memberKind = "node"
)

// findMember returns a server or a node by its number or name, such as 2 or w2.
func (p Plan) findMember(kind memberKind, name string) (Member, error) {
	members := p.nodes()
	if kind == kindServer {
		members = p.servers()
	}

	for i, m := range members {
		if name == m.Name || name == strconv.Itoa(i+1) {
			return m, nil
		}
	}

	return Member{}, fmt.Errorf("cluster %s has no %s %q: its numbers are 1 to %d", p.Name, kind, name, len(members))
}

// Gateway returns the address of this machine in the cluster's network.
func (p Plan) Gateway() netip.Addr { return hostIn(p.Subnet, 1) }

// routerIn returns the address of the hub in one of several networks.
func routerIn(network netip.Prefix) netip.Addr { return hostIn(network, 254) }

// IPv6Of returns the IPv6 address of the member with an IPv4 address: 10.89.3.101 also has
// fd89:0:0:3::101, unless IPv6 is disabled on this machine.
func IPv6Of(ipv4 netip.Addr) netip.Addr {
	a := ipv4.As4()
	return netip.MustParseAddr(fmt.Sprintf("fd89:0:0:%d::%d", a[2], a[3]))
}

func hostIn(network netip.Prefix, n int) netip.Addr {
	a := network.Addr().As4()
	a[3] = byte(n)

	return netip.AddrFrom4(a)
}

// findFreeSubnet returns a network for a new cluster that does not overlap with the used
// ones. If wide routes, such as those of a VPN, leave no free network, it returns one inside
// them: the kernel prefers the more specific route.
func findFreeSubnet(taken []netip.Prefix) (netip.Prefix, error) {
	// The first pass ignores only the default route (/0). The second ignores all routes that are wider than a subnet.
	for _, minBits := range []int{1, subnetBits} {
		for i := range 256 {
			subnet := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 89, byte(i), 0}), subnetBits)
			conflicts := func(route netip.Prefix) bool { return route.Bits() >= minBits && route.Overlaps(subnet) }

			if !slices.ContainsFunc(taken, conflicts) {
				return subnet, nil
			}
		}
	}

	return netip.Prefix{}, errors.New(
		"no free network in 10.89.0.0/16 on this machine: remove a cluster with clusterd dev down --name <name>",
	)
}

// subnetBits is the prefix length of a cluster's network.
const subnetBits = 24

// rootLink returns the name of this machine's end of the link to the hub. It contains the
// subnet instead of the cluster's name, because the kernel allows only 15 characters.
func (p Plan) rootLink() string { return fmt.Sprintf("clusterd%d", p.Subnet.Addr().As4()[2]) }

// divideResources returns the CPU and memory that each of n nodes can allocate to pods.
func divideResources(cores int, memory uint64, n int) (cpu, mem string) {
	return fmt.Sprintf("%dm", cores*1000/n), fmt.Sprintf("%dMi", memory>>20/uint64(n))
}
