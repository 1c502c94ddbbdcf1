package packaging

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/debversion"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

var program = regexp.MustCompile(`/usr/bin/(clusterd|nodeagent)\b`)

// verify returns the errors of systemd-analyze for these units. The programs that they
// start need not be installed.
func verify(t *testing.T, units map[string]string) string {
	t.Helper()
	testkit.Require(t, testkit.Program("systemd-analyze"))

	dir := t.TempDir()
	args := []string{"verify", "--man=no"}
	for name, text := range units {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(program.ReplaceAllString(text, "/bin/true")), 0o644); err != nil {
			t.Fatal(err)
		}

		args = append(args, path)
	}

	out, err := exec.Command("systemd-analyze", args...).CombinedOutput()
	if err != nil {
		return string(out) + err.Error()
	}

	return string(out)
}

func readFile(t *testing.T, path string) string {
	t.Helper()

	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	return string(b)
}

func TestUnitsAreValid(t *testing.T) {
	paths, err := filepath.Glob("systemd/*.[ps][ae]*") // .path and .service
	if err != nil || len(paths) < 3 {
		t.Fatalf("got units %v, %v, want at least 3", paths, err)
	}

	units := map[string]string{}
	for _, path := range paths {
		units[filepath.Base(path)] = readFile(t, path)
	}

	if errs := verify(t, units); errs != "" {
		t.Errorf("systemd-analyze verify reports:\n%s\nwant no output", errs)
	}

	// Check that systemd-analyze reports unknown settings.
	errs := verify(t, map[string]string{"x.service": "[Service]\nExecStart=/bin/true\nKillMod=process\n"})
	if !strings.Contains(errs, "KillMod") {
		t.Errorf("systemd-analyze did not report an invalid setting: %q", errs)
	}
}

// TestContainersSurviveAgent checks that systemd stops only the agent's main process, and
// that the unit has no setting that containers would inherit, or that gives it its own
// mounts.
func TestContainersSurviveAgent(t *testing.T) {
	known := []string{
		"Type", "EnvironmentFile", "ExecStart", "Restart", "RestartSec", "TimeoutStopSec", "KillMode", "Delegate",
		"TasksMax", "CPUWeight", "OOMScoreAdjust",
	}

	text := readFile(t, "systemd/nodeagent.service")
	for _, want := range []string{"\nKillMode=process\n", "\nDelegate=yes\n", "\nTasksMax=infinity\n"} {
		if !strings.Contains(text, want) {
			t.Errorf("nodeagent.service does not contain %s", strings.TrimSpace(want))
		}
	}

	_, service, _ := strings.Cut(text, "[Service]\n")
	service, _, _ = strings.Cut(service, "[Install]")
	for line := range strings.Lines(service) {
		key, _, ok := strings.Cut(line, "=")
		if ok && !strings.HasPrefix(line, "#") && !slices.Contains(known, key) {
			t.Errorf(
				"unknown setting %s: add it to this test if containers and their mounts survive a restart of the agent with it",
				strings.TrimSpace(line),
			)
		}
	}
}

// TestDaemonsAreAlwaysRestarted checks that systemd never gives up restarting a daemon,
// because the cause may be temporary, such as a missing address or a full disk.
func TestDaemonsAreAlwaysRestarted(t *testing.T) {
	paths, err := filepath.Glob("systemd/*.service")
	if err != nil {
		t.Fatal(err)
	}

	daemons := 0
	for _, path := range paths {
		text := readFile(t, path)
		if !strings.Contains(text, "\nRestart=") {
			continue
		}

		daemons++

		unit, _, _ := strings.Cut(text, "[Service]")
		if !strings.Contains(unit, "\nStartLimitIntervalSec=0\n") {
			t.Errorf("%s has no StartLimitIntervalSec=0 in [Unit]", path)
		}
	}

	if daemons < 2 {
		t.Errorf("found %d daemons, want at least 2", daemons)
	}
}

