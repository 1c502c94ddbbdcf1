package install

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
)

const (
	// maxSkew is well below the time by which certificates are backdated.
	maxSkew = time.Minute
	// minLibc is the minor version of glibc 2 in the oldest system that can be a node, whatever its distribution.
	minLibc = 34
	// maxServers is the largest number of servers that is worth its slower writes.
	maxServers = 5
)

// seeUninstall names no command, because the guide says which data each one deletes.
const seeUninstall = "remove it as in the guide Installation, section Uninstall"

// A member is the plan for one machine. Its daemons, a server or a node or both, are those that the command is about. A
// daemon has data once it has created or joined a cluster, and m.starts lists those that have none yet.

// findProblems returns all that would keep the plan from working, each with the way out.
func (p *plan) findProblems() (problems []string) {
	// The first machine is the one that creates a new cluster.
	if !p.cluster.exists && !p.members[0].has(maintenance.Server) {
		problems = append(problems, "a new cluster needs a server: leave out --role node, "+
			"or select a cluster with clusterd login")
	}

	if n := p.cluster.network; n != nil && p.acmeEmail != "" && api.Deref(n.Spec.ACME).Email != p.acmeEmail {
		problems = append(problems, "the cluster has network settings, which --acme-email does not change: "+
			"leave it out, and set acme in the resource clusterd_network")
	}

	for i := range p.members {
		m := &p.members[i]

		found := checkSystem(m)
		if len(m.missing) == 0 { // otherwise its other facts are incomplete
			found = slices.Concat(found, checkDuplicates(m, p.members[:i]), p.checkPackages(m), p.checkNetwork(m))
			for _, daemon := range m.daemons {
				found = append(found, p.checkDaemon(m, daemon)...)
			}
		}

		// Join tokens and scripts are checked only if all else is in order, because their errors may only be the result
		// of another problem. For the same reason, scripts are not checked without an address.
		if len(found) == 0 {
			found = p.checkJoins(m)
		}

		if len(found) == 0 && m.address.IsValid() {
			found = p.checkScriptRendering(m)
		}

		for _, problem := range found {
			problems = append(problems, m.target+": "+problem)
		}
	}

	return problems
}

// findings collects the problems of one machine.
type findings []string

func (f *findings) addf(format string, args ...any) { *f = append(*f, fmt.Sprintf(format, args...)) }

func (p *plan) checkScriptRendering(m *member) findings {
	for _, script := range p.listScripts(m) {
		if _, err := script.Render(); err != nil {
			return findings{"cannot write its settings: " + err.Error()}
		}
	}

	return nil
}

func checkSystem(m *member) (f findings) {
	if len(m.missing) > 0 {
		f.addf("%s lacks %s: use Debian 12 or newer, with systemd and iproute2",
			m.system, strings.Join(m.missing, ", "))
	}

	if m.mustStart(maintenance.Node) && m.libc < minLibc {
		f.addf("%s is too old for a node: use Debian 12 or newer", m.system)
	}

	if m.mustStart(maintenance.Node) && !m.hasCgroup2 {
		f.addf("a node needs cgroup v2: boot with systemd.unified_cgroup_hierarchy=1")
	}

	if len(m.starts) > 0 && m.skew.Abs() > maxSkew {
		f.addf("its clock differs by %s from that of this computer, so certificates would not be valid: "+
			"correct the wrong one, such as with timedatectl set-ntp true", m.skew.Abs().Round(time.Second))
	}

	if err := api.CheckName(m.name); err != nil {
		f.addf("its host name %s: change it with hostnamectl set-hostname", err)
	}

	return f
}

func checkDuplicates(m *member, earlier []member) (f findings) {
	for _, other := range earlier {
		switch {
		case other.bootID == m.bootID:
			f.addf("it is the same machine as %s: name it once", other.target)
		case other.name == m.name:
			f.addf("its name %s is also that of %s: change it with hostnamectl set-hostname", m.name, other.target)
		case other.address == m.address && m.address.IsValid():
			f.addf("its address %s is also that of %s: choose another with --address", m.address, other.target)
		}
	}

	return f
}

// checkPackages checks that a local source of packages has the files that a machine needs.
func (p *plan) checkPackages(m *member) (f findings) {
	s := p.source
	if !s.repository.IsLocal() || m.keepsSource(s) {
		return nil
	}

	// The newest build (s.version) is copied for every daemon, for a later clusterd upgrade.
	for _, daemon := range m.daemons {
		if file := namePackage(daemon, s.version, m.arch); s.hashes[file] == "" {
			f.addf("its architecture is %s, and %s has no %s: run make packages ARCH=%[1]s", m.arch, s.dir, file)
			return f
		}
	}

	// New daemons get the version of the cluster (p.version), which the machine's repository may have already.
	for _, daemon := range m.packages.Packages {
		if file := namePackage(daemon, p.version, m.arch); s.hashes[file] == "" && m.indexed[file] == "" {
			f.addf("the cluster runs version %s, and %s has no %s: build that version, "+
				"or first upgrade the cluster with clusterd install for its members", p.version, s.dir, file)

			return f
		}
	}

	return nil
}

