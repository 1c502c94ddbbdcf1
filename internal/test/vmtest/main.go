// Command vmtest tests clusterd's packages on the platform of the installation guide: Debian
// 12 with systemd, cgroup v2, AppArmor and shared mounts. It boots an emulated virtual
// machine, follows the guide there, and prints a line for each check. Run it with `make
// test-vm PART=release`, which builds what it needs. The tests of this package cover clusterd install and
// the guide Your own code.
//
// To work on a check, keep the machine and repeat single steps:
//
//	go run ./internal/test/vmtest -keep -run 'install|first app'
//	go run ./internal/test/vmtest -keep -run 'limits'
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"syscall"
	"time"
)

// steps are executed in this order. Each step depends on the previous ones.
var steps = []struct {
	name string
	do   func(*suite) error
}{
	{"install", (*suite).install},
	{"first app", (*suite).testFirstApp},
	{"mirror", (*suite).testMirror},
	{"limits", (*suite).testLimits},
	{"pressure", (*suite).testPressure},
	{"containers", (*suite).testContainers},
	{"user namespaces", (*suite).testUserNamespaces},
	{"host mounts", (*suite).testHostMounts},
	{"tracking", (*suite).testTracking},
	{"storage", (*suite).testStorage},
	{"csi", (*suite).testCSI},
	{"tunnels", (*suite).testTunnels},
	{"closed network", (*suite).testClosedNetwork},
	{"neighbours", (*suite).testNeighbours},
	{"network", (*suite).testNetwork},
	{"firewall", (*suite).testFirewall},
	{"networkd", (*suite).testNetworkd},
	{"agent restart", (*suite).testAgentRestart},
	{"late address", (*suite).testLateAddress},
	{"upgrade", (*suite).testUpgrade},
	{"upgrade command", (*suite).testUpgradeCommand},
	{"reboot", (*suite).testReboot},
	{"reboot command", (*suite).testRebootCommand},
	{"power cut", (*suite).testPowerCut},
	{"cri", (*suite).testCRI},
	{"docker", (*suite).testDocker},
	{"removal", (*suite).testRemoval},
	{"cloud-init", (*suite).testCloudInit},
}

// options are the flags of the command.
type options struct {
	dir     string
	only    *regexp.Regexp // the steps to run
	keep    bool
	tofu    string // the program OpenTofu
	timeout time.Duration
}

func main() {
	dir := flag.String("dir", ".cache/vm", "directory of the disk image and the machine")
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
			dir:     *dir,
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

	dir, err := filepath.Abs(opts.dir)
	if err != nil {
		return 0, err
	}

	s := &suite{
		ctx:     ctx,
		timeout: opts.timeout,
		machine: &machine{image: dir, dir: filepath.Join(dir, "s1"), tofu: opts.tofu},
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
		if !opts.only.MatchString(step.name) {
			continue
		}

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