// TestServerAndNodeShareAMachine checks that servers and nodes have different default
// ports.
func TestServerAndNodeShareAMachine(t *testing.T) {
	port := regexp.MustCompile(`(?m)^#(\w+) *= *"?:?(\d{4,5})"?$`)
	user := map[string]string{}
	for _, path := range []string{"etc/server.hcl", "etc/nodeagent.hcl"} {
		found := port.FindAllStringSubmatch(readFile(t, path), -1)
		if len(found) == 0 {
			t.Errorf("%s contains no port", path)
		}

		for _, m := range found {
			if other := user[m[2]]; other != "" {
				t.Errorf("%s of %s uses port %s like %s", m[1], path, m[2], other)
			}

			user[m[2]] = m[1] + " of " + path
		}
	}
}

// TestOnlyShutdownStopsPods checks that the unit which stops all pods starts with the agent
// and stops before it, and that changes of the agent's unit do not stop it.
func TestOnlyShutdownStopsPods(t *testing.T) {
	agent := readFile(t, "systemd/nodeagent.service")
	pods := readFile(t, "systemd/nodeagent-pods.service")
	if !regexp.MustCompile(`(?m)^Wants=.*\bnodeagent-pods\.service\b`).MatchString(agent) {
		t.Error("nodeagent.service does not start nodeagent-pods.service")
	}

	stopsFirst := strings.Contains(pods, "\nAfter=nodeagent.service\n")
	stopsPods := strings.Contains(pods, "\nExecStop=/usr/bin/nodeagent stop-pods ")
	if !stopsFirst || !stopsPods {
		t.Errorf("nodeagent-pods.service does not stop pods before the agent stops:\n%s", pods)
	}

	tie := regexp.MustCompile(`(?m)^(Requires|Requisite|BindsTo|PartOf|Upholds|StopPropagatedFrom)=.*`).FindString(pods)
	if tie != "" {
		t.Errorf("%s would stop all pods when the agent restarts", tie)
	}
}

// TestRequestsStartTheHelper checks that each daemon starts a path unit for the file that its helper removes.
func TestRequestsStartTheHelper(t *testing.T) {
	for daemon, dir := range map[maintenance.Daemon]maintenance.Dir{
		maintenance.Server: "/var/lib/clusterd/server",
		maintenance.Node:   "/run/clusterd/agent",
	} {
		helper := daemon.HelperUnit()

		for unit, want := range map[string]string{
			string(daemon) + ".service": "Wants=.* " + helper + ".path",
			helper + ".path":            "PathExists=" + dir.RequestPath(),
			helper + ".service":         "ExecStart=/usr/bin/" + string(daemon) + " maintain --dir " + string(dir),
		} {
			if !regexp.MustCompile("(?m)^" + want + "$").MatchString(readFile(t, "systemd/"+unit)) {
				t.Errorf("%s has no line %s", unit, want)
			}
		}
	}
}

// machine is a directory that serves as root directory for installing packages. Its
// systemctl logs its arguments.
type machine struct {
	t    *testing.T
	root string
	log  string
	bin  string // programs for the packages
}

// newMachine returns a machine on which systemd does not run.
func newMachine(t *testing.T) *machine {
	t.Helper()
	testkit.Require(t, testkit.Root, testkit.Program("dpkg", "dpkg-deb", "systemd-sysusers"))

	dir := t.TempDir()
	m := &machine{
		t:    t,
		root: filepath.Join(dir, "root"),
		log:  filepath.Join(dir, "log"),
		bin:  filepath.Join(dir, "bin"),
	}
	for _, d := range []string{
		m.bin,
		filepath.Join(dir, "path"),
		filepath.Join(m.root, "var/lib/dpkg/info"),
		filepath.Join(m.root, "var/lib/dpkg/updates"),
		filepath.Join(m.root, "etc"),
	} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}

	m.write(filepath.Join(m.root, "var/lib/dpkg/status"), "")
	m.write(filepath.Join(dir, "path/systemctl"), "#!/bin/sh\necho \"$@\" >>"+m.log+"\n")
	t.Setenv("PATH", filepath.Join(dir, "path")+":"+os.Getenv("PATH"))

	return m
}

