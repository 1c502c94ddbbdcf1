package install

import (
	"bufio"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/sshdial"
)

// Firewalls are tested before anything is installed. Each member, which is a machine of the plan, runs probe.pl through
// ssh to listen on the ports of its future daemons. Then each member tries to connect to the ports that it needs on the
// others.

type port struct{ number, protocol string }

func (p port) String() string { return p.number + "/" + p.protocol }

// neededPort is a port of a daemon.
type neededPort struct {
	port

	purpose string
	from    []maintenance.Daemon // that connect to it from other machines
}

// isUsedBy reports whether one of the daemons of another machine connects to the port.
func (p neededPort) isUsedBy(daemons []maintenance.Daemon) bool {
	return slices.ContainsFunc(daemons, func(d maintenance.Daemon) bool { return slices.Contains(p.from, d) })
}

// routePorts are those of a node's edge, which starts only with the first route.
var routePorts = []port{{"80", "tcp"}, {"443", "tcp"}}

// listPorts returns the default ports of a daemon.
func listPorts(daemon maintenance.Daemon) []neededPort {
	if daemon == maintenance.Server {
		return []neededPort{
			{port{server.DefaultPort, "tcp"}, "the API", roles["both"]},
			{port{server.DefaultPeerPort, "tcp"}, "etcd", roles["server"]},
			{port{server.DefaultGossipPort, "tcp"}, "gossip", roles["both"]},
			{port{server.DefaultGossipPort, "udp"}, "gossip", roles["both"]},
		}
	}

	return []neededPort{
		{port{strconv.Itoa(provision.NodeGossipPort), "tcp"}, "gossip", roles["both"]},
		{port{strconv.Itoa(provision.NodeGossipPort), "udp"}, "gossip", roles["both"]},
		{port{strconv.Itoa(api.WireGuardPort), "udp"}, "WireGuard", roles["node"]},
		{port{strconv.Itoa(api.VXLANPort), "udp"}, "VXLAN", roles["node"]},
	}
}

// endpoint is a port at which a machine must be reachable.
type endpoint struct {
	neededPort

	owner string // name of the machine
	host  string
	isNew bool // its daemon does not run yet, so probe.pl answers
}

// String returns the endpoint as probe.pl names it.
func (e endpoint) String() string { return e.host + ":" + e.port.String() }

// listEndpoints returns the ports of new daemons, and the TCP ports of the cluster's servers. Daemons that run do not
// answer a probe by UDP.
func (p *plan) listEndpoints() (all []endpoint) {
	for _, m := range p.members {
		for _, daemon := range m.starts {
			for _, needed := range listPorts(daemon) {
				if !m.getDaemon(daemon).isRunning {
					all = append(all, endpoint{needed, m.name, m.address.String(), true})
				}
			}
		}
	}

	for _, s := range p.cluster.servers {
		addresses := map[string]string{
			server.DefaultPort:       s.Spec.Address,
			server.DefaultPeerPort:   s.Spec.Peer,
			server.DefaultGossipPort: s.Spec.Gossip,
		}

		for _, needed := range listPorts(maintenance.Server) {
			host, number, err := net.SplitHostPort(addresses[needed.number])

			// An address can be empty, as Peer is with an external etcd. A joining server does not serve yet, so its
			// ports would look blocked.
			if err == nil && needed.protocol == "tcp" && s.Status.Role != api.ServerJoining {
				needed.number = number
				all = append(all, endpoint{needed, s.Meta.Name, host, false})
			}
		}
	}

	return all
}

// mustReach reports whether the installation makes a member connect to an endpoint.
func (m *member) mustReach(e endpoint) bool {
	daemons := m.starts // only its new daemons

	// Daemons that already run must reach a new one, too. Connections between old ones are not checked.
	if e.isNew {
		daemons = m.daemons
	}

	return e.owner != m.name && e.isUsedBy(daemons)
}

//go:embed probe.pl
var probeProgram string

// checkPorts adds a problem to the plan for each pair of machines with blocked ports, and if this computer cannot
// reach the first server.
func (in *installer) checkPorts(ctx context.Context, p *plan) error {
	endpoints := p.listEndpoints()

	for _, m := range p.members {
		stop, err := in.listen(ctx, &m, endpoints)
		if err != nil {
			return fmt.Errorf("%s: %w", m.target, err)
		}
		defer stop()
	}

	var group errgroup.Group

	blocked := make([][]endpoint, len(p.members))
	for i, m := range p.members {
		group.Go(func() (err error) {
			blocked[i], err = in.findBlockedPorts(ctx, &m, endpoints)
			return err
		})
	}

	for _, m := range p.members {
		// A repeated installation also needs the API of the servers that an earlier run has set up. hasHeader means
		// that such a run has written the server's settings.
		isServer := m.mustStart(maintenance.Server) || (m.server.hasData && m.server.hasHeader)
		if !isServer {
			continue
		}

		// On a new server, probe.pl answers in place of the API.
		switch url, err := in.findAPI(ctx, m.machine, m.address.String()); {
		// The installation needs the API of the first server. The others are only for failover.
		case err != nil && p.isFirst(&m):
			p.problems = append(p.problems, err.Error())
		case err != nil:
			p.notes = append(p.notes, err.Error())
		case sshdial.IsAddress(url):
			p.notes = append(p.notes, fmt.Sprintf("port %s is closed, so this computer reaches the API at %s",
				server.DefaultPort, url))
		}
	}

	if err := group.Wait(); err != nil {
		return err
	}

	for i, m := range p.members {
		p.problems = append(p.problems, describeBlockedPorts(&m, blocked[i])...)
	}

	p.blocked = slices.Concat(blocked...)

	return nil
}