func (p *plan) checkNetwork(m *member) (f findings) {
	switch {
	case len(m.starts) == 0:
		return nil
	case !m.address.IsValid():
		f.addf("it has no IPv4 address with a default route: choose one with --address %s=IP", m.target)
	case !m.hasAddress(m.address):
		f.addf("it does not have the address %s: choose one of its own with --address %s=IP", m.address, m.target)
	}

	// The rest looks for routes that overlap the networks of pods and services, so it must know these networks. An
	// existing node is skipped, because it adds such routes itself.
	if m.node.hasData || m.node.isRunning || !p.knowsNetworks() {
		return f
	}

	for _, n := range []struct {
		flag   string
		prefix netip.Prefix
	}{{"pods", p.pods}, {"services", p.services}} {
		// Neither the default route nor a wider route through a gateway says which addresses are in use.
		i := slices.IndexFunc(m.routes, func(r route) bool {
			isCatchAll := r.to.Bits() == 0 || (r.hasGateway && r.to.Bits() < n.prefix.Bits())
			return r.to.Overlaps(n.prefix) && !isCatchAll
		})
		if i >= 0 {
			f.addf("its network %s on %s overlaps that of the %s, %s: "+
				"change it, or create the cluster with other --%[3]s",
				m.routes[i].to, m.routes[i].device, n.flag, n.prefix)
		}
	}

	return f
}

// knowsNetworks reports whether --pods fits the cluster. The API does not expose the cluster's networks, so this
// compares --pods with the subnets of the existing nodes.
func (p *plan) knowsNetworks() bool {
	return !slices.ContainsFunc(p.cluster.nodes, func(node *api.Node) bool {
		subnet, err := netip.ParsePrefix(node.Effective.Subnet)
		return err == nil && !p.pods.Overlaps(subnet)
	})
}

func (p *plan) checkDaemon(m *member, daemon maintenance.Daemon) (f findings) {
	d := m.getDaemon(daemon)
	role := nameRole(daemon)
	isListed, _ := p.cluster.findMember(daemon, m.name)

	// The header in its settings shows that an earlier run of this command has started the daemon.
	isJoining := d.isRunning && d.hasHeader

	// With data_dir, the daemon may have data elsewhere, even if this command has written the rest of the file.
	hasOwnSettings := len(d.settings) > 0 && (!d.hasHeader || d.settings["data_dir"] != "")

	switch {
	case d.hasData && !d.isRunning:
		f.addf("its %s has data, and does not run: start it with systemctl start %s", role, daemon)
	case d.hasData && daemon == maintenance.Node && !isListed:
		f.addf("its node %s was deleted from the cluster: to add it again, first %s", m.name, seeUninstall)
	case !d.hasData && d.hadData && p.isFirst(m):
		f.addf("its server belongs to a cluster, and has no data: mount its disk, name a running server too, or "+
			"restore a snapshot; to create a new, empty cluster, first run there: sudo rm %s", clusterIDFile)
	case !d.hasData && hasOwnSettings:
		f.addf("%s has your own settings, which may belong to data elsewhere: "+
			"start the %s yourself, or remove the file", provision.SettingsFile(daemon), role)
	}

	// The ports of a daemon that has been started before are not checked, because it may listen on them itself.
	if d.hasData || isJoining {
		return f
	}

	for _, needed := range listPorts(daemon) {
		if program, ok := m.listeners[needed.port]; ok {
			f.addf("port %s is taken by %s, and the %s needs it for %s: stop that program",
				needed.port, cmp.Or(program, "the kernel"), role, needed.purpose)
		}
	}

	return f
}

// findMember reports whether the cluster has a server or node with a name, and whether a machine has started it.
// Terraform may declare a node before that.
func (c cluster) findMember(daemon maintenance.Daemon, name string) (exists, hasStarted bool) {
	if daemon == maintenance.Server {
		exists = slices.ContainsFunc(c.servers, func(s *api.Server) bool { return s.Meta.Name == name })
		return exists, exists
	}

	i := slices.IndexFunc(c.nodes, func(node *api.Node) bool { return node.Meta.Name == name })

	return i >= 0, i >= 0 && c.nodes[i].Status.Address != ""
}

// listNotes returns what the user should know about a plan that works.
func (p *plan) listNotes() (f findings) {
	has := func(matches func(m *member) bool) bool {
		return slices.ContainsFunc(p.members, func(m member) bool { return matches(&m) })
	}

	addsServer := has(func(m *member) bool { return m.mustStart(maintenance.Server) })

	// The argument is a server to leave out, so this counts all servers after the installation.
	switch servers := len(p.listServers("")); {
	case addsServer && servers == 2:
		f.addf("two servers tolerate no failure, and either one stops the control plane: " +
			"add a third, or use --role node")
	case addsServer && servers > maxServers:
		f.addf("%d servers make writes slower, and %d are enough: use --role node for the others", servers, maxServers)
	}

	if !p.knowsNetworks() && has(func(m *member) bool { return len(m.starts) > 0 }) {
		f.addf("the cluster has other networks than %s: to check them for overlaps, set --pods and --services", p.pods)
	}

	for _, m := range p.members {
		i := slices.IndexFunc(routePorts, func(taken port) bool { return m.listeners[taken] != "" })
		if i >= 0 && m.mustStart(maintenance.Node) {
			f.addf("%s: port %s is taken by %s, so the node serves no routes until that stops. "+
				"To keep it, let it forward to the node_port of a service",
				m.target, routePorts[i], m.listeners[routePorts[i]])
		}

		if m.source == signedSource && m.keepsSource(p.source) && p.source.repository.IsLocal() {
			f.addf("%s keeps the signed repository in %s, and gets no packages", m.target, provision.SourceList)
		}
	}

	return f
}