// startSystemd creates the directory by which the packages detect a running systemd.
func (m *machine) startSystemd() {
	m.t.Helper()

	if err := os.MkdirAll(filepath.Join(m.root, "run/systemd/system"), 0o755); err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) write(path, text string) {
	m.t.Helper()

	if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
		m.t.Fatal(err)
	}
}

// build creates packages of programs that print their version, and returns the files.
func (m *machine) build(version string) []string {
	m.t.Helper()

	for _, name := range []string{"clusterd", "nodeagent", "clusterd-shim", "clusterd-init", "clusterd-keeper", "clusterd-runc"} {
		m.write(filepath.Join(m.bin, name), "#!/bin/sh\necho "+version+"\necho "+name+" \"$@\" >>"+m.log+"\n")
	}

	out := m.t.TempDir()
	if output, err := exec.Command("./build", m.bin, version, "all", out).CombinedOutput(); err != nil {
		m.t.Fatalf("build: %v\n%s", err, output)
	}

	debs, err := filepath.Glob(filepath.Join(out, "*.deb"))
	if err != nil || len(debs) != 2 {
		m.t.Fatalf("got packages %v, %v, want 2", debs, err)
	}

	// Upgrades and new machines ask apt for this version.
	if want := "_" + debversion.Convert(version) + "_all.deb"; !strings.HasSuffix(debs[0], want) {
		m.t.Errorf("got the package %s, want one that ends with %s", debs[0], want)
	}

	return debs
}

// dpkg runs dpkg, and returns the calls of systemctl and of our programs.
func (m *machine) dpkg(args ...string) (calls string) {
	m.t.Helper()
	os.Remove(m.log)

	options := []string{
		"--root=" + m.root, "--log=/dev/null", "--force-script-chrootless", "--force-depends", "--force-confold",
	}

	args = append(options, args...)
	if output, err := exec.Command("dpkg", args...).CombinedOutput(); err != nil {
		m.t.Fatalf("dpkg %v: %v\n%s", args, err, output)
	}

	b, _ := os.ReadFile(m.log)

	return string(b)
}

// TestShutdownLeavesSlicesRunning checks that systemd does not signal the containers of a CRI runtime at a shutdown,
// before nodeagent-pods.service stops them in order.
func TestShutdownLeavesSlicesRunning(t *testing.T) {
	testkit.Require(t, testkit.Program("systemd-analyze"))

	m := newMachine(t)
	m.dpkg(append([]string{"--install"}, m.build("1.0.0")...)...)

	for slice, want := range map[string]bool{
		"clusterd.slice":           false,
		"clusterd-w1.slice":        false,
		"clusterd-w1-pods-a.slice": false,
		"other.slice":              true,
	} {
		dump := exec.Command("systemd-analyze", "verify", "--man=no", slice)
		dump.Env = append(os.Environ(),
			"SYSTEMD_LOG_LEVEL=debug",
			"SYSTEMD_UNIT_PATH="+filepath.Join(m.root, "usr/lib/systemd/system"))

		out, err := dump.CombinedOutput()
		if got := strings.Contains(string(out), "Conflicts: shutdown.target"); err != nil || got != want {
			t.Errorf("a shutdown stops %s: got %t (%v), want %t\n%s", slice, got, err, want, out)
		}
	}
}

