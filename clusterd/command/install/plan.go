package install

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/debversion"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// request is what the user asks for.
type request struct {
	daemons   []maintenance.Daemon  // nil: the default of each machine
	names     map[string]string     // by target: the machine as the user has named it for ssh
	addresses map[string]netip.Addr // by target
	pods      netip.Prefix
	services  netip.Prefix
	acmeEmail string
	source    source
}

// cluster is the cluster before the installation.
type cluster struct {
	exists  bool
	label   string // for people
	name    string // in the settings of its servers; may be empty
	version string
	servers []*api.Server // without the dead ones
	nodes   []*api.Node
	network *api.Network // nil if it has none

	approvals []*api.Token // of unfinished joins
	isUnsaved bool         // this computer has no login to it, and has found it on the first machine
}

// plan is what an installation does. It can be applied only if it has no problems.
type plan struct {
	request

	cluster  cluster
	version  string // of new daemons
	members  []member
	problems []string
	notes    []string
	blocked  []endpoint // that a member does not reach
}

// member is the plan for one machine of the command line. Despite the name, the machine may be new: isMember is true
// only once it has joined a cluster, that is, once one of its daemons has data.
type member struct {
	machine

	name    string
	address netip.Addr
	daemons []maintenance.Daemon // all that the command is about
	starts  []maintenance.Daemon // those that have no data yet

	uploads  []string // files of packages
	packages provision.Script
}

func (m *member) has(daemon maintenance.Daemon) bool { return slices.Contains(m.daemons, daemon) }

func (m *member) mustStart(daemon maintenance.Daemon) bool { return slices.Contains(m.starts, daemon) }

func (m *member) needsPackages() bool {
	return m.packages.Repository != nil || len(m.packages.Packages) > 0
}

// computePlan returns what to install on each machine, and what is in the way. It is pure.
func computePlan(req request, existing cluster, machines []machine) plan {
	p := plan{request: req, cluster: existing, version: cmp.Or(existing.version, req.source.version)}

	for _, m := range machines {
		next := member{
			machine: m,
			name:    chooseName(m, req.names[m.target]),
			daemons: chooseDaemons(m, req.daemons),
		}

		next.address = cmp.Or(
			existing.findAddress(m, next.name),
			req.addresses[m.target],
			chooseAddress(m, listPeerAddresses(m, machines, existing)),
		)

		for _, daemon := range next.daemons {
			if !m.getDaemon(daemon).hasData {
				next.starts = append(next.starts, daemon)
			}
		}

		next.uploads, next.packages = planPackages(next, req.source, p.version)
		p.members = append(p.members, next)
	}

	p.problems = p.findProblems()
	p.notes = p.listNotes()

	return p
}

// chooseName returns the name of a machine. One that has joined keeps its name. A new one gets that of --name, or else
// its short host name, which is the default of the daemons.
func chooseName(m machine, asked string) string {
	switch {
	case !m.isMember() && asked != "":
		return asked
	case m.node.hasData && m.node.settings["name"] != "":
		return m.node.settings["name"]
	case m.server.hasData && m.server.settings["name"] != "":
		return m.server.settings["name"]
	}

	return shortenHost(m.hostname)
}

func shortenHost(host string) string {
	name, _, _ := strings.Cut(strings.ToLower(host), ".")
	return name
}

// chooseDaemons returns the daemons of a machine. By default, one that has joined keeps the daemons that have data, and
// gets those that an interrupted installation has not started. Their packages reveal them, because all packages are
// installed before the first daemon starts. checkJoins decides whether they may join.
func chooseDaemons(m machine, asked []maintenance.Daemon) []maintenance.Daemon {
	switch {
	case asked != nil:
		return asked
	case !m.isMember():
		return roles["both"]
	}

	return slices.DeleteFunc(slices.Clone(roles["both"]), func(daemon maintenance.Daemon) bool {
		d := m.getDaemon(daemon)

		// Only the node can be unfinished, beside a server whose settings an installation has written (hasHeader). The
		// server's package clusterd proves nothing, because a node may have it for the CLI.
		isUnfinished := daemon == maintenance.Node && d.version != "" && m.server.hasHeader

		return !d.hasData && !isUnfinished
	})
}

