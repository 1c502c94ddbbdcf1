//go:build linux

// Command peers measures clusterd beside Kubernetes and bare containerd, and prints a Markdown table.
// Run it with `make bench-peers`. docs/guides/benchmarks.md describes the method.
//
// Invariants:
//   - All systems run on the same kind of machine, and one piece of code starts and ends each measurement.
//   - Only one cluster runs at a time.
//   - No packet leaves this machine, and none of its settings changes.
//   - All processes end with this program, even if it is killed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// config has the settings of a run.
type config struct {
	bin           string // directory with the programs of clusterd
	kubernetes    string // directory with the programs of Kubernetes
	images        string // directory with the archives of nginx
	logs          string
	data          string // parent of the directories of the machines
	terraform     string
	rounds        int
	rows          string
	only          []system // empty for all
	apps          int      // in the row release
	watchingNodes int      // in the row release
	settle        time.Duration
}

func main() {
	// The program also starts itself as the first process of each machine.
	if len(os.Args) == 2 && os.Args[1] == initCommand {
		exit(runInit())
	}

	var cfg config
	flag.StringVar(&cfg.bin, "bin", "bin", "directory with the programs of clusterd")
	flag.StringVar(&cfg.kubernetes, "kubernetes", "", "directory with the programs of Kubernetes")
	flag.StringVar(&cfg.images, "images", ".cache/images", "directory with the example images")
	flag.StringVar(&cfg.logs, "logs", ".cache/test-results/peers", "directory for the logs of the clusters")
	flag.StringVar(&cfg.data, "data", "/var/tmp", "directory on a disk, for the data of the clusters")
	flag.StringVar(&cfg.terraform, "terraform", "terraform", "Terraform or OpenTofu")
	flag.IntVar(&cfg.rounds, "rounds", 5, "how often each row is measured")
	flag.StringVar(&cfg.rows, "rows", "", "rows to measure, separated by commas; the default is all")
	flag.Func("only", "a column to measure, such as clusterd; repeatable, and the default is all", cfg.addSystem)
	flag.IntVar(&cfg.apps, "apps", 500, "apps in the row release")
	flag.IntVar(&cfg.watchingNodes, "nodes", 200, "simulated nodes in the row release")
	flag.DurationVar(&cfg.settle, "settle", 30*time.Second, "longest wait for a quiet machine before a measurement")
	flag.Parse()

	exit(cfg.run())
}

func (cfg *config) addSystem(name string) error {
	if !slices.Contains(systems, system(name)) {
		return fmt.Errorf("must be one of %q", systems)
	}

	cfg.only = append(cfg.only, system(name))

	return nil
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "Error: "+err.Error())
		os.Exit(1)
	}

	os.Exit(0)
}

func (cfg config) run() error {
	selected, err := selectMeasurements(cfg.rows)
	if err != nil {
		return err
	}

	if err := cfg.check(selected); err != nil {
		return err
	}

	for _, dir := range []*string{&cfg.bin, &cfg.kubernetes, &cfg.logs, &cfg.data} {
		if *dir, err = filepath.Abs(*dir); err != nil {
			return err
		}
	}

	// This restarts the program in its own namespaces, so that nothing outlasts it.
	testkit.Isolate()

	// With more processors, each request and poll also wakes a thread that finds no work.
	runtime.GOMAXPROCS(1)

	// Ctrl-C also ends the reader of a pipe. The next line of output must not end the cleanup.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()

	versions, err := cfg.describeVersions(ctx)
	if err != nil {
		return err
	}

	var all results
	err = cfg.runRounds(ctx, selected, &all)

	fmt.Printf("%s\n%s\n%s", all.formatTable(), all.formatNotes(cfg.rounds), versions)

	return err
}

// runRounds gives each system a trial in each round. A failed trial does not end the others.
func (cfg config) runRounds(ctx context.Context, selected []measurement, all *results) error {
	var failures []error

	for round := range cfg.rounds {
		for _, system := range orderSystems(round) {
			if len(cfg.only) > 0 && !slices.Contains(cfg.only, system) {
				continue
			}

			t := &trial{config: cfg, system: system, round: round + 1, results: all}

			if err := t.run(ctx, selected); err != nil {
				t.printf("failed: %s", err)
				failures = append(failures, fmt.Errorf("round %d, %s: %w", t.round, system, err))
			}

			if ctx.Err() != nil {
				return errors.Join(failures...)
			}
		}
	}

	return errors.Join(failures...)
}

// system is a column of the table.
type system string

const (
	clusterd       system = "clusterd"
	kubernetes     system = "Kubernetes"
	tuned          system = "tuned Kubernetes"
	bareContainerd system = "bare containerd"
)

var systems = []system{clusterd, kubernetes, tuned, bareContainerd}

// orderSystems returns the systems in the order of a round. Each round begins with another one.
func orderSystems(round int) []system {
	first := round % len(systems)
	return slices.Concat(systems[first:], systems[:first])
}
