//go:build long && linux

package main

import (
	"bufio"
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/debversion"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/disktest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

var (
	keep = flag.Bool("keep", false, "keep the machines and builds of a test, and use them again if they exist")
	arch = flag.String("arch", runtime.GOARCH, "CPU architecture of the machines of TestInstall")
)

// The versions of two commits before the first tag. As text, the later one would sort first.
const (
	firstBuild  = "0.0.0-9-gfffffff"
	secondBuild = "0.0.0-10-g1111111"
)

// The machines as clusterd install names them.
const (
	first  = "root@10.0.1.1"
	second = "admin@10.0.1.2"
)

func TestMain(m *testing.M) {
	disktest.Main()
	testkit.Isolate()
	os.Exit(m.Run())
}

// TestInstall follows the guide Quick start with Debian 12 and Debian 13.
//
// To repeat single subtests, use -keep, and run the test in a network namespace that lasts, with
// CLUSTERD_TEST_ISOLATED=yes.
func TestInstall(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("ssh", "terraform", "curl"))

	l := newLab(t, "install", &machine{arch: *arch, system: "bookworm"}, &machine{arch: *arch, system: "trixie"})

	runInOrder(t, []subtest{
		{"problems are named before any change", l.testProblems},
		{"five commands", l.testFiveCommands},
		{"second run", l.testSecondRun},
		{"resume", l.testResume},
		{"join", l.testJoin},
		{"upgrade", l.testUpgrade},
		{"node is killed", l.testFailover},
		{"machine joins a pool", l.testPoolJoin},
		{"machine of a pool shuts down", l.testPoolShutdown},
	})
}

type subtest struct {
	name string
	do   func(*testing.T)
}

// runInOrder ends the test at the first subtest that fails, because each depends on the previous ones.
func runInOrder(t *testing.T, subtests []subtest) {
	for _, s := range subtests {
		if !t.Run(s.name, s.do) {
			t.FailNow()
		}
	}
}

// lab is a user's computer on a bridge with one or two machines.
type lab struct {
	dir    string
	cache  string // its path is short enough for the sockets of ssh
	m1, m2 *machine
	docker *installed.Docker
}

func (l *lab) path(name string) string { return filepath.Join(l.dir, name) }

func newLab(t *testing.T, name string, machines ...*machine) *lab {
	l := &lab{dir: testkit.Path(cacheDir + "/" + name), m1: machines[0], m2: machines[len(machines)-1]}
	l.cache = t.TempDir()

	for i, m := range machines {
		testkit.Require(t, testkit.Program(architectures[m.arch].qemu()))

		m.bridged = i + 1
		m.dir = l.path(m.name())
	}

	remove := func() {
		for _, m := range machines {
			m.remove()
		}

		os.RemoveAll(l.dir)
	}

	if !*keep {
		t.Cleanup(remove)
	}

	l.docker = installed.StartDocker(t, installed.DockerConfig{Flags: installed.NoDockerNetwork})

	if *keep && l.m1.isRunning() {
		return l
	}

	remove()

	// ssh reads its settings from the home of the account, whatever HOME is. The wrapper also logs its arguments.
	l.write(t, "tools/ssh", fmt.Sprintf(`#!/bin/sh
echo "$*" >>%s
PATH=${PATH#*/tools:} exec ssh -F /dev/null -o LogLevel=ERROR -o StrictHostKeyChecking=no \
	-o UserKnownHostsFile=/dev/null -i %s -i %s "$@"
`, l.path("ssh.log"), l.m1.systemFile("key"), l.m2.systemFile("key")))
	l.write(t, "home/Dockerfile", "FROM nginx:1.0\nCOPY index.html /srv/www/\n")
	l.write(t, "home/index.html", page)

	l.must(t, `ip link show lab || { ip link add lab up type bridge && ip address add 10.0.1.254/24 dev lab; }
for tap in m1 m2; do ip link show $tap || ip tuntap add $tap mode tap; ip link set $tap master lab up; done`)

	var boots errgroup.Group
	for _, m := range machines {
		boots.Go(func() error { return cmp.Or(m.resetDisk(), m.boot(t.Context())) })
	}

	defer func() { _ = boots.Wait() }() // before the cleanup after a failed build

	l.build(t, firstBuild)

	if err := boots.Wait(); err != nil {
		t.Fatal(err)
	}

	return l
}