// listPeerAddresses returns the possible addresses of each other machine, and of each server.
func listPeerAddresses(m machine, machines []machine, existing cluster) (peers [][]netip.Addr) {
	for _, other := range machines {
		var ips []netip.Addr
		for _, a := range other.addresses {
			ips = append(ips, a.ip)
		}

		if other.target != m.target {
			peers = append(peers, ips)
		}
	}

	for _, s := range existing.servers {
		if address, err := netip.ParseAddrPort(s.Spec.Address); err == nil && !m.hasAddress(address.Addr()) {
			peers = append(peers, []netip.Addr{address.Addr()})
		}
	}

	return peers
}

// findAddress returns the address that a machine has in the cluster. It is invalid for a new one.
func (c cluster) findAddress(m machine, name string) netip.Addr {
	for _, s := range c.servers {
		address, err := netip.ParseAddrPort(s.Spec.Address)
		if err == nil && s.Meta.Name == name && m.server.hasData {
			return address.Addr()
		}
	}

	for _, node := range c.nodes {
		ip, err := netip.ParseAddr(node.Status.Address)
		if err == nil && node.Meta.Name == name && m.node.hasData {
			return ip
		}
	}

	return netip.Addr{}
}

// chooseAddress returns the address at which the peers reach a machine: one in a private network with all of them,
// that of ssh, or that of its default route.
func chooseAddress(m machine, peers [][]netip.Addr) netip.Addr {
	for _, a := range m.addresses {
		// Beside a public address, a private one is the cloud's own, such as the anchor address of DigitalOcean.
		isPublicLink := slices.ContainsFunc(m.addresses, func(other address) bool {
			return other.device == a.device && !other.ip.IsPrivate()
		})

		isApart := func(peer []netip.Addr) bool { return !m.sharesNetwork(a.device, peer) }
		reachesAllPeers := len(peers) > 0 && !slices.ContainsFunc(peers, isApart)

		if reachesAllPeers && !isPublicLink {
			return a.ip
		}
	}

	if ip, err := netip.ParseAddr(m.host); err == nil && m.hasAddress(ip) {
		return ip
	}

	return m.findDefaultAddress()
}

// findDefaultAddress returns the first address on the link of the default route. It is invalid if there is none.
func (m *machine) findDefaultAddress() netip.Addr {
	for _, r := range m.routes {
		i := slices.IndexFunc(m.addresses, func(a address) bool { return a.device == r.device })
		if r.to.Bits() == 0 && i >= 0 {
			return m.addresses[i].ip
		}
	}

	return netip.Addr{}
}

func (m *machine) hasAddress(ip netip.Addr) bool {
	return slices.ContainsFunc(m.addresses, func(a address) bool { return a.ip == ip })
}

// sharesNetwork reports whether a device has a specific route to one of a peer's addresses. An address that both
// have, such as that of Docker's bridge, leads nowhere.
func (m *machine) sharesNetwork(device string, peer []netip.Addr) bool {
	return slices.ContainsFunc(m.routes, func(r route) bool {
		isReached := func(ip netip.Addr) bool { return r.to.Contains(ip) && !m.hasAddress(ip) }
		return r.device == device && r.to.Bits() > 0 && slices.ContainsFunc(peer, isReached)
	})
}

// keepsSource reports whether the package repository of a machine stays untouched. The command never replaces that of a
// machine which has joined, but it may add packages to a local one.
func (m *machine) keepsSource(s source) bool {
	canAddPackages := m.source == localSource && s.repository.IsLocal()

	return m.isMember() && m.source != "" && !canAddPackages
}

// planPackages returns the files that a machine lacks, and the script that then installs a version of its new daemons.
func planPackages(m member, s source, version string) (uploads []string, script provision.Script) {
	script.Version = version

	for _, daemon := range m.starts {
		if m.getDaemon(daemon).version != debversion.Convert(version) {
			script.Packages = append(script.Packages, daemon)
		}
	}

	if m.keepsSource(s) {
		return nil, script
	}

	for _, daemon := range m.daemons {
		// New daemons get the version of the cluster. The newest build is copied too, for clusterd upgrade.
		for _, v := range slices.Compact([]string{version, s.version}) {
			if file := namePackage(daemon, v, m.arch); s.hashes[file] != "" && s.hashes[file] != m.indexed[file] {
				uploads = append(uploads, file)
			}
		}
	}

	// The repository is set up, unless the machine has the wanted local one with all files already.
	if len(uploads) > 0 || m.source != localSource || !s.repository.IsLocal() {
		script.Repository = &s.repository
	}

	return uploads, script
}

// isFirst reports whether a member creates the cluster.
func (p *plan) isFirst(m *member) bool { return !p.cluster.exists && m.target == p.members[0].target }

