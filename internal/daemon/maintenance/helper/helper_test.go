//go:build linux

package helper

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// machine has the real apt and dpkg in a directory, a signed repository, and a stand-in for systemd: see testdata.
type machine struct {
	config

	t    *testing.T
	root string
}

func newMachine(t *testing.T, daemon maintenance.Daemon) *machine {
	root := t.TempDir()
	m := &machine{t: t, root: root, config: config{
		daemon:       daemon,
		dir:          filepath.Join(root, "shared"),
		sources:      filepath.Join(root, "clusterd.sources"),
		cache:        filepath.Join(root, "cache"),
		startTimeout: 100 * time.Millisecond, // the stand-in starts before the helper looks
		healthyFor:   100 * time.Millisecond,
	}}

	standIns, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}

	t.Setenv("PATH", standIns+":"+os.Getenv("PATH"))
	t.Setenv("ROOT", root)
	t.Setenv("APT_CONFIG", filepath.Join(root, "apt.conf"))
	t.Setenv("DPKG_ADMINDIR", filepath.Join(root, "var/lib/dpkg"))
	m.shell("mkdir shared; touch calls")

	// The real systemctl would reboot the machine of the developer.
	if found, err := exec.LookPath("systemctl"); err != nil || filepath.Dir(found) != standIns {
		t.Fatalf(
			"got systemctl at %q (error: %v), want the stand-in: make the files in testdata executable",
			found,
			err,
		)
	}

	return m
}

// newServer returns a machine with version 1.0.0 of clusterd.
func newServer(t *testing.T) *machine {
	testkit.Require(t, testkit.Root, testkit.Program("apt-get", "dpkg-deb", "gpg", "gpgv"))

	m := newMachine(t, maintenance.Server)
	m.shell("create-machine")

	return m
}

func (m *machine) shell(script string) string {
	m.t.Helper()

	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = m.root

	out, err := cmd.CombinedOutput()
	if err != nil {
		m.t.Fatalf("%s: %v\n%s", script, err, out)
	}

	return strings.TrimSpace(string(out))
}

// carryOut writes a request like a daemon that checks nothing, runs the helper, and returns what the daemon reports.
func (m *machine) carryOut(request maintenance.Request) api.MaintenanceStatus {
	m.t.Helper()

	data, err := json.Marshal(request)
	if err != nil {
		m.t.Fatal(err)
	}

	if err := os.WriteFile(maintenance.Dir(m.dir).RequestPath(), data, 0o600); err != nil {
		m.t.Fatal(err)
	}

	err = m.runHelper()

	status, _ := maintenance.NewQueue(m.daemon, m.dir).ReadStatus()
	if (err == nil) != (status.Phase == api.MaintenanceDone) {
		m.t.Errorf("the helper returned %v in phase %q, want an error unless it is done", err, status.Phase)
	}

	return status
}

func (m *machine) runHelper() error {
	m.t.Helper()

	ctx, stop := signal.NotifyContext(m.t.Context(), syscall.SIGTERM)
	defer stop()

	result := run(ctx, m.config, io.Discard)

	if _, err := os.Lstat(maintenance.Dir(m.dir).RequestPath()); !errors.Is(err, os.ErrNotExist) {
		m.t.Errorf("the request is still there (%v), so systemd would start the helper for ever", err)
	}

	return result
}

func newRequest(action api.MaintenanceAction, version string) maintenance.Request {
	return maintenance.Request{
		MaintenanceRequest: api.MaintenanceRequest{ID: "a", Action: action, Version: version, BootID: "b"},
		Level:              2,
		CreatedAt:          time.Now(),
	}
}