// page is what the user's image serves.
const page = "our own code"

func (l *lab) write(t *testing.T, name, content string) {
	t.Helper()

	path := l.path(name)
	if err := cmp.Or(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o755)); err != nil {
		t.Fatal(err)
	}
}

func (l *lab) build(t *testing.T, version string) {
	t.Helper()

	for _, arch := range slices.Compact([]string{l.m1.arch, l.m2.arch}) {
		cmd := exec.CommandContext(t.Context(), "make", "packages",
			"ARCH="+arch, "GZIP_LEVEL=1", "VERSION="+version, "DIST="+l.path("dist"))
		cmd.Dir = testkit.Path(".")

		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("make packages ARCH=%s: %v\n%s", arch, err, out)
		}
	}
}

// command returns a script that runs in the user's project, with none of the developer's settings.
func (l *lab) command(t *testing.T, script string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", `PATH="$0/tools:$0/dist/bin:$PATH"; exec 2>&1; `+script, l.dir)
	cmd.Dir = l.path("home")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = []string{
		"HOME=" + cmd.Dir,
		"XDG_CACHE_HOME=" + l.cache,
		"DOCKER_HOST=unix://" + l.docker.Address,
		"TF_CLI_ARGS_apply=-auto-approve -no-color",
		"CHECKPOINT_DISABLE=1",
	}

	for _, variable := range installed.Env() {
		if strings.HasPrefix(variable, "PATH=") || strings.HasPrefix(variable, "LD_LIBRARY_PATH=") {
			cmd.Env = append(cmd.Env, variable)
		}
	}

	return cmd
}

var tokenPattern = regexp.MustCompile(`CJ1\.\w+\.\w+\.\w+|ct_[\w.-]{20,}`)

// try runs a script of the user, and logs its output as it comes.
func (l *lab) try(t *testing.T, script string) (string, error) {
	t.Helper()
	t.Log("$", script)

	var out strings.Builder

	cmd := l.command(t, script)
	cmd.Stdout = io.MultiWriter(&out, t.Output())
	err := cmd.Run()

	if arguments, _ := os.ReadFile(l.path("ssh.log")); tokenPattern.MatchString(out.String() + string(arguments)) {
		t.Error("a token is in the output, or in the arguments of ssh")
	}

	return out.String(), err
}

// must runs a script that succeeds, and prints all texts.
func (l *lab) must(t *testing.T, script string, texts ...string) string {
	t.Helper()

	out, err := l.try(t, script)
	if err != nil {
		t.Fatal(err)
	}

	for _, text := range texts {
		if !strings.Contains(out, text) {
			t.Fatalf("the output lacks %q", text)
		}
	}

	return out
}