// listen makes a member answer at its new endpoints until stop is called, or this program ends.
func (in *installer) listen(ctx context.Context, m *member, endpoints []endpoint) (stop func(), err error) {
	var own []string

	for _, e := range endpoints {
		// TCP listens on all addresses, because findAPI may connect from this computer to another one than the cluster
		// uses. UDP keeps its address, so that answers come from the one that was asked.
		if e.protocol == "tcp" {
			e.host = "0.0.0.0"
		}

		if e.isNew && e.owner == m.name {
			own = append(own, e.String())
		}
	}

	if len(own) == 0 {
		return func() {}, nil
	}

	var stderr sshdial.Tail

	cmd := in.ssh.newCommand(ctx, m.target, append([]string{"perl", "-e", probeProgram, "listen"}, own...)...)
	cmd.Stderr = &stderr

	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()

	if err := cmp.Or(inErr, outErr, cmd.Start()); err != nil {
		return nil, err
	}

	// A multiplexed ssh connection keeps stdout open when its client is killed, so the scanner would block.
	defer context.AfterFunc(ctx, func() { stdout.Close() })()

	for scanner := bufio.NewScanner(stdout); scanner.Scan(); {
		if scanner.Text() == "listening" {
			return func() {
				stdin.Close()
				_ = cmd.Wait() // the ports are free, however it has ended
			}, nil
		}
	}

	stdin.Close()

	err = cmd.Wait()

	return nil, explainExit(ctx, m.target, cmp.Or(err, errors.New("the probe has ended")), stderr)
}

// findBlockedPorts returns the endpoints that a member needs, and cannot reach.
func (in *installer) findBlockedPorts(ctx context.Context, m *member, endpoints []endpoint) ([]endpoint, error) {
	endpoints = slices.DeleteFunc(slices.Clone(endpoints), func(e endpoint) bool { return !m.mustReach(e) })
	if len(endpoints) == 0 {
		return nil, nil
	}

	args := []string{"perl", "-e", probeProgram, "connect"}
	for _, e := range endpoints {
		args = append(args, e.String())
	}

	out, err := in.ssh.run(ctx, m.target, nil, args...)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", m.target, err)
	}

	// probe.pl prints the endpoints that it cannot reach.
	isOpen := func(e endpoint) bool { return !slices.Contains(strings.Fields(out), e.String()) }

	return slices.DeleteFunc(endpoints, isOpen), nil
}

// describeBlockedPorts returns a problem for each machine of the endpoints.
func describeBlockedPorts(m *member, endpoints []endpoint) (f findings) {
	var peers []string

	blocked := map[string][]string{}

	for _, e := range endpoints {
		peer := e.owner + " at " + e.host
		if blocked[peer] == nil {
			peers = append(peers, peer)
		}

		blocked[peer] = append(blocked[peer], fmt.Sprintf("%s (%s)", e.port, e.purpose))
	}

	for _, peer := range peers {
		f.addf("%s: it cannot reach %s on port %s: "+
			"allow that in the firewalls, or choose other addresses with --address",
			m.target, peer, strings.Join(blocked[peer], ", "))
	}

	return f
}

// dialTimeout limits one attempt to reach the API.
const dialTimeout = 5 * time.Second

// listDirectURLs returns the URLs of a machine's server: at the host of ssh, and at its address in the cluster.
func listDirectURLs(m machine, address string) (urls []string) {
	for _, host := range slices.Compact([]string{m.host, address}) {
		urls = append(urls, "https://"+net.JoinHostPort(host, server.DefaultPort))
	}

	return urls
}

// findAPI returns the URL at which this computer reaches the server of a machine: directly, or else through ssh.
func (in *installer) findAPI(ctx context.Context, m machine, address string) (string, error) {
	if url, isKnown := in.apiURLs[m.target]; isKnown {
		return url, nil
	}

	dialer := net.Dialer{Timeout: dialTimeout}

	for _, url := range listDirectURLs(m, address) {
		if conn, err := dialer.DialContext(ctx, "tcp", hostport.NormalizeServer(url)); err == nil {
			conn.Close()

			in.apiURLs[m.target] = url

			return url, nil
		}
	}

	ctx, cancel := context.WithTimeout(ctx, sshdial.LoginTimeout)
	defer cancel()

	url := sshdial.FormatAddress(m.target)

	through, err := sshdial.Parse(url)
	if err == nil {
		err = sshdial.Check(ctx, through)
	}

	if err != nil {
		return "", fmt.Errorf("%s: this computer reaches the API neither on port %s/tcp, nor through ssh: %w",
			m.target, server.DefaultPort, err)
	}

	in.apiURLs[m.target] = url

	return url, nil
}
