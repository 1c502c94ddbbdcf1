//go:build linux && long

package machinetest

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// faultDuration is longer than a dead node takes to be detected, and shorter than the minute
// after which the pods of a node without an agent are replaced.
const faultDuration = 20 * time.Second

// TestDegradedNodeIsNotDead checks nodes that are slow, disconnected in one direction,
// without gossip, without an agent, or with a hanging agent. They must not be reported as
// dead while their pods respond. Their health must contain the reason, no request may fail,
// and no pod may be replaced or restarted.
func TestDegradedNodeIsNotDead(t *testing.T) {
	c := startCluster(t, "alive")
	c.startFleet(t, 30098)
	c.waitForPods(t, 6)
	before := c.pids(t, "steady")
	nodes := client.Of(c.connect(t, 0), api.Nodes)
	victim := c.pods(t, "steady")[0].Spec.Node
	machine := c.machine(t, victim)

	server, err := netip.ParseAddrPort(get(t, c, api.Servers)[0].Spec.Address)
	if err != nil {
		t.Fatal(err)
	}

	health := func() api.NodeHealth {
		n, err := nodes.Get(t.Context(), "", victim)
		if err != nil {
			t.Fatal(err)
		}

		return n.Status.Health
	}

	for _, fault := range []struct {
		name string
		want api.Verdict // health during the fault; empty means anything but dead
		do   func(t *testing.T)
	}{
		{"slowed", "", func(t *testing.T) { c.limitCPU(t, victim, 3) }},
		{"no packets from the server", api.VerdictAgentDown, func(t *testing.T) {
			dropPackets(t, machine, []nftables.ChainHook{*nftables.ChainHookInput}, matchIP(12, server.Addr()))
		}},
		{"no packets to the server", api.VerdictAgentDown, func(t *testing.T) {
			dropPackets(t, machine, []nftables.ChainHook{*nftables.ChainHookOutput}, matchIP(16, server.Addr()))
		}},
		{"without gossip", api.VerdictPartitioned, func(t *testing.T) {
			hooks := []nftables.ChainHook{*nftables.ChainHookInput, *nftables.ChainHookOutput}
			dropPackets(t, machine, hooks,
				matchPort(0, 7946), matchPort(2, 7946), matchPort(0, 7947), matchPort(2, 7947))
		}},
		{"agent stopped", api.VerdictAgentDown, func(t *testing.T) {
			pids := c.findParts(t, victim, "agent")
			if len(pids) != 1 {
				t.Fatalf("%s has the agents %v, want one", victim, pids)
			}

			if err := syscall.Kill(pids[0], syscall.SIGSTOP); err != nil {
				t.Fatal(err)
			}

			t.Cleanup(func() { _ = syscall.Kill(pids[0], syscall.SIGCONT) })
		}},
		{"all daemons stopped", api.VerdictAgentDown, func(t *testing.T) {
			for _, pid := range slices.Concat(c.supervisors(t, victim), c.findParts(t, victim, "agent")) {
				if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
					t.Fatal(err)
				}

				t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
			}
		}},
	} {
		t.Run(fault.name, func(t *testing.T) {
			load := startLoadOf(1, c.nodeURLs(t, 30098)...)
			t.Run("fault", func(t *testing.T) { // the end of this test ends the fault
				fault.do(t)

				began := time.Now()
				last := health()
				for time.Since(began) < faultDuration {
					if now := health(); now.Verdict != last.Verdict || now.Message != last.Message {
						t.Logf("%s after %.1f s: %s: %s", victim, time.Since(began).Seconds(), now.Verdict, now.Message)
						last = now
					}

					if last.Verdict == api.VerdictDead {
						t.Fatalf("%s is reported as dead, but its pods respond", victim)
					}

					if last.Verdict != api.VerdictReady && last.Message == "" {
						t.Errorf("%s is %s without a message", victim, last.Verdict)
					}

					time.Sleep(100 * time.Millisecond)
				}

				if fault.want != "" && fault.want != last.Verdict {
					t.Errorf("%s is %s, want %s", victim, last.Verdict, fault.want)
				}
			})
			took := measureWait(t, victim+" is ready again", func() bool {
				return health().Verdict == api.VerdictReady
			})
			t.Logf("%s is ready %s after the fault ended", victim, took.Round(100*time.Millisecond))
			load.mustBeClean(t, fault.name)
			c.waitForPods(t, 6)
			c.mustBeUnaffected(t, before)
		})
	}
}