func TestPackages(t *testing.T) {
	m := newMachine(t)
	m.startSystemd()

	candidates := m.build("1.0.0-rc1")
	for _, path := range candidates {
		out, err := exec.Command("dpkg-deb", "--field", path, "Installed-Size").Output()
		if size, _ := strconv.Atoi(strings.TrimSpace(string(out))); err != nil || size <= 0 {
			t.Errorf("%s: Installed-Size is %q (%v), want a positive number", path, out, err)
		}

		out, err = exec.Command("dpkg-deb", "--field", path, "Clusterd-Level").Output()
		if err != nil || strings.TrimSpace(string(out)) != strconv.Itoa(api.Level) {
			t.Errorf("%s: Clusterd-Level is %q (%v), want %d", path, out, err, api.Level)
		}
	}

	calls := m.dpkg(append([]string{"--install"}, candidates...)...)

	startsService := strings.Contains(calls, "start") || strings.Contains(calls, "enable")
	if startsService || !strings.Contains(calls, "daemon-reload") {
		t.Errorf("the first installation must not start a service, but called:\n%s", calls)
	}

	for path, mode := range map[string]os.FileMode{
		"usr/bin/clusterd":                                  0o755,
		"usr/bin/nodeagent":                                 0o755,
		"usr/bin/clusterd-shim":                             0o755,
		"usr/bin/clusterd-init":                             0o755,
		"usr/bin/clusterd-keeper":                           0o755,
		"usr/bin/clusterd-runc":                             0o755,
		"usr/share/doc/nodeagent/copyright.runc":            0o644,
		"usr/share/doc/clusterd/notices/clusterd.txt":       0o644,
		"usr/share/doc/nodeagent/notices/nodeagent.txt":     0o644,
		"usr/share/doc/nodeagent/notices/clusterd-runc.txt": 0o644,
		"usr/lib/systemd/system/clusterd.service":           0o644,
		"usr/lib/systemd/system/nodeagent.service":          0o644,
		"etc/clusterd/server.hcl":                           0o644,
		"etc/clusterd/nodeagent.hcl":                        0o644,
		"etc/clusterd/server.env":                           0o600,
		"etc/clusterd/nodeagent.env":                        0o600,
	} {
		info, err := os.Stat(filepath.Join(m.root, path))
		if err != nil || info.Mode().Perm() != mode {
			t.Errorf("%s: got %v, %v, want mode %s", path, info, err, mode)
		}
	}

	if users := readFile(t, filepath.Join(m.root, "etc/passwd")); !strings.Contains(users, "clusterd:") {
		t.Errorf("user clusterd is missing in %q", users)
	}

	// An upgrade, also from a release candidate, restarts running services, stops nothing,
	// and keeps the settings.
	m.write(filepath.Join(m.root, "etc/clusterd/server.hcl"), "name = \"s1\"\n")

	calls = m.dpkg(append([]string{"--install"}, m.build("1.0.0")...)...)
	for _, unit := range []string{"clusterd", "nodeagent"} {
		if strings.Count(calls, "try-restart "+unit+".service") != 1 {
			t.Errorf("the upgrade does not restart %s:\n%s", unit, calls)
		}
	}

	if strings.Contains(calls, "stop") || strings.Contains(calls, "disable") {
		t.Errorf("the upgrade stops something:\n%s", calls)
	}

	if got := readFile(t, filepath.Join(m.root, "etc/clusterd/server.hcl")); got != "name = \"s1\"\n" {
		t.Errorf("the upgrade changed the settings: %s", got)
	}

	if got := readFile(t, filepath.Join(m.root, "usr/bin/nodeagent")); !strings.Contains(got, "echo 1.0.0\n") {
		t.Errorf("the upgrade installed the wrong nodeagent: %s", got)
	}

	m.checkRemoval()
}

// checkRemoval removes both packages, and then purges them.
func (m *machine) checkRemoval() {
	m.t.Helper()

	files := map[string]bool{ // whether a purge keeps the file
		"etc/clusterd/snapshot.env":               false,
		"etc/clusterd/server.state/cluster-id":    false,
		"var/lib/clusterd/server/keys.json":       false,
		"var/lib/clusterd/server/admin.token":     false,
		"var/lib/clusterd/agent/identity/key.pem": false,
		"var/lib/clusterd/agent/cluster.json":     false,
		"var/lib/clusterd/agent/volumes/u1/image": true,
	}
	for file := range files {
		path := filepath.Join(m.root, file)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			m.t.Fatal(err)
		}

		m.write(path, "content")
	}

	calls := m.dpkg("--remove", "clusterd", "nodeagent")
	at := 0
	for _, want := range []string{
		"nodeagent stop-pods --config ",
		"disable --now nodeagent.service",
		"nodeagent clean --config ",
	} {
		i := strings.Index(calls, want)
		if i < at {
			m.t.Errorf("the removal did not call %s, or in the wrong order:\n%s", want, calls)
		}

		at = i
	}

	if !strings.Contains(calls, "disable --now clusterd.service") {
		m.t.Errorf("the removal did not stop the server:\n%s", calls)
	}

	for file := range files {
		if _, err := os.Stat(filepath.Join(m.root, file)); err != nil {
			m.t.Errorf("removal without purge deleted a file: %v", err)
		}
	}

	m.dpkg("--purge", "clusterd", "nodeagent")

	for file, stays := range files {
		if _, err := os.Stat(filepath.Join(m.root, file)); (err == nil) != stays {
			m.t.Errorf("after a purge, %s exists: %v, want %v", file, err == nil, stays)
		}
	}

	if _, err := os.Stat(filepath.Join(m.root, "etc/clusterd")); err == nil {
		m.t.Error("a purge did not delete the settings")
	}
}

