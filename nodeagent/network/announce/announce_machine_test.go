//go:build linux

package announce

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

var (
	ofEdge    = api.ExternalSpec{ExternalIP: "192.0.2.100", ExternalIPv6: "fd00:1::100"}
	ofService = api.ExternalSpec{ExternalIP: "192.0.2.101", ExternalIPv6: "fd00:1::101"}
)

// Revisions of assignments.
const fromDisk, fromServer = 0, 1

// testNode is a machine that answers with its name on ports 22 and 80.
type testNode struct {
	*networktest.Machine
	*Announcer
	t         *testing.T
	runDir    string
	stop      func()
	hasServer atomic.Bool  // which confirms that the node is the holder
	isPassive bool         // its cluster
	conflicts atomic.Int64 // calls of ReadHolder
}

func newNetwork(t *testing.T) (a, b, client *testNode) {
	t.Parallel()

	var all []*testNode
	for i, m := range networktest.New(t, 3) {
		n := &testNode{Machine: m, t: t, runDir: t.TempDir()}
		// Entries of neighbours do not expire, so only announcements change them.
		n.Shell(t, `ip addr add fd00:1::%d/64 dev eth0 nodad
			for f in /proc/sys/net/ipv[46]/neigh/eth0/delay_first_probe_time; do echo 600 >$f; done`, i+1)
		m.Serve(t, m.Name, 22)
		m.Serve(t, m.Name, 80)
		all = append(all, n)
	}

	all[0].start()
	all[1].start()

	return all[0], all[1], all[2]
}

func (n *testNode) start() {
	readHolder := func(context.Context, api.Ref) (string, error) {
		n.conflicts.Add(1)

		if !n.hasServer.Load() {
			return "", errors.New("no server answers")
		}

		return getConfirmedHolder(api.ExternalStatus{Node: n.Name, Passive: n.isPassive}), nil
	}
	log := hclog.New(&hclog.LoggerOptions{Name: n.Name, Output: n.t.Output()})
	var err error
	n.Do(func() {
		n.Announcer, err = Open(Config{Node: n.Name, RunDir: n.runDir, ReadHolder: readHolder, Log: log})
	})

	if err != nil {
		n.t.Fatal(err)
	}

	n.interval = 50 * time.Millisecond
	ctx, cancel := context.WithCancel(n.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { _ = n.Run(ctx) })
	n.stop = sync.OnceFunc(func() { cancel(); wg.Wait(); n.Close() })
	n.t.Cleanup(n.stop)
}

// setHolder passes the holder of the edge's addresses to the node.
func (n *testNode) setHolder(holder *testNode, revision int64) {
	network := &api.Network{Effective: api.NetworkSpec{Edge: &api.Edge{ExternalSpec: ofEdge}}}
	network.Status.External = api.ExternalStatus{Node: holder.Name, Passive: n.isPassive}
	n.SetNetwork(network, revision)
}

func (n *testNode) setService(spec api.ExternalSpec) {
	s := &api.Service{Meta: api.Meta{Name: "git"}, Effective: api.ServiceSpec{ExternalSpec: spec}}
	s.Status.External.Node = n.Name
	n.Reset([]*api.Service{s}, nil, fromServer)
}

func (n *testNode) countHeld() int {
	var s api.NodeStatus
	n.FillStatus(&s)

	return len(s.ExternalAddresses)
}

func (n *testNode) awaitHeld(count int) {
	n.t.Helper()

	what := fmt.Sprintf("%s holds %d addresses", n.Name, count)
	testkit.Eventually(n.t, what, func() bool { return n.countHeld() == count })
}

func (n *testNode) awaitAnswer(from *testNode) {
	n.t.Helper()

	for _, address := range ofEdge.ExternalAddresses() {
		testkit.Eventually(n.t, fmt.Sprintf("%s answers at %s", from.Name, address), func() bool {
			name, _, _ := n.Ask("tcp", netip.AddrPortFrom(address, 80).String(), 200*time.Millisecond)
			return name == from.Name
		})
	}
}

func TestAddressMoves(t *testing.T) {
	a, b, client := newNetwork(t)
	for _, holder := range []*testNode{a, b, a} {
		a.setHolder(holder, fromServer)
		b.setHolder(holder, fromServer)
		client.awaitAnswer(holder)
	}

	b.awaitHeld(0)
	// Repeated announcements correct a neighbour that has missed the first.
	for _, address := range ofEdge.ExternalAddresses() {
		client.Shell(t, "ip neigh replace %s dev eth0 lladdr 02:00:00:00:00:01 nud stale", address)
	}

	client.awaitAnswer(a)

	for to, want := range map[string]string{"192.0.2.3:80": "192.0.2.1", "[fd00:1::3]:80": "fd00:1::1"} {
		if _, source, err := a.Ask("tcp", to, testkit.Timeout); source != want {
			t.Errorf("the holder connects from %q (%v), want %s", source, err, want)
		}
	}
}