// await repeats a script of the user until it succeeds.
func (l *lab) await(t *testing.T, script string) {
	t.Helper()

	for began := time.Now(); ; time.Sleep(time.Second) {
		out, err := l.command(t, script).Output()
		if err == nil {
			return
		}

		// After a reboot, an emulated machine starts all pods at once, and needs about ten minutes for it.
		if time.Since(began) > 2*defaultTimeout {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}
}

// runOn runs a script on a machine as root.
func runOn(t *testing.T, m *machine, script string) string {
	t.Helper()

	ctx, cancel := context.WithTimeout(t.Context(), defaultTimeout)
	defer cancel()

	out, err := m.run(ctx, "set -e\n"+script)
	if err != nil {
		t.Fatalf("%s on %s: %v", script, m.name(), err)
	}

	return out
}

// listState is a script that prints what an installation changes.
const listState = `find /etc /var/lib/dpkg/status /var/lib/clusterd/packages -type f -printf '%p %i %T@\n' || true
ls /var/lib/clusterd || true
`

// listVersions is a script that prints the installed versions of our packages.
const listVersions = "dpkg-query --show | grep -E '^(clusterd|nodeagent)'\n"

// listProcesses is a script whose output changes when a daemon restarts.
const listProcesses = "systemctl show --property InvocationID clusterd nodeagent"

// checkUnchanged fails the test if do changes the output of a script on a machine.
func checkUnchanged(t *testing.T, m *machine, script string, do func()) {
	t.Helper()

	before := runOn(t, m, script)

	do()

	if diff := gocmp.Diff(before, runOn(t, m, script)); diff != "" {
		t.Errorf("%s has changed:\n%s", m.name(), diff)
	}
}

// checkNoRequestFails runs a command that requests a page, every five seconds while do runs.
func (l *lab) checkNoRequestFails(t *testing.T, request string, do func()) {
	t.Helper()

	var out strings.Builder

	loop := l.command(t, "for i in $(seq 1000); do "+request+" >/dev/null; ! rm done 2>&- || break; sleep 5; done")
	loop.Stdout = &out

	if err := loop.Start(); err != nil {
		t.Fatal(err)
	}

	do()
	l.write(t, "home/done", "")

	if err := loop.Wait(); err != nil {
		t.Errorf("a request has failed: %v: %s", err, &out)
		l.must(t, "clusterd logs app/web --tail 100; clusterd events")
	}
}

func (l *lab) testProblems(t *testing.T) {
	refuses := func(flags string, texts ...string) {
		t.Helper()
		l.must(t, "! clusterd install "+first+" "+second+flags, append(texts, "Nothing has changed")...)
	}

	checkUnchanged(t, l.m1, listState, func() {
		checkUnchanged(t, l.m2, listState, func() {
			runOn(t, l.m2, "systemd-run --unit web busybox httpd -f -p 7443")
			runOn(t, l.m2, "until ss -ltn | grep :7443; do sleep 1; done")
			refuses("", second+": port 7443/tcp is taken by busybox")
			runOn(t, l.m2, "systemctl stop web")

			runOn(t, l.m2, `nft 'table inet test { chain in { type filter hook input priority 0
				tcp dport 7444 drop; udp dport 7949 drop; }; }'`)
			refuses("", first+": it cannot reach m2 at 10.0.1.2 on port 7444/tcp (etcd), 7949/udp (VXLAN): allow")
			runOn(t, l.m2, "nft delete table inet test")

			l.must(t, `mkdir -p other; cp ../dist/clusterd.version other
for file in ../dist/*.deb; do ln -f $file other/$(basename ${file%_*})_s390x.deb; done`)
			refuses(" --packages other", "its architecture is "+l.m1.arch, "make packages ARCH="+l.m1.arch)
			l.must(t, "rm -r other")

			l.must(t, "clusterd install --dry-run "+first+" "+second, "10.0.1.2", "two servers tolerate no failure")
		})
	})

	l.must(t, "test ! -e .config/clusterd && test ! -e .terraform.d")
}

// readGuide returns the first block in a section of the guide, for the machines of the lab.
func readGuide(t *testing.T, section string) string {
	t.Helper()

	for _, block := range guidetest.Blocks(t, testkit.Path("docs/guides/quick-start.md")) {
		if block.Section == section {
			return strings.NewReplacer(
				"root@203.0.113.1 root@203.0.113.2 root@203.0.113.3", first,
				"admin@203.0.113.4", second,
				// Let's Encrypt is out of reach.
				`["shop.example.com"]`, `["shop.test"]`+"\ntls = { issuer = \"cluster\" }",
			).Replace(block.Text)
		}
	}

	t.Fatalf("the guide has no section %q", section)

	return ""
}

// fetchPage is a script that succeeds if the first machine serves the user's page with a valid certificate.
const fetchPage = "clusterd route ca >ca.crt; curl -sS -m 30 --cacert ca.crt --resolve shop.test:443:10.0.1.1 " +
	"https://shop.test/ | grep '" + page + "'"

// readImage returns the only image of an OCI archive.
func readImage(t *testing.T, archive string) v1.Image {
	dir := t.TempDir()
	installed.Run(t, "", "tar", "-xf", archive, "-C", dir)

	index, err := layout.ImageIndexFromPath(dir)
	if err != nil {
		t.Fatal(err)
	}

	images, err := partial.FindImages(index, func(v1.Descriptor) bool { return true })
	if err != nil || len(images) != 1 {
		t.Fatalf("got %d images, %v, want one", len(images), err)
	}

	return images[0]
}

// loadBaseImage gives Docker an image such as nginx:1.0, in place of a registry.
// Debian 12's Docker reads no OCI archive.
func (l *lab) loadBaseImage(t *testing.T, image, archive string) {
	converted := filepath.Join(t.TempDir(), "docker.tar")

	tag, err := name.NewTag(image)
	if err := cmp.Or(err, tarball.WriteToFile(converted, tag, readImage(t, archive))); err != nil {
		t.Fatal(err)
	}

	l.docker.Run(t, "load", "--input", converted)
}

func (l *lab) testFiveCommands(t *testing.T) {
	l.loadBaseImage(t, "nginx:1.0", l.m1.imageArchive("nginx-1.0"))
	l.write(t, "home/main.tf", readGuide(t, "Describe your app"))

	commands := strings.Split(strings.TrimSpace(readGuide(t, "Five commands")), "\n")
	if len(commands) != 5 {
		t.Fatalf("got %d commands in the guide, want 5", len(commands))
	}

	began := time.Now()

	for _, command := range commands {
		l.must(t, command)
		t.Logf("after %s", time.Since(began).Round(time.Second))
	}

	l.must(t, fetchPage)
	t.Logf("from the bare machine to an HTTPS answer: %s", time.Since(began).Round(time.Second))

	l.write(t, "home/index.html", page+", second release")
	l.must(t, commands[1]+"; "+commands[2]+"; "+commands[4], "1 changed")
	l.must(t, fetchPage, "second release")

	runOn(t, l.m1, "restic version") // the packages recommend it

	l.write(t, "home/network.tf", readGuide(t, "Network settings"))
	l.must(t, "terraform plan -no-color; rm network.tf", "1 to import, 0 to add, 1 to change", "ops@example.com")
}

func (l *lab) testSecondRun(t *testing.T) {
	const listOwnState = `clusterd get tokens | cut -d ' ' -f 1
find .config .terraform.d -type f -printf '%p %i %T@\n'`

	before := l.must(t, listOwnState)
	install, _, _ := strings.Cut(readGuide(t, "Five commands"), "\n")

	checkUnchanged(t, l.m1, listState+listProcesses, func() { l.must(t, install, "none", "is ready") })

	if after := l.must(t, listOwnState); after != before {
		t.Errorf("the tokens or the user's files have changed")
	}
}

// killAt starts a script of the user, and kills it when it has printed a text, and then when before has returned.
func (l *lab) killAt(t *testing.T, script, text string, before func()) {
	t.Helper()

	cmd := l.command(t, script)

	out, err := cmd.StdoutPipe()
	if err := cmp.Or(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}

	defer func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait() // it was killed
	}()

	for lines := bufio.NewScanner(out); lines.Scan(); {
		t.Log(lines.Text())

		if strings.Contains(lines.Text(), text) {
			before()
			return
		}
	}

	t.Fatalf("the command has ended before it printed %q", text)
}