// listServers returns host:port of the servers after the installation, without that of the member except.
func (p *plan) listServers(except string) (addresses []string) {
	for _, s := range p.cluster.servers {
		if s.Meta.Name != except {
			addresses = append(addresses, s.Spec.Address)
		}
	}

	for _, m := range p.members {
		address := net.JoinHostPort(m.address.String(), server.DefaultPort)
		if m.mustStart(maintenance.Server) && m.name != except && !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}

	return addresses
}

// newStartScript returns the script that configures and starts a daemon. The first server ignores the token.
func (p *plan) newStartScript(m *member, daemon maintenance.Daemon, token pki.JoinToken) provision.Script {
	settings := []provision.Setting{provision.Text("name", m.name)}
	add := func(more ...provision.Setting) { settings = append(settings, more...) }

	// The settings leave out an address that the daemon would choose anyway, unless the user has asked for it. The
	// daemon then follows its machine when that gets a new address.
	isDefaultAddress := m.address.IsValid() && m.address == m.findDefaultAddress() && !p.addresses[m.target].IsValid()

	switch daemon {
	case maintenance.Server:
		// The setting host adds the name by which the user reaches the machine to the server's certificate.
		add(provision.List("host", m.host))

		// By default, a server takes the first address of its machine.
		if !isDefaultAddress || m.addresses[0].ip != m.address {
			add(provision.Text("advertise", m.address.String()))
		}

		if p.cluster.name != "" {
			add(provision.Text("cluster", p.cluster.name))
		}

		if p.isFirst(m) {
			add(provision.Text("pods", p.pods.String()), provision.Text("services", p.services.String()))

			token = pki.JoinToken{}
		} else {
			add(provision.List("join", p.listServers(m.name)...))
		}
	case maintenance.Node:
		add(provision.Text("server", p.listServers("")...))

		if !isDefaultAddress {
			add(provision.Text("address", m.address.String()))
		}

		if m.has(maintenance.Server) || m.server.hasData {
			add(provision.Text("allocatable_memory", "70%")) // the rest is for the server
		}
	}

	return provision.Script{Services: []provision.Service{{Daemon: daemon, Settings: settings, Token: token}}}
}

// listScripts returns the scripts of a member, with a placeholder for tokens.
func (p *plan) listScripts(m *member) (scripts []provision.Script) {
	if m.needsPackages() {
		scripts = append(scripts, m.packages)
	}

	for _, daemon := range m.starts {
		scripts = append(scripts, p.newStartScript(m, daemon, pki.JoinToken{Pin: "CA", ID: "ID", Secret: "SECRET"}))
	}

	return scripts
}

func (p *plan) printScripts(out io.Writer) error {
	for _, m := range p.members {
		for _, script := range p.listScripts(&m) {
			text, err := script.Render()
			if err != nil {
				return err
			}

			fmt.Fprintf(out, "\n# on %s\n%s", m.target, text)
		}
	}

	return nil
}

func (p *plan) mustCreateNetwork() bool { return p.acmeEmail != "" && p.cluster.network == nil }

// String returns the plan for people.
func (p plan) String() string {
	table := output.Table{Header: []string{"MACHINE", "NAME", "ADDRESS", "SYSTEM", "CHANGES"}}

	for _, m := range p.members {
		var changes []string
		if len(m.uploads) > 0 {
			changes = append(changes, "copy packages")
		} else if m.packages.Repository != nil {
			changes = append(changes, "add repository")
		}

		for _, daemon := range m.starts {
			changes = append(changes, "install "+nameRole(daemon))
		}

		table.AddRow(m.target, m.name, m.address.String(), m.system, cmp.Or(strings.Join(changes, ", "), "none"))
	}

	heading := "New cluster"
	if p.cluster.exists {
		heading = "Existing cluster"
	}

	lines := append([]string{fmt.Sprintf("%s %s, version %s:", heading, p.cluster.label, p.version)}, table.Lines()...)
	if p.mustCreateNetwork() {
		lines = append(lines, "Routes get certificates from Let's Encrypt, as "+p.acmeEmail+".")
	}

	for _, note := range p.notes {
		lines = append(lines, "Note: "+note)
	}

	return strings.Join(lines, "\n") + "\n"
}

// nameRole returns the role of a daemon's join token, which is also its name for people.
func nameRole(daemon maintenance.Daemon) string {
	if daemon == maintenance.Server {
		return api.RoleServer
	}

	return api.RoleNode
}
