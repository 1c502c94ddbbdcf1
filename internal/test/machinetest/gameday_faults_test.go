//go:build linux && long

package machinetest

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// gameFault is a kind of fault.
type gameFault struct {
	// inject breaks a machine, and heals it when last returns.
	inject  func(g *gameday, t *testing.T, machine string, last func())
	targets []string // see resolveTarget
	weight  int      // how often random bursts have it
	scope   faultScope
	isNamed bool // status must name its machine if it lasts
}

// faultScope is what a fault breaks.
type faultScope int

const (
	oneMachine faultScope = iota
	allServers
	allMachines
	backupStore
)

var (
	anyNode    = []string{"w1", "w2", "w3", "w4", "ledger", "notes", "single", "primary"}
	anyServer  = []string{"s1", "s2", "s3", "leader", "leader", "busiest"}
	anyMachine = slices.Concat(anyNode, anyServer)
)

var gameFaults = map[string]gameFault{
	"power":       {inject: (*gameday).cutPower, targets: anyMachine, weight: 6, isNamed: true},
	"unplug":      {inject: (*gameday).unplug, targets: anyMachine, weight: 3, isNamed: true},
	"hang-disk":   {inject: (*gameday).hangDisk, targets: anyMachine, weight: 4, isNamed: true},
	"fill":        {inject: (*gameday).fill, targets: anyMachine, weight: 2},
	"blackout":    {inject: (*gameday).cutAllPower, targets: []string{"all"}, weight: 1, scope: allMachines},
	"servers-off": {inject: (*gameday).stopServers, targets: []string{"all"}, weight: 1, scope: allServers},
	"s3-outage":   {inject: (*gameday).breakS3, targets: []string{"s3"}, weight: 1, scope: backupStore},

	"kill":             {inject: killPart(""), targets: anyMachine, weight: 3},
	"kill-agent":       {inject: killPart("agent"), targets: anyNode, weight: 2},
	"kill-containerd":  {inject: killPart("containerd"), targets: anyNode, weight: 2},
	"kill-edge":        {inject: killPart("edge"), targets: anyNode, weight: 1},
	"pause":            {inject: pausePart(""), targets: anyServer, weight: 2, isNamed: true},
	"pause-agent":      {inject: pausePart("agent"), targets: anyNode, weight: 1, isNamed: true},
	"pause-containerd": {inject: pausePart("containerd"), targets: anyNode, weight: 1, isNamed: true},

	"cut-from-servers": {inject: dropBetween(gameServers, "", true), targets: anyMachine, weight: 3, isNamed: true},
	"cut-from-nodes":   {inject: dropBetween(gameNodes, "", true), targets: anyMachine, weight: 3, isNamed: true},
	"cut-from-s1":      {inject: dropBetween([]string{"s1"}, "", true), targets: anyMachine, weight: 2},
	"deaf-to-servers":  {inject: dropBetween(gameServers, "", false), targets: anyMachine, weight: 2, isNamed: true},
	"lossy": {
		inject:  dropBetween(slices.Concat(gameServers, gameNodes), "numgen random mod 4 == 0", true),
		targets: anyMachine,
		weight:  2,
	},
}

// namingTime is how long status may take to name a fault.
const namingTime = 60 * time.Second

// runFault injects a fault. If it is the only one and lasts, status must name its machine.
func (g *gameday) runFault(t *testing.T, item burstItem) {
	fault := gameFaults[item.name]
	machine := g.resolveTarget(t, item.target)

	end := g.timeline.begin(disturbance{name: item.name, machine: machine, scope: fault.scope})
	defer end()

	fault.inject(g, t, machine, func() {
		began := time.Now()
		defer func() { time.Sleep(time.Duration(item.seconds)*time.Second - time.Since(began)) }()

		t.Logf("has begun at %s", machine)

		if !fault.isNamed || time.Duration(item.seconds)*time.Second < namingTime {
			return
		}

		for time.Since(began) < namingTime {
			if time.Sleep(3 * time.Second); slices.Contains(g.listBlamedMachines(t), machine) {
				t.Logf("status names %s after %.0f s", machine, time.Since(began).Seconds())
				return
			}
		}

		// A drained node may be off without being a problem.
		if during := g.timeline.since(began); during.isOneMachine() && !during.hasMaintenance() {
			t.Errorf("status has not named %s for %s:\n%s", machine, namingTime, g.try("status"))
		}
	})
}