func TestOutdatedHolderReleasesAddress(t *testing.T) {
	a, b, client := newNetwork(t)
	a.setHolder(a, fromServer)
	client.awaitAnswer(a)
	a.awaitHeld(2)
	// a has lost the servers, and does not learn of the move.
	b.hasServer.Store(true)
	b.setHolder(b, fromServer)
	b.awaitHeld(2)
	a.awaitHeld(0)
	client.awaitAnswer(b)

	// a restarts with its outdated assignments, while all servers are down.
	a.stop()
	a.conflicts.Store(0)
	a.start()
	a.setHolder(a, fromDisk)
	testkit.Eventually(a.t, "it has probed twice", func() bool {
		if a.countHeld() > 0 {
			t.Fatal("the previous holder took the address back")
		}

		return a.conflicts.Load() >= 4
	})
	// Without a conflict, the saved assignment counts.
	b.Shell(t, "ip link set eth0 down")
	client.awaitAnswer(a)
}

func TestPassiveClusterTakesOnlyFreeAddresses(t *testing.T) {
	original, drill, client := newNetwork(t)
	original.hasServer.Store(true)
	original.setHolder(original, fromServer)
	client.awaitAnswer(original)

	drill.isPassive = true
	drill.hasServer.Store(true)
	drill.setHolder(drill, fromServer)
	testkit.Eventually(t, "it has probed twice", func() bool {
		if drill.countHeld() > 0 {
			t.Fatal("the passive cluster took the address of its original")
		}

		return drill.conflicts.Load() >= 4
	})

	original.Shell(t, "ip link set eth0 down")
	client.awaitAnswer(drill)
}

func TestAddressesSurviveTheAgent(t *testing.T) {
	a, b, client := newNetwork(t)
	a.setHolder(a, fromServer)
	a.awaitHeld(2)
	a.stop()
	client.awaitAnswer(a)
	a.start()
	a.setHolder(b, fromDisk) // saved before the move to a
	a.setService(ofService)
	a.awaitHeld(4)
	a.setHolder(b, fromServer)
	a.awaitHeld(2)

	// The machine's own address is neither hidden nor removed.
	a.setService(api.ExternalSpec{ExternalIP: a.IP.String(), ExternalIPv6: ofService.ExternalIPv6})
	a.awaitHeld(1)
	a.stop()
	var err error
	a.Do(func() { err = Clean(a.runDir) })

	left := a.Shell(t, "ip addr; nft list ruleset")
	if err != nil || strings.Contains(left, "::101") || strings.Contains(left, tableName) ||
		!strings.Contains(left, "192.0.2.1/24") {
		t.Errorf("after Clean (%v): want only the machine's own addresses and no table, got\n%s", err, left)
	}
}

func TestDamagedFileLeavesNoAddressBehind(t *testing.T) {
	a, _, client := newNetwork(t)
	a.setHolder(a, fromServer)
	a.setService(ofService)
	a.awaitHeld(4)
	a.stop()
	a.Shell(t, "echo '{' >%s", a.machine.path)
	a.start()
	a.setHolder(a, fromServer)
	a.awaitHeld(2)
	client.awaitAnswer(a)

	left := a.Shell(t, "ip addr")
	if strings.Contains(left, ofService.ExternalIP) || strings.Contains(left, ofService.ExternalIPv6) {
		t.Errorf("the addresses of the service still exist:\n%s", left)
	}
}

func TestPortsOfTheNodeAreHidden(t *testing.T) {
	a, _, client := newNetwork(t)
	a.setHolder(a, fromServer)
	a.setService(ofService)
	a.awaitHeld(4)
	a.Shell(t, "nft list ruleset | unshare -n nft -f -")

	areRefused := func(timeout time.Duration) bool {
		return !slices.ContainsFunc([]string{
			"192.0.2.100:22", "[fd00:1::100]:22", "192.0.2.101:80", "[fd00:1::101]:80",
		}, func(address string) bool {
			_, _, err := client.Ask("tcp", address, timeout)
			return !errors.Is(err, syscall.ECONNREFUSED)
		})
	}
	if !areRefused(testkit.Timeout) {
		t.Error("a port of the node is not refused at an external address")
	}

	if _, _, err := client.Ask("tcp", net.JoinHostPort(a.IP.String(), "22"), testkit.Timeout); err != nil {
		t.Errorf("the node's own address: %v", err)
	}

	a.Shell(t, "nft flush ruleset; ip addr del 192.0.2.100/32 dev eth0")
	testkit.Eventually(a.t, "the address and the rules are restored", func() bool { return areRefused(time.Second) })
}

func FuzzParse(f *testing.F) {
	f.Add(slices.Concat(arpHeader, make([]byte, 22)))
	f.Add(slices.Concat([]byte{typeAdvertisement}, make([]byte, 23), []byte{optionTargetMAC}, make([]byte, 7)))
	f.Fuzz(func(t *testing.T, packet []byte) {
		for _, parse := range []func([]byte) (netip.Addr, net.HardwareAddr){parseARP, parseAdvertisement} {
			if address, mac := parse(packet); address.IsValid() != (len(mac) == macSize) {
				t.Errorf("got address %s and MAC %s, want both or neither", address, mac)
			}
		}
	})
}