func TestInstall(t *testing.T) {
	m := newServer(t)

	const (
		removeInstalled = "rm repository/clusterd_1.0.0_all.deb"
		unsigned        = "rm repository/InRelease; sed -i 's/^Signed-By.*/Trusted: yes/' clusterd.sources; "
	)

	for _, c := range []struct {
		name       string
		prepare    string // shell commands
		version    string
		noRollback bool
		phase      api.MaintenancePhase
		message    string
		installed  string
	}{
		{"upgrade", "", "1.1.0-rc1", false, api.MaintenanceDone, "", "1.1.0~rc1"},
		{"downgrade", "", "0.9.0", false, api.MaintenanceDone, "", "0.9.0"},
		{"same version", "", "1.0.0", false, api.MaintenanceDone, "", "1.0.0"},
		{"daemon crashes", "", "1.2.0-crashes", false, api.MaintenanceRolledBack, "panic: broken", "1.0.0"},
		{"agent crashes", "", "1.2.0-loops", false, api.MaintenanceRolledBack, "it has restarted", "1.0.0"},
		{"daemon hangs", "", "1.2.0-hangs", false, api.MaintenanceRolledBack, "not completed its start", "1.0.0"},
		{"script fails", "", "1.2.0-fails", false, api.MaintenanceRolledBack, "cannot install", "1.0.0"},
		{"repository goes down", "", "1.2.0-offline", false, api.MaintenanceRolledBack, "went back to 1.0.0", "1.0.0"},
		{"no way back", removeInstalled, "0.9.0", false, api.MaintenanceRefused, "--no-rollback", "1.0.0"},
		{"no way back wanted", removeInstalled, "1.2.0-crashes", true, api.MaintenanceFailed, "apt-get", "1.2.0~crashes"},
		{"unknown version", "", "7.0.0", false, api.MaintenanceRefused, "cannot download clusterd 7.0.0", "1.0.0"},
		{"version of another source", "", "6.6.6", false, api.MaintenanceRefused, "cannot download", "1.0.0"},
		{"level too low", "", "0.1.0", false, api.MaintenanceRefused, "restore a snapshot", "1.0.0"},
		{"level too high", "", "4.0.0", false, api.MaintenanceRefused, "level 3 first", "1.0.0"},
		{"other key", "cp other.gpg clusterd.gpg", "0.9.0", false, api.MaintenanceRefused, "cannot read", "1.0.0"},
		{"no signature", "rm repository/InRelease", "0.9.0", false, api.MaintenanceRefused, "cannot read", "1.0.0"},
		{"trusted", "echo Trusted: yes >>clusterd.sources", "0.9.0", false, api.MaintenanceRefused, "Trusted", "1.0.0"},
		{"directory of root", unsigned, "0.9.0", false, api.MaintenanceDone, "", "0.9.0"},
		{"open directory", unsigned + "chmod 1777 repository", "0.9.0", false, api.MaintenanceRefused, "root", "1.0.0"},
		{"open parent", unsigned + "chmod g+w .", "0.9.0", false, api.MaintenanceRefused, "only root", "1.0.0"},
		{"other owner", unsigned + "chown 1 repository/P*", "0.9.0", false, api.MaintenanceRefused, "root", "1.0.0"},
		{
			"changed package", "cp repository/clusterd_4.0.0_all.deb repository/clusterd_0.9.0_all.deb",
			"0.9.0", false, api.MaintenanceRefused, "cannot download", "1.0.0",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			m.t = t
			m.shell("chmod 755 .; cp -a original/* .; " + c.prepare)

			request := newRequest(api.MaintenanceInstall, c.version)
			request.NoRollback = c.noRollback

			if got := m.carryOut(request); got.Phase != c.phase || !strings.Contains(got.Message, c.message) {
				t.Errorf("got %s: %s\nwant %s with %q", got.Phase, got.Message, c.phase, c.message)
			}

			got := m.shell("dpkg-query --show --showformat='${Version} ${db:Status-Status}' clusterd")
			if want := c.installed + " installed"; got != want {
				t.Errorf("the package is %q, want %q", got, want)
			}
		})
	}
}

func TestReboot(t *testing.T) {
	for _, c := range []struct {
		name   string
		daemon maintenance.Daemon
		age    time.Duration
		want   string // calls of systemctl
	}{
		{"node", maintenance.Node, 0, "reboot"},
		{"server", maintenance.Server, 0, ""},
		{"expired", maintenance.Node, time.Hour, ""},
		{"from the future", maintenance.Node, -time.Hour, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMachine(t, c.daemon)

			request := newRequest(api.MaintenanceReboot, "")
			request.CreatedAt = time.Now().Add(-c.age)
			m.carryOut(request)

			if got := m.shell("cat calls"); got != c.want {
				t.Errorf("got the calls %q, want %q", got, c.want)
			}
		})
	}
}

// A refusal ends the drain, so it must not be reported for a machine that is going down.
func TestRebootIsRefusedOnlyIfSystemdRefuses(t *testing.T) {
	for behavior, want := range map[string]api.MaintenancePhase{
		"refuses":      api.MaintenanceRefused,
		"stops-caller": api.MaintenanceDone,
	} {
		t.Run(behavior, func(t *testing.T) {
			m := newMachine(t, maintenance.Node)
			m.shell("touch " + behavior)

			if got := m.carryOut(newRequest(api.MaintenanceReboot, "")); got.Phase != want {
				t.Errorf("got %+v, want the phase %s", got, want)
			}
		})
	}
}