// resolveTarget returns the machine that has a role now: leader, busiest (the server with the most watches), the node of
// an app, or primary (that of the database). Without an answer of the cluster, it takes the first machine of the kind.
func (g *gameday) resolveTarget(t *testing.T, target string) string {
	switch target {
	case "leader":
		for _, s := range tryList(t, g.cluster, api.Servers) {
			if s.Status.Role == api.ServerLeader {
				return s.Meta.Name
			}
		}

		return "s1"
	case "busiest":
		return slices.MaxFunc(gameServers, func(a, b string) int { return g.countWatches(t, a) - g.countWatches(t, b) })
	case "ledger", "notes", "single", "primary":
		pods := slices.DeleteFunc(tryList(t, g.cluster, api.Pods), func(p *api.Pod) bool { return p.Spec.Node == "" })
		if primary := api.FindPrimary(pods); target == "primary" && primary != nil {
			return primary.Spec.Node
		}

		if i := slices.IndexFunc(pods, func(p *api.Pod) bool { return p.Spec.App == target }); i >= 0 {
			return pods[i].Spec.Node
		}

		return "w1"
	}

	return target
}

// tryList returns the objects of all namespaces, or none if the cluster does not answer.
func tryList[O api.Any](t *testing.T, c *cluster, kind *api.Kind[O]) []O {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()

	cl := c.newClient(t, 0)
	defer cl.Close()

	all, _, _ := client.Of(cl, kind).List(ctx, "", nil)

	return all
}

var watchesRE = regexp.MustCompile(`(?m)^clusterd_watches (\d+)`)

func (g *gameday) countWatches(t *testing.T, server string) (count int) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()

	cl := g.newClient(t, slices.Index(gameServers, server))
	defer cl.Close()

	resp, err := cl.Do(ctx, client.Request{Method: http.MethodGet, Path: "/metrics"})
	if err != nil {
		return 0
	}
	defer resp.Body.Close()

	metrics, _ := io.ReadAll(resp.Body) // a part may be enough
	if match := watchesRE.FindSubmatch(metrics); match != nil {
		count, _ = strconv.Atoi(string(match[1]))
	}

	return count
}

func getMachineKind(machine string) string {
	if isServer(machine) {
		return "server"
	}

	return "node"
}

// getDisk returns the image of a machine's disk, and where it is mounted.
func (g *gameday) getDisk(machine string) (image, point string) {
	if isServer(machine) {
		return g.serverDisks[machine], g.disk(machine)
	}

	return g.disks[machine], g.mountPoint(machine)
}

// findProcesses returns the processes of a part of a node, or with "" the daemon that systemd would start.
func (g *gameday) findProcesses(t *testing.T, machine, part string) []int {
	switch {
	case isServer(machine):
		return processes(t, "clusterd server ", "/"+g.name+"/"+machine+" ")
	case part == "":
		return g.supervisors(t, machine)
	case part == "edge": // it is no child of the supervisor
		return processes(t, "nodeagent edge", "/"+g.name+"/"+machine+"/")
	}

	return g.findParts(t, machine, part)
}

// start starts a machine's daemon with the installed version, as systemd would.
func (g *gameday) start(t *testing.T, machine string) {
	version := installedVersion
	if installed, err := os.ReadFile(filepath.Join(g.packages, machine, "version")); err == nil {
		version = strings.TrimSpace(string(installed))
	}

	installed := &cluster{name: g.name, bin: filepath.Join(g.packages, version), env: g.env}

	// The command also fails if the daemon runs, but does not get ready because of another fault.
	testkit.EventuallyNoError(t, machine+" runs", func() error {
		out := installed.try("dev", getMachineKind(machine), "start", machine, "--name", g.name)
		if len(g.findProcesses(t, machine, "")) == 0 {
			return fmt.Errorf("got %s", out)
		}

		return nil
	})
}

func (g *gameday) setLink(machine, state string) {
	g.try("dev", "link", machine, state, "--name", g.name)
}

// turnOff disconnects a machine first, so that nobody sees how its programs fail without their disk.
func (g *gameday) turnOff(t *testing.T, machine string) {
	image, point := g.getDisk(machine)

	g.setLink(machine, "down")
	cutPower(t, image, point)
	g.must(t, "dev", getMachineKind(machine), "stop", machine, "--name", g.name)
	remountDisk(t, image, point)
}

func (g *gameday) turnOn(t *testing.T, machine string) {
	if isServer(machine) { // the start of a node connects it
		g.setLink(machine, "up")
	}

	g.start(t, machine)
}

// lock waits until no other fault uses the disks or the daemons of some machines.
func (g *gameday) lock(machines ...string) (unlock func()) {
	for _, machine := range machines {
		g.machines[machine].Lock()
	}

	return func() {
		for _, machine := range machines {
			g.machines[machine].Unlock()
		}
	}
}

