//go:build linux

// Command sim measures a cluster at scale: real clusterd servers with etcd on disk, and
// simulated nodes in separate processes, connected by TCP. It prints the results in Go's
// benchmark format. Run it with `make sim`.
//
// Invariants:
//   - All measured requests use the API over TLS.
//   - All processes end with this program, and nothing needs root.
//   - Each duration is reported with the CPU time, because durations depend on the load of
//     the machine.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

// sizes are the parameters of the measurements.
type sizes struct {
	bin       string
	log       string
	servers   int
	nodes     int
	pods      int
	replicas  int // per app
	processes int
	runNodes  int // nodes that run their pods
	runPods   int
	proxied   int // nodes in the measurement of services
	rate      int // requests per second
	steady    time.Duration
	timeout   time.Duration
}

func main() {
	var s sizes
	flag.StringVar(&s.bin, "bin", "bin", "directory of clusterd and nodeagent")
	flag.StringVar(&s.log, "log", "", "directory for logs and data; the default is a temporary directory")
	flag.IntVar(&s.servers, "servers", 1,
		"number of servers; CPU time is the sum of all servers, memory is that of the first")
	flag.IntVar(&s.nodes, "nodes", 1000, "simulated nodes that do not run their pods")
	flag.IntVar(&s.pods, "pods", 10_000, "pods to schedule to these nodes")
	flag.IntVar(&s.runNodes, "run-nodes", 300, "simulated nodes that run their pods")
	flag.IntVar(&s.runPods, "run-pods", 3000, "pods to run on these nodes")
	flag.IntVar(&s.replicas, "replicas", 100, "pods per app")
	flag.IntVar(&s.processes, "processes", 2, "number of processes for the simulated nodes")
	flag.IntVar(&s.proxied, "proxied", 100,
		"simulated nodes with a service proxy, to measure how fast changes reach all of them")
	flag.IntVar(&s.rate, "rate", 200, "API requests per second")
	flag.DurationVar(&s.steady, "steady", 20*time.Second, "how long to measure an idle cluster")
	flag.DurationVar(&s.timeout, "timeout", 10*time.Minute, "timeout of each step")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if err := s.run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "Error: "+err.Error())
		os.Exit(1)
	}
}

func (s sizes) run(ctx context.Context) error {
	fmt.Printf("goos: %s\ngoarch: %s\n", runtime.GOOS, runtime.GOARCH)
	fmt.Println("pkg: github.com/clusterd/terraform-provider-clusterd/internal/test/sim")
	fmt.Printf("servers: %d\n# load at the start: %s\n", s.servers, readLoad())

	for _, part := range []struct {
		name    string
		nodes   int
		measure func(context.Context, *cluster) error
	}{
		{"services", s.proxied, s.measureServices},
		{"run", s.runNodes, s.measureRunning},
		{"bind", s.nodes, s.measureBinding},
	} {
		if part.nodes == 0 {
			continue
		}

		if err := s.withCluster(ctx, part.measure); err != nil {
			return fmt.Errorf("%s: %w", part.name, err)
		}
	}

	fmt.Printf("# load at the end: %s\n", readLoad())

	return nil
}

// withCluster runs f with a new cluster.
func (s sizes) withCluster(ctx context.Context, f func(context.Context, *cluster) error) error {
	c, err := start(ctx, s)
	if err != nil {
		return err
	}
	defer c.stop()

	return f(ctx, c)
}

// measureServices measures an idle server, and how long it takes until every node's proxy has
// applied a change of a service.
func (s sizes) measureServices(ctx context.Context, c *cluster) error {
	if err := s.measureIdle(ctx, "Idle", c, c.server); err != nil {
		return err
	}

	if err := c.startNodes(ctx, s.proxied, 1, "--proxy=true"); err != nil {
		return err
	}

	return s.measureChanges(ctx, c)
}

// measureRunning measures nodes that run their pods.
func (s sizes) measureRunning(ctx context.Context, c *cluster) error {
	if err := s.measureJoin(ctx, c, s.runNodes); err != nil {
		return err
	}

	all := append([]*process{c.server}, c.hollows...)
	if err := s.measureIdle(ctx, fmt.Sprintf("Steady/nodes=%d", s.runNodes), c, all...); err != nil {
		return err
	}

	if err := s.measurePods(ctx, c, "Running", s.runNodes, s.runPods); err != nil {
		return err
	}

	return s.measureIdle(ctx, fmt.Sprintf("Steady/nodes=%d/pods=%d", s.runNodes, s.runPods), c, all...)
}

// measureBinding measures the control plane without running pods, and the API at that size.
func (s sizes) measureBinding(ctx context.Context, c *cluster) error {
	if err := s.measureJoin(ctx, c, s.nodes, "--idle"); err != nil {
		return err
	}

	if err := s.measurePods(ctx, c, "Bound", s.nodes, s.pods); err != nil {
		return err
	}

	err := s.measureIdle(ctx, fmt.Sprintf("Bound/steady/nodes=%d/pods=%d", s.nodes, s.pods), c, c.server)
	if err != nil {
		return err
	}

	if err := s.measureRequests(ctx, c); err != nil || s.servers > 1 {
		return err // there is no cold start with several servers, because the others continue
	}

	if err := s.measureReconnect(ctx, c); err != nil {
		return err
	}

	return s.measureColdStart(ctx, c)
}

// measureJoin measures how long nodes take to join, and how much memory they need.
func (s sizes) measureJoin(ctx context.Context, c *cluster, nodes int, args ...string) error {
	before := c.server.readMemory()

	took, err := measureTime(func() error {
		return c.startNodes(ctx, nodes, s.processes, append(args, "--proxy=false")...)
	})
	if err != nil {
		return err
	}

	hollow := 0.0
	for _, p := range c.hollows {
		hollow += p.readMemory()
	}

	report(fmt.Sprintf("Join/nodes=%d", nodes), nodes, took,
		value{hollow * 1000 / float64(nodes), "KB/hollow-node"},
		value{(c.server.readMemory() - before) * 1000 / float64(nodes), "server-KB/node"})

	return nil
}