// TestPackagesWithoutSystemd checks installations without a running systemd, for example
// while an image is built.
func TestPackagesWithoutSystemd(t *testing.T) {
	m := newMachine(t)

	// Each version is newer than the previous one.
	for _, version := range []string{"8fa86a7", "1.0.0", "1.0.0-3-gabcdef1-dirty"} {
		if calls := m.dpkg(append([]string{"--refuse-downgrade", "--install"}, m.build(version)...)...); calls != "" {
			t.Errorf("the installation of %s called:\n%s\nwant no calls", version, calls)
		}

		if got := readFile(t, filepath.Join(m.root, "usr/bin/clusterd")); !strings.Contains(got, "echo "+version+"\n") {
			t.Errorf("version %s was not installed over an older one: %s", version, got)
		}
	}
}

// TestEveryUnitIsPackaged checks that a new unit needs only a name that begins with that of its package.
func TestEveryUnitIsPackaged(t *testing.T) {
	m := newMachine(t)

	for _, deb := range m.build("1.0.0") {
		name, _, _ := strings.Cut(filepath.Base(deb), "_")

		units, err := filepath.Glob("systemd/" + name + "*")
		if err != nil || len(units) == 0 {
			t.Fatalf("got units %v, %v for %s, want at least one", units, err, name)
		}

		contents, err := exec.Command("dpkg-deb", "--contents", deb).Output()
		if err != nil {
			t.Fatal(err)
		}

		for _, unit := range units {
			if !strings.Contains(string(contents), "./usr/lib/systemd/system/"+filepath.Base(unit)+"\n") {
				t.Errorf("the package %s lacks %s:\n%s", name, unit, contents)
			}
		}
	}
}

// TestPurgeEmptiesAMountPoint purges a server that has a disk of its own.
func TestPurgeEmptiesAMountPoint(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("unshare"))

	const script = `data=$DPKG_ROOT/var/lib/clusterd/server
mkdir -p "$data"
mount -t tmpfs tmpfs "$data"
touch "$data/keys.json"
sh debian/clusterd/postrm purge
test ! -e "$data/keys.json"`

	cmd := exec.Command("unshare", "--mount", "sh", "-exc", script)
	cmd.Env = append(os.Environ(), "DPKG_ROOT="+t.TempDir())

	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("got %v, want a purge that deletes the data:\n%s", err, out)
	}
}

// A program that needs the C library of its build would not start on an older system.
func TestDynamicProgramIsRefused(t *testing.T) {
	m := newMachine(t)
	if err := os.Symlink("/bin/bash", filepath.Join(m.bin, "clusterd")); err != nil {
		t.Fatal(err)
	}

	out, err := exec.Command("./build", m.bin, "1.0.0", "all", t.TempDir()).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "would need the C library") {
		t.Errorf("got %v: %s, want a refusal", err, out)
	}
}