// forEachAtOnce runs a subtest for each machine at the same time.
func forEachAtOnce(t *testing.T, machines []string, do func(t *testing.T, machine string)) {
	var all sync.WaitGroup
	defer all.Wait()

	for _, machine := range machines {
		all.Go(func() { t.Run(machine, func(t *testing.T) { do(t, machine) }) })
	}
}

func (g *gameday) cutPower(t *testing.T, machine string, last func()) {
	defer g.lock(machine)()

	g.turnOff(t, machine)
	last()
	g.turnOn(t, machine)
}

func (g *gameday) cutAllPower(t *testing.T, _ string, last func()) {
	machines := slices.Concat(gameServers, gameNodes)
	defer g.lock(machines...)()

	forEachAtOnce(t, machines, g.turnOff)
	last()
	forEachAtOnce(t, machines, g.turnOn)
}

func (g *gameday) stopServers(t *testing.T, _ string, last func()) {
	defer g.lock(gameServers...)()

	forEachAtOnce(t, gameServers, g.turnOff)
	last()
	forEachAtOnce(t, gameServers, g.turnOn)
}

func (g *gameday) unplug(_ *testing.T, machine string, last func()) {
	defer g.lock(machine)()

	g.setLink(machine, "down")
	last()
	g.setLink(machine, "up")
}

func (g *gameday) hangDisk(t *testing.T, machine string, last func()) {
	defer g.lock(machine)()

	_, point := g.getDisk(machine)

	// Without its own disk, this would freeze a file system of the machine that runs the test.
	runProgram(t, "mountpoint", point)
	runProgram(t, "fsfreeze", "--freeze", point)

	defer runProgram(t, "fsfreeze", "--unfreeze", point)

	last()
}

func (g *gameday) fill(t *testing.T, machine string, last func()) {
	defer g.lock(machine)()

	g.fillDisk(t, machine)
	last()
	g.freeDisk(t, machine)

	if len(g.findProcesses(t, machine, "")) == 0 { // a server exits on a full disk (decision 62)
		g.start(t, machine)
	}
}

func (g *gameday) breakS3(_ *testing.T, _ string, last func()) {
	g.s3.SetFault(s3test.Down)
	last()
	g.s3.SetFault(nil)
}

// killPart returns the fault that kills a process of findProcesses. Its parent starts it again at once.
func killPart(part string) func(*gameday, *testing.T, string, func()) {
	return func(g *gameday, t *testing.T, machine string, _ func()) {
		defer g.lock(machine)()

		endProcesses(t, syscall.SIGKILL, g.findProcesses(t, machine, part)...)

		if part == "" {
			g.start(t, machine)
		}
	}
}

// pausePart returns the fault that stops a process of findProcesses.
func pausePart(part string) func(*gameday, *testing.T, string, func()) {
	return func(g *gameday, t *testing.T, machine string, last func()) {
		pids := g.findProcesses(t, machine, part)

		signalAll(pids, syscall.SIGSTOP)
		defer signalAll(pids, syscall.SIGCONT)

		last()
	}
}

// dropBetween returns the fault in which a machine drops the packets of others that match an expression of nft. With
// isMutual, the others drop its packets, too.
func dropBetween(others []string, match string, isMutual bool) func(*gameday, *testing.T, string, func()) {
	return func(g *gameday, t *testing.T, machine string, last func()) {
		table := fmt.Sprint("fault", g.serial.Add(1))

		// With plain routes, the packets of pods do not have the address of their node.
		sources := maps.Clone(g.addresses)
		for _, n := range tryList(t, g.cluster, api.Nodes) {
			sources[n.Meta.Name] += ", " + n.Effective.Subnet
		}

		nft := func(at, command string) error {
			netns := "--net=" + filepath.Join("/run/clusterd/dev", g.name, "netns", at)
			return exec.Command("nsenter", netns, "nft", command).Run()
		}

		drop := func(at, from string) {
			chain := fmt.Sprintf(
				"type filter hook prerouting priority -400; ip saddr { %s } %s drop;",
				sources[from],
				match,
			)

			if err := nft(at, fmt.Sprintf("table ip %s { chain c { %s }; }", table, chain)); err != nil {
				t.Logf("%s drops no packets of %s, and may be off: %v", at, from, err)
			}

			t.Cleanup(func() { _ = nft(at, "delete table ip "+table) }) // a power cut may have removed it
		}

		for _, other := range others {
			if other != machine {
				drop(machine, other)
			}

			if other != machine && isMutual {
				drop(other, machine)
			}
		}

		last()
	}
}
