//go:build linux

// Command sim measures a large, busy cluster: real clusterd servers with etcd on disk, simulated nodes in separate
// processes, and complete apps. It prints medians in Go's benchmark format. Run it with `make sim`.
// docs/guides/benchmarks.md describes the method.
//
// Invariants:
//   - All requests use the public API over TLS, so it can measure other builds.
//   - Load starts on schedule, even if earlier requests have not ended. A slow server does not get less of it.
//   - Servers and simulated nodes end with this program. Only the phase node needs root.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// config has the settings of a run.
type config struct {
	bin      string
	log      string
	profiles string
	phases   []string

	servers   int
	nodes     int
	processes int
	apps      int
	baseApps  int

	rounds   int
	releases int
	rate     float64 // releases per second
	idle     time.Duration
	window   time.Duration
	timeout  time.Duration
}

// phase is a measurement on the filled cluster.
type phase struct {
	name    string
	measure func(*cluster, context.Context) error
}

// phases are in the order of a run. node is the last, because its firewall also handles the packets of the others.
var phases = []phase{
	{"release", (*cluster).measureReleases},
	{"busy", (*cluster).measureBusy},
	{"restart", (*cluster).measureRestart},
	{"node", (*cluster).measureRealNode},
}

func main() {
	var cfg config
	flag.StringVar(&cfg.bin, "bin", "bin", "directory of clusterd and nodeagent")
	flag.StringVar(&cfg.log, "log", "", "directory on a disk that keeps logs and data; the default is a temporary one")
	flag.StringVar(&cfg.profiles, "profiles", "", "directory for CPU and heap profiles of the first server, by phase")
	flag.IntVar(&cfg.servers, "servers", 1,
		"number of servers; CPU time is the sum of all servers, memory is that of the first")
	flag.IntVar(&cfg.nodes, "nodes", 1000, "simulated nodes")
	flag.IntVar(&cfg.processes, "processes", 2, "number of processes for the simulated nodes")
	flag.IntVar(&cfg.apps, "apps", 3000, "complete apps of two pods")
	flag.IntVar(&cfg.baseApps, "base-apps", 100, "apps with which the phase release runs first; 0 skips that")
	flag.IntVar(&cfg.rounds, "rounds", 3, "how often each phase is measured")
	flag.IntVar(&cfg.releases, "releases", 4, "releases in a round of the phase release")
	flag.Float64Var(&cfg.rate, "rate", 2, "releases per second in the phase busy")
	flag.DurationVar(&cfg.idle, "idle", 15*time.Second, "idle time in a round of the phase release")
	flag.DurationVar(&cfg.window, "window", time.Minute, "how long a round of busy or node starts releases")
	flag.DurationVar(&cfg.timeout, "timeout", 5*time.Minute, "timeout of each wait")

	selected := flag.String("phases", "release,busy,restart", "any of release, busy, restart and node")
	flag.Parse()
	cfg.phases = strings.Split(*selected, ",")

	if err := cfg.run(); err != nil {
		fmt.Fprintln(os.Stderr, "Error: "+err.Error())
		os.Exit(1)
	}
}

func (cfg config) check() error {
	for _, name := range cfg.phases {
		if !slices.ContainsFunc(phases, func(p phase) bool { return p.name == name }) {
			return fmt.Errorf("-phases must have names from release,busy,restart,node, got %q", name)
		}
	}

	if min(cfg.apps, cfg.rounds, cfg.releases, cfg.processes) < 1 || cfg.rate <= 0 {
		return errors.New("-apps, -rounds, -releases, -processes and -rate must be positive")
	}

	if err := testkit.Root(); err != nil && slices.Contains(cfg.phases, "node") {
		return fmt.Errorf("the phase node %w", err)
	}

	return nil
}

func (cfg config) run() error {
	if err := cfg.check(); err != nil {
		return err
	}

	if slices.Contains(cfg.phases, "node") {
		testkit.Isolate() // a real node changes routes and the firewall
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	fmt.Printf("goos: %s\ngoarch: %s\n", runtime.GOOS, runtime.GOARCH)
	fmt.Println("pkg: github.com/clusterd/terraform-provider-clusterd/internal/test/sim")
	fmt.Printf("servers: %d\n# load at the start: %s\n", cfg.servers, readLoad())

	c, err := start(ctx, cfg)
	if err != nil {
		return err
	}
	defer c.stop()

	stopWatching := runInBackground(ctx, c.view.listWatchers(c.client)...)
	defer stopWatching()

	for _, step := range cfg.listSteps() {
		fmt.Printf("# %s begins at %s\n", step.name, time.Now().Format(time.TimeOnly))

		if err := c.runProfiled(ctx, step); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}

	return nil
}

// listSteps returns the selected phases, after those that build the cluster.
func (cfg config) listSteps() []phase {
	fillTo := func(apps int) func(*cluster, context.Context) error {
		return func(c *cluster, ctx context.Context) error { return c.measureFill(ctx, apps) }
	}

	steps := []phase{{"join", (*cluster).measureJoin}}

	// Releases are first measured with few apps, to show how their cost grows with the cluster.
	if slices.Contains(cfg.phases, "release") && cfg.baseApps > 0 && cfg.baseApps < cfg.apps {
		steps = append(steps,
			phase{"base-fill", fillTo(cfg.baseApps)}, phase{"base-release", (*cluster).measureReleases})
	}

	steps = append(steps, phase{"fill", fillTo(cfg.apps)})

	for _, p := range phases {
		if slices.Contains(cfg.phases, p.name) {
			steps = append(steps, p)
		}
	}

	return steps
}

// runInBackground starts tasks. The returned function ends their context, and waits for them.
func runInBackground(ctx context.Context, tasks ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)

	var running sync.WaitGroup
	for _, task := range tasks {
		running.Go(func() { task(ctx) })
	}

	return func() {
		cancel()
		running.Wait()
	}
}