// TestAptKeepsTheVersion checks that the real apt changes the version only if it is given one, or a file.
func TestAptKeepsTheVersion(t *testing.T) {
	testkit.Require(t, testkit.Program("apt-get"))

	m := newMachine(t)

	shell := func(script string) string {
		t.Helper()

		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = m.root
		cmd.Env = append(os.Environ(), "APT_CONFIG="+filepath.Join(m.root, "apt.conf"))

		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}

		return string(out)
	}

	debs := slices.Concat(m.build("1.0.0-rc1"), m.build("1.1.0"))

	// Default-Release raises the priority of a suite to 990, and ours is called stable, too.
	shell(`mkdir -p repository etc/apt/apt.conf.d etc/apt/preferences.d var/lib/apt var/log/apt var/cache/apt/archives
cat >apt.conf <<END
Dir "$PWD/";
Dir::State::status "$PWD/var/lib/dpkg/status";
DPkg::Options { "--root=$PWD"; "--force-script-chrootless"; "--log=/dev/null"; };
APT { Sandbox::User root; Default-Release stable; Get { Assume-Yes true; Allow-Downgrades true; }; };
END
printf 'Package: %s\nStatus: install ok installed\nVersion: 1\nArchitecture: all\n\n' systemd e2fsprogs >var/lib/dpkg/status
echo "deb [trusted=yes] copy:$PWD/repository ./" >etc/apt/sources.list
cd repository
cp ` + strings.Join(debs, " ") + ` .
for deb in *.deb; do
	dpkg-deb --field $deb
	printf 'Filename: %s\nSize: %s\nSHA256: %.64s\n\n' $deb $(stat -c %s $deb) "$(sha256sum $deb)"
done >Packages
printf 'Suite: stable\nDate: %s\nSHA256:\n %.64s %s Packages\n' "$(date -Ru)" "$(sha256sum Packages)" \
	$(stat -c %s Packages) >Release
apt-get update`)

	for _, step := range []struct{ command, want string }{
		{"apt-get install clusterd nodeagent", "1.1.0"},
		{"apt-get install clusterd=1.0.0~rc1 nodeagent=1.0.0~rc1", "1.0.0~rc1"},
		{"apt-get upgrade; apt-get dist-upgrade; apt-get install clusterd nodeagent", "1.0.0~rc1"},
		{"apt-get install ./repository/*_1.1.0_all.deb", "1.1.0"},
		{"apt-get install ./repository/*_1.0.0~rc1_all.deb; apt-get dist-upgrade", "1.0.0~rc1"},
		{"apt-get install clusterd=1.1.0 nodeagent=1.1.0", "1.1.0"},
	} {
		out := shell(step.command)

		got := shell("dpkg-query --admindir=var/lib/dpkg --show clusterd nodeagent 2>/dev/null")
		if want := "clusterd\t" + step.want + "\nnodeagent\t" + step.want + "\n"; got != want {
			t.Fatalf("%s: got %q, want %q\n%s", step.command, got, want, out)
		}
	}

	// A pin that outlives its version would hold a later installation, or undo a downgrade to a build without a pin.
	if got := shell("apt-get remove clusterd nodeagent >/dev/null 2>&1; find etc/apt -name '*.pref'"); got != "" {
		t.Errorf("a removal leaves %s", got)
	}
}

// TestDaemonsWaitForTheirDisk checks that no daemon starts on the empty directory below a disk with nofail.
func TestDaemonsWaitForTheirDisk(t *testing.T) {
	testkit.Require(t, testkit.Program("systemd-analyze"))

	dir := t.TempDir()

	for name, text := range map[string]string{
		"var-lib-clusterd.mount": "[Mount]\nWhat=/dev/vdb\nWhere=/var/lib/clusterd\nOptions=nofail\n",
		"clusterd.service":       readFile(t, "systemd/clusterd.service"),
		"nodeagent.service":      readFile(t, "systemd/nodeagent.service"),
	} {
		text = program.ReplaceAllString(text, "/bin/true")
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	for _, unit := range []string{"clusterd.service", "nodeagent.service"} {
		dump := exec.Command("systemd-analyze", "verify", "--man=no", filepath.Join(dir, unit))
		dump.Env = append(os.Environ(), "SYSTEMD_LOG_LEVEL=debug")

		out, err := dump.CombinedOutput()
		for _, want := range []string{"Requires: var-lib-clusterd.mount", "After: var-lib-clusterd.mount"} {
			if err != nil || !strings.Contains(string(out), want) {
				t.Errorf("%s: got no %q (error: %v)", unit, want, err)
			}
		}
	}
}
