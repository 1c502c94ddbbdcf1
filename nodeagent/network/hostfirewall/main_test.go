//go:build linux && !short

package hostfirewall

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/dns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	testkit.Main(m)
}

// None of these is a default, so that commands with fixed values fail.
var (
	pods = netip.MustParsePrefix("172.28.0.0/14")
	spec = api.NetworkSpec{IPv6: "fd00:77::/96", Encrypt: new(false)}
)

const gossipPort = 17947

// node is a machine with a pod network, a resolver, and two pods that answer on port 80.
type node struct {
	*networktest.Machine
	*Firewalls

	network *network.Network
	pods    []pod
}

type pod struct {
	*networktest.Machine

	ip netip.Addr
}

func must(t testing.TB, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

// run runs a part until stop is called or the test ends.
func run(t *testing.T, part func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())

	var wg sync.WaitGroup
	wg.Go(func() { _ = part(ctx) })

	stop = func() {
		cancel()
		wg.Wait()
	}
	t.Cleanup(stop)

	return stop
}

func namespaceOf(m *networktest.Machine) string {
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), m.FD())
}

// startNodes makes machines the nodes of a cluster. Their Firewalls are not open yet.
func startNodes(t *testing.T, machines ...*networktest.Machine) (nodes []*node) {
	var objects []*api.Node

	for i, m := range machines {
		subnet := netip.MustParsePrefix(fmt.Sprintf("172.29.%d.0/24", i))
		nodes = append(nodes, startNode(t, m, subnet))

		object := &api.Node{Meta: api.Meta{Name: m.Name}}
		object.Effective.Subnet = subnet.String()
		object.Status.Address = m.IP.String()
		object.Status.Network = nodes[i].network.Status()
		objects = append(objects, object)
	}

	for _, n := range nodes {
		n.network.SetNodes(objects)
		must(t, n.network.Assert())
	}

	return nodes
}

func startNode(t *testing.T, m *networktest.Machine, subnet netip.Prefix) *node {
	m.Shell(t, "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter")

	cfg := network.Config{
		RunDir:   t.TempDir(),
		DataDir:  t.TempDir(),
		Node:     m.Name,
		Address:  m.IP,
		Pods:     pods,
		Subnet:   subnet,
		Services: netip.MustParsePrefix("10.96.0.0/16"),
		Spec:     &spec,
	}

	var (
		n        = &node{Machine: m}
		resolver *dns.Server
		err      error
	)

	m.Do(func() { n.network, err = network.Open(cfg) })
	must(t, err)
	t.Cleanup(func() {
		for _, uid := range []string{"a", "b", network.ProbeUID} {
			_ = n.network.Teardown(context.Background(), uid)
		}

		n.network.Close()
	})

	m.Do(func() {
		resolver, err = dns.Listen(dns.Config{Address: netip.AddrPortFrom(network.DefaultGateway, 53)})
	})
	must(t, err)
	resolver.Reset(nil, nil, 1)
	run(t, resolver.Run)

	for _, uid := range []string{"a", "b"} {
		sandbox, err := n.network.Setup(t.Context(), uid, network.SandboxSpec{Hostname: uid})
		must(t, err)

		p := pod{Machine: networktest.At(t, sandbox.Net), ip: sandbox.IP}
		p.Serve(t, uid, 80)
		n.pods = append(n.pods, p)
	}

	m.Serve(t, "gossip", gossipPort)
	m.Serve(t, "edge", 443)

	return n
}

// open opens and runs the node's Firewalls.
func (n *node) open(t *testing.T, dockerRules bool) (stop func()) {
	cfg := Config{
		Pods:        pods,
		IPv6:        spec.IPv6Prefix(),
		Resolver:    netip.AddrPortFrom(network.DefaultGateway, 53),
		GossipPort:  gossipPort,
		IsEdge:      func() bool { return true },
		DockerRules: dockerRules,
		Log:         hclog.New(&hclog.LoggerOptions{Output: t.Output()}),
	}

	var err error

	n.Do(func() { n.Firewalls, err = Open(cfg) })
	must(t, err)
	t.Cleanup(n.Close)

	return run(t, n.Run)
}

// awaitBlocked waits until the probes show that exactly this traffic is blocked.
func (n *node) awaitBlocked(t *testing.T, want ...network.Traffic) {
	t.Helper()

	testkit.EventuallyNoError(t, "the probes have a result", func() error {
		got, err := n.network.FindBlocked(t.Context())
		if !slices.Equal(got, want) {
			return errors.Join(err, fmt.Errorf("got %q as blocked, want %q", got, want))
		}

		return err
	})
}

// awaitCure waits until traffic is blocked, and returns the commands of the message. That must name only firewall.
func (n *node) awaitCure(t *testing.T, firewall string, blocked ...network.Traffic) (script string) {
	t.Helper()
	n.awaitBlocked(t, blocked...)

	message := n.Explain(blocked)
	t.Log(message)

	_, script, hasCommands := strings.Cut(message, ": ")
	if !hasCommands || !strings.Contains(message, "("+firewall+")") {
		t.Fatalf("got %q, want the firewall %s and commands", message, firewall)
	}

	return script
}

// requireTraffic requires that the probes of a node pass, and its real traffic, too. IPv6 uses VXLAN.
func (n *node) requireTraffic(t *testing.T, other *node) {
	t.Helper()
	n.awaitBlocked(t)

	own := n.pods[0]
	remote := other.pods[0]
	port80 := func(ip netip.Addr) netip.AddrPort { return netip.AddrPortFrom(ip, 80) }

	for _, c := range []struct {
		name string
		from *networktest.Machine
		to   netip.AddrPort
	}{
		{"a pod reaches its neighbour", n.pods[1].Machine, port80(own.ip)},
		{"a pod reaches a remote pod", own.Machine, port80(remote.ip)},
		{"a remote pod reaches a pod", remote.Machine, port80(own.ip)},
		{"a remote pod reaches a pod by IPv6", remote.Machine, port80(api.EmbedIPv4(spec.IPv6Prefix(), own.ip))},
		{"the node reaches its pod", n.Machine, port80(own.ip)},
		{"another node reaches a pod", other.Machine, port80(own.ip)},
		{"another node reaches the gossip", other.Machine, netip.AddrPortFrom(n.IP, gossipPort)},
		{"a client reaches the edge", other.Machine, netip.AddrPortFrom(n.IP, 443)},
	} {
		for _, protocol := range []string{"tcp", "udp"} {
			testkit.EventuallyNoError(t, c.name+" by "+protocol, func() error {
				_, _, err := c.from.Ask(protocol, c.to.String(), time.Second)
				return err
			})
		}
	}
}