// limitCPU limits the CPU time of a node's daemons to percent of a core in total, until the
// test ends. Pods have their own cgroups, and are not limited.
func (c *cluster) limitCPU(t *testing.T, node string, percent int) {
	t.Helper()

	pids := slices.Concat(c.supervisors(t, node), c.findParts(t, node, "agent"), c.findParts(t, node, "containerd"))
	if len(pids) != 3 {
		t.Fatalf("%s has the daemons %v, want three", node, pids)
	}

	const period = 100_000
	quota := period * percent / 100

	root := "/sys/fs/cgroup/cpu"
	file := "cpu.cfs_quota_us"
	line := fmt.Sprint(quota)
	if _, err := os.Stat(root); err != nil { // a single hierarchy
		root = "/sys/fs/cgroup"
		file = "cpu.max"
		line = fmt.Sprintf("%d %d", quota, period)
	}

	home := make(map[int]string, len(pids)) // previous cgroup of each process

	group := filepath.Join(root, "clusterd-slow-"+c.name)
	if err := os.Mkdir(group, 0o755); err != nil {
		t.Fatal(err)
	}

	move := func(pid int, to string) error {
		return os.WriteFile(filepath.Join(to, "cgroup.procs"), []byte(fmt.Sprint(pid)), 0o644)
	}

	t.Cleanup(func() {
		b, _ := os.ReadFile(filepath.Join(group, "cpu.stat"))
		_, rest, _ := strings.Cut(string(b), "nr_throttled ")
		held, _, _ := strings.Cut(rest, "\n")
		t.Logf("the daemons of %s were throttled in %s periods of %d ms", node, held, period/1000)

		if held == "" || held == "0" {
			t.Errorf("the daemons of %s were not throttled", node)
		}

		for _, pid := range pids {
			if err := move(pid, home[pid]); err != nil {
				t.Errorf("move back to %s: %v", home[pid], err)
			}
		}

		if err := syscall.Rmdir(group); err != nil {
			t.Errorf("remove %s: %v", group, err)
		}
	})

	for _, pid := range pids {
		home[pid] = filepath.Join(root, findCgroup(pid, root))
		if err := move(pid, group); err != nil {
			t.Fatal(err)
		}
	}

	if err := os.WriteFile(filepath.Join(group, file), []byte(line), 0o644); err != nil {
		t.Fatal(err)
	}
}

// findCgroup returns the cgroup of a process, relative to the hierarchy at root.
func findCgroup(pid int, root string) string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	for line := range strings.Lines(string(b)) {
		_, rest, _ := strings.Cut(line, ":")
		controllers, path, _ := strings.Cut(strings.TrimSpace(rest), ":")

		isUnified := controllers == "" && filepath.Base(root) == "cgroup"
		if isUnified || slices.Contains(strings.Split(controllers, ","), filepath.Base(root)) {
			return path
		}
	}

	return "/"
}

// matchIP matches the address at an offset of the IP header: 12 is the source, 16 the
// destination.
func matchIP(offset uint32, addr netip.Addr) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: addr.AsSlice()},
	}
}

// matchPort matches the port at an offset of the TCP or UDP header: 0 is the source, 2 the
// destination.
func matchPort(offset uint32, port uint16) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: []byte{unix.IPPROTO_ICMP}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.BigEndian.PutUint16(port)},
	}
}