// testResume makes the second machine a cluster of its own, with a kill in each step. It then makes it bare again.
func (l *lab) testResume(t *testing.T) {
	const install = "clusterd install --cluster other " + second

	l.killAt(t, install, "copying nodeagent", func() {
		runOn(t, l.m2, "until ls /var/lib/clusterd/packages/nodeagent*; do sleep 0.1; done")
	})

	// The script and dpkg end as in a power cut, while a package is half configured.
	runOn(t, l.m2, `printf '#!/bin/sh\ntouch /run/configuring; sleep 999\n' >/usr/sbin/systemd-sysusers
chmod +x /usr/sbin/systemd-sysusers`)
	l.killAt(t, install, "installing the packages", func() {
		runOn(t, l.m2, `until [ -e /run/configuring ]; do sleep 1; done
kill -KILL -- -$(ps -o pgid= -C apt-get | tr -d ' ') $(pgrep -x 'dpkg|sleep')
rm /usr/sbin/systemd-sysusers`)
	})

	if got := runOn(t, l.m2, "dpkg-query --show --showformat='${Status}' clusterd"); !strings.Contains(got, "half") {
		t.Fatalf("got the package %q, want it half configured", got)
	}

	// Another program holds the lock of apt, like unattended-upgrades.
	runOn(t, l.m2, `cat >lock.pl <<'END'
use Fcntl;
open my $file, ">", "/var/lib/dpkg/lock-frontend" or die;
fcntl $file, F_SETLKW, my $lock = pack("sx30", F_WRLCK) or die;
sleep;
END
systemd-run --unit updates perl /root/lock.pl
until grep -q POSIX.*$(stat -c :%i /var/lib/dpkg/lock-frontend) /proc/locks; do sleep 1; done`)
	l.killAt(t, install, "Could not get lock", func() { runOn(t, l.m2, "systemctl stop updates") })

	// The server creates its cluster, and this computer does not get the admin token.
	runOn(t, l.m2, `mkdir /etc/systemd/system/clusterd.service.d
cat >/etc/systemd/system/clusterd.service.d/slow.conf <<END
[Service]
TimeoutStartSec=infinity
ExecStartPost=sh -c 'until [ -e /run/killed ]; do sleep 1; done'
END
systemctl daemon-reload`)
	l.killAt(t, install, "starting server/m2", func() {
		runOn(t, l.m2, "until [ -s /var/lib/clusterd/server/admin.token ]; do sleep 1; done")
	})
	runOn(t, l.m2, "touch /run/killed")
	l.must(t, "! clusterd cluster list | grep other")

	checkUnchanged(t, l.m2, "sha256sum /var/lib/clusterd/server/ca.crt", func() {
		l.killAt(t, install, "starting node/m2", func() {
			runOn(t, l.m2, "until systemctl is-active nodeagent; do sleep 1; done")
		})
		l.must(t, install, "is ready")
	})

	l.must(t, "clusterd get nodes --cluster other | grep -w m2 | grep -w ready")
	l.must(t, "clusterd cluster use default; ! clusterd install "+second, "the data of another cluster than default")

	if err := cmp.Or(l.m2.resetDisk(), l.m2.boot(t.Context())); err != nil {
		t.Fatal(err)
	}
}