func TestRebootDoesNotInterruptDpkg(t *testing.T) {
	m := newMachine(t, maintenance.Node)
	m.shell("mkdir -p var/lib/dpkg")

	file, err := os.Create(filepath.Join(m.root, "var/lib/dpkg/lock-frontend"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	// Unlike the lock of dpkg, this kind also conflicts with those of the same process.
	if err := unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		t.Fatal(err)
	}

	request := newRequest(api.MaintenanceReboot, "")
	request.CreatedAt = time.Now().Add(time.Second - maintenance.RequestTTL)

	if got := m.carryOut(request); got.Phase != api.MaintenanceRefused || m.shell("cat calls") != "" {
		t.Errorf("while dpkg runs: got %+v, want a refusal without a reboot", got)
	}

	if err := unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK}); err != nil {
		t.Fatal(err)
	}

	if got := m.carryOut(newRequest(api.MaintenanceReboot, "")); m.shell("cat calls") != "reboot" {
		t.Errorf("after dpkg: got %+v, want a reboot", got)
	}
}

func TestOnlyTheDaemonGetsTheFilesOfTheHelper(t *testing.T) {
	testkit.Require(t, testkit.Root)

	m := newMachine(t, maintenance.Server)
	m.shell("chown 1 shared")
	m.carryOut(newRequest(api.MaintenanceCheck, ""))

	if got, want := m.shell("stat -c '%u %a' shared/*"), "1 600\n1 600"; got != want {
		t.Errorf("got the owners and modes %q, want %q", got, want)
	}

	m.shell("touch of-root; ln -f of-root shared/maintenance.lock; ln -f of-root shared/maintenance-result.json")
	m.carryOut(newRequest(api.MaintenanceCheck, ""))

	if got := m.shell("stat -c '%u %s' of-root"); got != "0 0" {
		t.Errorf("got the owner and size %q for a file of root with hard links, want it unchanged", got)
	}
}

// TestHostileDaemon checks that the daemon cannot make root read or write other files, or wait for ever.
func TestHostileDaemon(t *testing.T) {
	secret := fmt.Sprintf(`{"id":"secret","action":"check","created_at":%q}`, time.Now().Format(time.RFC3339))

	for name, attack := range map[string]string{
		"request is a link":      "ln -s ../secret maintenance-request.json",
		"request is a pipe":      "mkfifo maintenance-request.json",
		"request is a directory": "mkdir maintenance-request.json; ln -s ../.. maintenance-request.json/up",
		"request is no JSON":     "echo secret >maintenance-request.json",
		"version is an option":   `echo '{"id":"a","action":"install","version":"-oAPT::a=b"}' >maintenance-request.json`,
		"lock is a link":         "ln -s ../created maintenance.lock; touch maintenance-request.json",
		"result is a link": `ln -s ../secret maintenance-result.json
			echo '{"id":"a","action":"check"}' >maintenance-request.json`,
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, maintenance.Server)
			m.shell("echo '" + secret + "' >secret; cd shared; " + attack)

			if err := m.runHelper(); err == nil || strings.Contains(err.Error(), "secret") {
				t.Errorf("got %v, want an error without the contents of files", err)
			}

			if got := m.shell("cat secret calls"); got != secret {
				t.Errorf("the file of root and the calls of systemctl are %q, want %q", got, secret)
			}

			if syscall.Access(filepath.Join(m.root, "created"), syscall.F_OK) == nil {
				t.Error("the helper has created a file outside the shared directory")
			}
		})
	}
}

func TestSourcesMustBePinned(t *testing.T) {
	const (
		unpinned = "Types: deb\nURIs: https://example.com\nSuites: stable\n"
		pinned   = unpinned + "Signed-By: /usr/share/keyrings/clusterd.gpg\n"
	)

	for name, c := range map[string]struct{ text, want string }{
		"pinned":             {"# ours\n" + pinned + "Trusted: no\n\n" + pinned, ""},
		"embedded key":       {unpinned + "Signed-By:\n -----BEGIN PGP PUBLIC KEY BLOCK-----\n .\n mDME\n", ""},
		"empty":              {"# nothing\n", "has no source"},
		"no key":             {unpinned, "not pinned"},
		"key in a comment":   {unpinned + "#Signed-By: a\n", "not pinned"},
		"key is overridden":  {pinned + "Signed-By:\n", "not pinned"},
		"second has no key":  {pinned + "\r\n" + unpinned, "not pinned"},
		"trusted":            {pinned + "trusted : TRUE\n", "Trusted: TRUE"},
		"trusted, next line": {pinned + "Trusted:\n yes\n", "Trusted: yes"},
		"directory and site": {"URIs: copy:/usr http://example.com\nSuites: ./\n", "one directory"},
		"other directory":    {"URIs: copy:/usr\nSuites: ../tmp/\n", "one directory"},
		"insecure":           {pinned + "Allow-Insecure: yes\n", "Allow-Insecure"},
	} {
		path := filepath.Join(t.TempDir(), "clusterd.sources")
		if err := os.WriteFile(path, []byte(c.text), 0o644); err != nil {
			t.Fatal(err)
		}

		err := checkSourceList(path)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}
