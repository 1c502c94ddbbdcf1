//go:build linux

package installed

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"
)

// Firewall is ufw or firewalld in one network namespace. Both have fixed paths, so they get a mount namespace in which
// their unpacked Debian packages lie over /usr and /etc. Their rules stay in the network namespace after the test.
type Firewall struct {
	holder *Daemon // keeps the mount namespace
}

// mountScript gets the unpacked files as $1, and a directory for changes as $2.
const mountScript = `
mount -t tmpfs tmpfs "$2"
for dir in usr etc; do
	mkdir "$2/$dir" "$2/$dir.work"
	mount -t overlay overlay -o "lowerdir=$1/$dir:/$dir,upperdir=$2/$dir,workdir=$2/$dir.work" "/$dir"
done
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/log
mkdir /run/dbus
touch "$2.ready"
exec sleep infinity
`

func newFirewall(t testing.TB, network string) (f *Firewall, dir string) {
	t.Helper()

	dir = newDir(t)

	changes := dir + "/changes"
	if err := os.Mkdir(changes, 0o755); err != nil {
		t.Fatal(err)
	}

	newCommand := func() *exec.Cmd {
		return Command(network, "unshare", "--mount", "sh", "-ec", mountScript, "sh", findRoot("default"), changes)
	}

	check := func() error {
		_, err := os.Stat(changes + ".ready")
		return err
	}

	return &Firewall{holder: startDaemon(t, dir+"/mount.log", newCommand, check)}, dir
}

// EnableUFW enables ufw with its default rules, which deny incoming and routed packets.
func EnableUFW(t testing.TB, network string) *Firewall {
	t.Helper()

	f, _ := newFirewall(t, network)
	f.Run(t, "ufw --force enable")

	return f
}

// busSettings let root do everything on the system bus. The machine's own would start its services on demand.
const busSettings = `<busconfig>
  <listen>unix:path=/run/dbus/system_bus_socket</listen>
  <limit name="auth_timeout">120000</limit>
  <policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy>
</busconfig>`

// StartFirewalld starts firewalld with its default zone on a private D-Bus, and waits until its rules apply.
func StartFirewalld(t testing.TB, network string) *Firewall {
	t.Helper()

	f, dir := newFirewall(t, network)
	writeFile(t, dir+"/bus.conf", []byte(busSettings))

	f.start(t, dir+"/bus.log", "dbus-daemon --nofork --config-file="+dir+"/bus.conf",
		"test -S /run/dbus/system_bus_socket")
	f.start(t, dir+"/firewalld.log", "firewalld --nofork --nopid --log-target=console", "firewall-cmd --state")

	return f
}

// start runs a daemon, which is ready when the command check succeeds.
func (f *Firewall) start(t testing.TB, logFile, daemon, check string) {
	t.Helper()

	startDaemon(t, logFile, func() *exec.Cmd { return f.Command("exec " + daemon) }, func() error {
		if out, err := f.Command(check).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", check, err, out)
		}

		return nil
	})
}

// Command returns a command for a shell script, such as "ufw allow 80". It ends at the first error.
func (f *Firewall) Command(script string) *exec.Cmd {
	cmd := exec.Command("nsenter", "--target", strconv.Itoa(f.holder.PID()), "--mount", "--net", "sh", "-ec", script)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin"}

	return cmd
}

// Run runs Command and returns its output. It fails the test if the script fails.
func (f *Firewall) Run(t testing.TB, script string) string {
	t.Helper()

	return run(t, f.Command(script))
}
