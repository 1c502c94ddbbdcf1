//go:build linux

package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/proxy"
)

var (
	podNetwork     = netip.MustParsePrefix("10.244.0.0/16")
	serviceNetwork = netip.MustParsePrefix("10.96.0.0/16")
	resolver       = netip.AddrPortFrom(network.DefaultGateway, 53)

	web    = api.Apps.Ref("shop", "web")
	db     = api.Apps.Ref("shop", "db")
	report = api.Jobs.Ref("billing", "report")
)

// cluster has two nodes and a machine outside. No packet can leave their switch.
type cluster struct {
	*testing.T
	nodes   []*node
	outside *host
	pods    []*host
	rules   map[api.Ref]*api.Access
	bound   *api.Access // of all namespaces
	isIPv6  bool        // all connections use IPv6
}

// host is a pod or machine that accepts TCP connections on the ports 80 and 81.
type host struct {
	*networktest.Machine
	netpolicy.Endpoint
	ip netip.Addr
}

type node struct {
	*host
	*Firewall
	config  Config
	stop    func()
	network *network.Network
	proxy   *proxy.Proxy
}

func must(t testing.TB, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

var ipv6Network = netip.MustParsePrefix("fd00:c1::/96")

// translate returns the address that connections to an IPv4 address use.
func (c *cluster) translate(a netip.Addr) netip.Addr {
	switch {
	case !c.isIPv6 || a.Is6():
		return a
	case podNetwork.Contains(a) || serviceNetwork.Contains(a):
		return api.EmbedIPv4(ipv6Network, a)
	}

	return api.EmbedIPv4(netip.MustParsePrefix("fd00:99::/96"), a)
}

func newCluster(t *testing.T) *cluster { return newClusterWith(t, api.NetworkSpec{}) }

func newClusterWith(t *testing.T, spec api.NetworkSpec) *cluster {
	t.Parallel()

	spec.Encrypt = new(false) // the addresses of the machines are not private

	machines := networktest.New(t, 3)
	c := &cluster{T: t, rules: map[api.Ref]*api.Access{}, isIPv6: spec.IPv6 != ""}
	for _, m := range machines {
		if c.isIPv6 {
			m.Shell(t, "ip address add %s/64 dev eth0 nodad", c.translate(m.IP))
		}
	}

	c.outside = c.listen(machines[2], machines[2].IP, netpolicy.Endpoint{Address: c.translate(machines[2].IP)})
	var objects []*api.Node
	for i, m := range machines[:2] {
		subnet := netip.MustParsePrefix(fmt.Sprintf("10.244.%d.0/24", i+1))
		n := &node{
			host:   c.listen(m, m.IP, netpolicy.Endpoint{Address: c.translate(m.IP), IsNode: true}),
			config: newConfig(t, m.Name, subnet),
		}
		var networkErr, proxyErr error
		m.Do(func() {
			n.network, networkErr = network.Open(network.Config{
				RunDir:   t.TempDir(),
				DataDir:  t.TempDir(),
				Node:     m.Name,
				Address:  m.IP,
				Pods:     podNetwork,
				Subnet:   subnet,
				Services: serviceNetwork,
				Spec:     &spec,
			})
			n.proxy, proxyErr = proxy.Open(proxy.Config{Pods: podNetwork, Subnet: subnet, Services: serviceNetwork})
		})
		must(t, errors.Join(networkErr, proxyErr))
		n.proxy.SetNetwork(spec)
		c.run(n.proxy.Run, n.proxy.Close)
		t.Cleanup(func() {
			_ = n.network.Teardown(context.Background(), network.ProbeUID)
			n.network.Close()
		})
		o := &api.Node{}
		o.Meta.Name = m.Name
		o.Effective.Subnet = subnet.String()
		o.Status.Address = m.IP.String()
		o.Status.Network = n.network.Status()
		o.Status.OtherAddresses = []string{n.Address.String()}
		c.nodes = append(c.nodes, n)
		objects = append(objects, o)
	}

	for _, n := range c.nodes {
		n.network.SetNodes(objects)
		must(t, n.network.Assert())
		n.config.Nodes = objects
		n.config.IPv6 = spec.IPv6Prefix()
		c.startFirewall(n)
	}

	return c
}

func newConfig(t testing.TB, node string, subnet netip.Prefix) Config {
	return Config{
		Node:        node,
		Pods:        podNetwork,
		Subnet:      subnet,
		Resolver:    resolver,
		Path:        filepath.Join(t.TempDir(), "access.json"),
		GateChanged: func(*netpolicy.Gate) {},
		Log:         hclog.New(&hclog.LoggerOptions{Output: t.Output()}),
	}
}

func (c *cluster) startFirewall(n *node) {
	var err error
	n.Do(func() { n.Firewall, err = Open(n.config) })
	must(c, err)
	n.stop = c.run(n.Run, n.Close)
}

// run runs a part until stop is called or the test ends.
func (c *cluster) run(part func(context.Context) error, release func()) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = part(ctx) })
	stop = sync.OnceFunc(func() { cancel(); wg.Wait(); release() })
	c.Cleanup(stop)

	return stop
}