func (l *lab) testJoin(t *testing.T) {
	l.must(t, "! clusterd install "+first+" "+second, "--role node", "Nothing has changed")

	began := time.Now()

	l.must(t, readGuide(t, "Add a machine"), "debian 13", "is ready")
	t.Logf("a node has joined after %s", time.Since(began).Round(time.Second))

	l.must(t, "clusterd get nodes | grep -w m2 | grep -w ready; ! clusterd get servers | grep -w m2")

	// sudo logs each command line.
	if log := runOn(t, l.m2, "journalctl --boot"); tokenPattern.MatchString(log) || !strings.Contains(log, "COMMAND=") {
		t.Error("the journal has a token, or lacks the commands of sudo")
	}

	runOn(t, l.m2, "echo 'admin ALL=(ALL) ALL' >/etc/sudoers.d/admin")
	l.must(t, "! clusterd install "+second, "cannot use sudo without a password")
	runOn(t, l.m2, "echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin")
}

func (l *lab) testUpgrade(t *testing.T) {
	const upgrade = "clusterd upgrade " + secondBuild

	l.build(t, secondBuild)

	began := time.Now()

	checkUnchanged(t, l.m1, listProcesses, func() { l.must(t, "clusterd install "+first+" "+second, upgrade) })

	// apt takes the copied build for newer, so it lists it first. It still leaves the upgrade to clusterd upgrade.
	for _, m := range []*machine{l.m1, l.m2} {
		checkUnchanged(t, m, listVersions+listProcesses, func() { runOn(t, m, upgradeSystem) })
		runOn(t, m, "apt-cache madison nodeagent | sed -n 1p | grep -F "+debversion.Convert(secondBuild))
	}

	l.must(t, upgrade+" --yes", "Upgrade complete: 3 at "+secondBuild)
	t.Logf("both machines are upgraded after %s", time.Since(began).Round(time.Second))

	l.must(t, "terraform plan -no-color", "No changes") // the lock file fits the new provider
	l.await(t, fetchPage)
}

// runsOn returns a script that succeeds if a pod runs on a node, or in a pool.
func runsOn(name string) string {
	return "clusterd get pods -o wide | grep -w running | grep -w " + name
}

func (l *lab) testFailover(t *testing.T) {
	l.must(t, "clusterd node drain m1; clusterd node undrain m1")
	l.must(t, runsOn("m2")+"; ! "+runsOn("m1"))
	l.await(t, fetchPage)

	began := time.Now()

	l.m2.cutPower()
	l.await(t, runsOn("m1")+"; "+fetchPage)
	t.Logf("the pod answers from the first machine %s after the kill", time.Since(began).Round(time.Second))
}
