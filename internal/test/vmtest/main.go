// Command vmtest tests clusterd's packages on the platform of the installation guide: Debian
// 12 with systemd, cgroup v2, AppArmor and shared mounts. It boots an emulated virtual
// machine, follows the guide there, and prints a line for each check. Run it with `make
// test-vm PART=pods`, which builds what it needs. With ARCH=arm64, the machine has that CPU. The tests of
// this package cover clusterd install, a cluster with both architectures, and the guide Your own code.
//
// To work on a check, keep the machine and repeat single steps:
//
//	go run ./internal/test/vmtest -part pods -keep -run 'install|first app'
//	go run ./internal/test/vmtest -part pods -keep -run 'limits'
package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"syscall"
	"time"
)

// A step is a group of checks. It depends on the previous steps of its part.
type step struct {
	name string
	do   func(*suite) error
}

// installSteps begin each part.
var installSteps = []step{
	{"install", (*suite).install},
	{"first app", (*suite).testFirstApp},
}

// networkSteps leave all features of the network and a saved firewall, which later steps must keep working.
var networkSteps = []step{
	{"network", (*suite).testNetwork},
	{"firewall", (*suite).testFirewall},
}

// parts has the steps of each part of `make test-vm`. Each part gets a new machine.
var parts = map[string][]step{
	"pods": slices.Concat(installSteps, []step{
		{"mirror", ifNative((*suite).testMirror)},
		{"limits", (*suite).testLimits},
		{"pressure", (*suite).testPressure},
		{"containers", (*suite).testContainers},
		{"user namespaces", (*suite).testUserNamespaces},
		{"host mounts", (*suite).testHostMounts},
		{"tunnels", (*suite).testTunnels},
		{"closed network", (*suite).testClosedNetwork},
		{"neighbours", (*suite).testNeighbours},
	}),
	"storage": slices.Concat(installSteps, []step{
		{"tracking", (*suite).testTracking},
		{"storage", (*suite).testStorage},
		{"csi", (*suite).testCSI},
	}),
	"restarts": slices.Concat(installSteps, networkSteps, []step{
		{"networkd", (*suite).testNetworkd},
		{"agent restart", (*suite).testAgentRestart},
		{"late address", (*suite).testLateAddress},
		{"reboot", (*suite).testReboot},
		{"reboot command", (*suite).testRebootCommand},
		{"power cut", (*suite).testPowerCut},
	}),
	"cri": slices.Concat(installSteps, networkSteps, []step{
		{"cri", (*suite).testCRI},
	}),
	"docker": slices.Concat(installSteps, networkSteps, []step{
		{"docker", (*suite).testDocker},
	}),
	"upgrades": slices.Concat(installSteps, networkSteps, []step{
		{"upgrade", (*suite).testUpgrade},
		{"upgrade command", ifNative((*suite).testUpgradeCommand)},
	}),
	"removal": slices.Concat(installSteps, networkSteps, []step{
		{"removal", (*suite).testRemoval},
		{"cloud-init", ifNative((*suite).testCloudInit)},
	}),
}

// options are the flags of the command.
type options struct {
	arch    string
	part    string
	only    *regexp.Regexp // the steps to run
	keep    bool
	tofu    string // the program OpenTofu
	timeout time.Duration
}

func main() {
	arch := flag.String("arch", runtime.GOARCH, "CPU architecture of the machine: amd64 or arm64")
	part := flag.String("part", "", "the part to run")
	only := flag.String("run", "", "run only the steps that match this regular expression")
	keep := flag.Bool("keep", false, "keep the machine at the end, and use it again if it exists")
	timeout := flag.Duration("timeout", defaultTimeout, "how long a check is repeated before it fails")
	tofu := flag.String("tofu", "tofu", "the program OpenTofu, which the machine gets")
	serve := flag.Bool("serve", false, "serve the site of the release; only the machine uses this flag")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var failed int
	var err error

	if *serve {
		err = serveSite(ctx)
	} else {
		failed, err = run(ctx, options{
			arch:    *arch,
			part:    *part,
			only:    regexp.MustCompile(*only),
			keep:    *keep,
			tofu:    *tofu,
			timeout: *timeout,
		})
	}

	if err != nil {
		fmt.Fprintln(os.Stderr, "vmtest:", err)
	}

	if failed > 0 || err != nil {
		stop()
		os.Exit(1)
	}
}

// run executes the steps, and returns the number of failed checks.
func run(ctx context.Context, opts options) (failed int, err error) {
	began := time.Now()

	steps, ok := parts[opts.part]
	if !ok {
		return 0, fmt.Errorf("-part is %q: choose one of %v", opts.part, slices.Sorted(maps.Keys(parts)))
	}

	steps = slices.DeleteFunc(steps, func(s step) bool { return !opts.only.MatchString(s.name) })
	if len(steps) == 0 {
		return 0, fmt.Errorf("-run %q matches no step of the part %s: see parts in main.go", opts.only, opts.part)
	}

	if _, ok := architectures[opts.arch]; !ok {
		return 0, fmt.Errorf("-arch is %q: choose one of %v", opts.arch, slices.Sorted(maps.Keys(architectures)))
	}

	dir, err := filepath.Abs(filepath.Join(cacheDir, opts.arch, "s1"))
	if err != nil {
		return 0, err
	}

	s := &suite{
		ctx:     ctx,
		timeout: opts.timeout,
		machine: &machine{arch: opts.arch, system: "bookworm", dir: dir, tofu: opts.tofu},
	}
	if !opts.keep {
		defer s.machine.remove()
	}

	if !opts.keep || !s.machine.isRunning() {
		if err := s.machine.create(ctx); err != nil {
			return 0, err
		}

		fmt.Printf("      the machine has booted (%s)\n", time.Since(began).Round(time.Second))
	}

	for _, step := range steps {
		fmt.Println(step.name)

		if err := step.do(s); err != nil {
			s.fail("the step can continue", err) // the text names the check that has failed
		}

		if ctx.Err() != nil {
			break
		}
	}

	fmt.Printf("%d passed, %d failed in %s\n", s.passed, s.failed, time.Since(began).Round(time.Second))

	return s.failed, ctx.Err()
}