func (c *cluster) listen(m *networktest.Machine, ip netip.Addr, e netpolicy.Endpoint) *host {
	for _, port := range []int{80, 81} {
		m.Serve(c, e.Workload.Name+".", port)
	}

	return &host{m, e, ip}
}

// startPod starts a pod that only its own node knows until the next publish.
func (c *cluster) startPod(node int, workload api.Ref) *host {
	n := c.nodes[node]
	uid := fmt.Sprint("pod", len(c.pods))
	sandbox, err := n.network.Setup(c.Context(), uid, network.SandboxSpec{Hostname: uid})
	must(c, err)
	c.Cleanup(func() { _ = n.network.Teardown(context.Background(), uid) })
	must(c, n.AddPod(Pod{uid, workload}, sandbox.IP))
	pod := c.listen(networktest.At(c, sandbox.Net), sandbox.IP, netpolicy.Endpoint{Workload: workload})
	c.pods = append(c.pods, pod)

	return pod
}

// publish sends the rules and pods to all nodes.
func (c *cluster) publish() {
	c.Helper()

	specs := map[api.Ref]api.AccessGroupSpec{}
	for ref, access := range c.rules {
		specs[ref] = api.AccessGroupSpec{Of: ref, Access: access, Bound: c.bound}
	}

	for _, p := range c.pods {
		specs[p.Workload] = api.AccessGroupSpec{
			Of:        p.Workload,
			Access:    c.rules[p.Workload],
			Bound:     c.bound,
			Addresses: append(specs[p.Workload].Addresses, p.ip.String()),
		}
	}

	for _, n := range c.nodes {
		n.SetGroups(snapshotOf(slices.Collect(maps.Values(specs))...))
		must(c, n.Failure())
	}
}

func snapshotOf(specs ...api.AccessGroupSpec) mirror.Snapshot[*api.AccessGroup] {
	s := mirror.Snapshot[*api.AccessGroup]{Revision: 1, IsKnown: true}
	for _, spec := range specs {
		s.Objects = append(s.Objects, &api.AccessGroup{Meta: api.Meta{Name: spec.Of.String()}, Spec: spec})
	}

	slices.SortFunc(s.Objects, func(a, b *api.AccessGroup) int { return cmp.Compare(a.Meta.Name, b.Meta.Name) })

	return s
}

var virtualIP, externalIP = netip.MustParseAddr("10.96.0.10"), netip.MustParseAddr("198.18.0.1")

const nodePort = 30080

// expose makes port 80 of a pod available at port 8000 of virtualIP and externalIP, and at nodePort.
// virtualIP also forwards all other ports.
func (c *cluster) expose(pod *host) {
	s := &api.Service{}
	e := &api.Endpoints{}

	s.Meta.Name = "s"
	s.Effective = api.ServiceSpec{
		IP:    virtualIP.String(),
		Ports: map[string]api.ServicePort{"p": {Port: 8000, NodePort: new(nodePort)}},
	}
	s.Effective.AllPorts = new(true)
	s.Effective.External = new(true)
	s.Effective.ExternalIP = externalIP.String()

	if c.isIPv6 {
		s.Effective.IPv6 = new(true)
		s.Effective.ExternalIPv6 = c.translate(externalIP).String()
	}

	c.outside.Shell(c, "ip route add %s via %s", c.translate(externalIP), c.nodes[0].Address)

	e.Spec = api.EndpointsSpec{
		Service:   "s",
		Addresses: []api.Endpoint{{IP: pod.ip.String(), Ports: map[string]int{"p": 80}}},
	}
	for _, n := range c.nodes {
		n.proxy.Reset([]*api.Service{s}, []*api.Endpoints{e}, 1)
		c.waitFor(allowed, c.outside, n.ip, nodePort)
	}
}

// Results of a connection.
const (
	allowed = "allowed"
	refused = "refused"
	dropped = "dropped"
)

func describeResult(err error) string {
	switch {
	case err == nil:
		return allowed
	case errors.Is(err, syscall.ECONNREFUSED):
		return refused
	case os.IsTimeout(err):
		return dropped
	}

	return err.Error()
}

func (h *host) connect(to netip.Addr, port uint16, timeout time.Duration) string {
	conn, err := h.Dial("tcp", netip.AddrPortFrom(to, port).String(), timeout)
	if err == nil {
		conn.Close()
	}

	return describeResult(err)
}

func (c *cluster) expect(want string, from *host, to netip.Addr, port uint16) {
	c.Helper()

	timeout := testkit.Timeout
	if want == dropped {
		timeout = 300 * time.Millisecond
	}

	if got := from.connect(c.translate(to), port, timeout); got != want {
		for ref, access := range c.rules {
			c.Logf("%s: %#v", ref, access)
		}

		c.Fatalf("connection from %s at %s to %s port %d: got %s, want %s", from, from.ip, to, port, got, want)
	}
}

func (c *cluster) waitFor(want string, from *host, to netip.Addr, port uint16) {
	c.Helper()

	testkit.EventuallyNoError(c, fmt.Sprintf("a connection to %s port %d is %s", to, port, want), func() error {
		if got := from.connect(c.translate(to), port, time.Second); got != want {
			return fmt.Errorf("it is %s", got)
		}

		return nil
	})

	c.expect(want, from, to, port)
}
