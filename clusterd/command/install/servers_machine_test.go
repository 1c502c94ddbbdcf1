//go:build linux

package install

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/client/credentials"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	os.Exit(m.Run())
}

// TestServersJoinOneAtATime installs real servers on machines that are namespaces: see testdata. The test in
// internal/test/vmtest has the real ssh, apt and systemd, but only two machines.
func TestServersJoinOneAtATime(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("ip", "nsenter", "perl", "unshare"))

	dir := t.TempDir()
	if err := testbuild.Programs(dir, "clusterd"); err != nil {
		t.Fatal(err)
	}

	standIns, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}

	t.Setenv("PATH", dir+":"+standIns+":"+os.Getenv("PATH"))
	t.Setenv("MACHINES", dir)
	t.Setenv("XDG_CACHE_HOME", dir)
	t.Setenv(credentials.EnvFile, filepath.Join(dir, "credentials.json"))

	for _, name := range []string{
		credentials.EnvAddress, credentials.EnvToken, credentials.EnvCA, credentials.EnvCluster,
	} {
		t.Setenv(name, "")
	}

	writeFile(t, filepath.Join(dir, "key.gpg"), "\x98\x33\x04\x00")
	runShell(t, "ip link add lab up type bridge; ip address add 10.0.1.254/24 dev lab")
	t.Cleanup(func() { _ = exec.Command("ip", "link", "delete", "lab").Run() })

	for number := 1; number <= 4; number++ {
		bootMachine(t, dir, number)
	}

	const (
		install = "clusterd install --role server --repository-url https://a.test --repository-key $MACHINES/key.gpg"
		three   = " --cluster prod 10.0.1.1 10.0.1.2 10.0.1.3"
		count   = "clusterd get servers | grep -cE 'leader|voter'"
	)

	runShell(t, "ssh -- 10.0.1.3 'ip route add blackhole 10.0.1.2'")
	runShell(t, "! "+install+three, "10.0.1.3: it cannot reach m2", "7946/udp", "Nothing has changed")
	runShell(t, "ssh -- 10.0.1.1 'test ! -e /run/installed'; ssh -- 10.0.1.3 'ip route delete 10.0.1.2'")

	// The third server cannot write its settings. Only its approval stays, until the next run has used it.
	const unfinished = "clusterd get tokens -o json | grep -o 'unfinished clusterd install of [0-9.]*' | sort -u"

	runShell(t, "ssh -- 10.0.1.3 'mount -o remount,ro /etc/clusterd'")
	runShell(t, "! "+install+three, "New cluster prod", "To resume")
	runShell(t, `test "$(`+unfinished+`)" = 'unfinished clusterd install of 10.0.1.3'`)
	runShell(t, "ssh -- 10.0.1.3 'mount -o remount,rw /etc/clusterd'")

	runShell(t, install+three, "is ready")
	runShell(t, `test -z "$(`+unfinished+`)"`)
	runShell(t, count, "3")

	const addresses = "https://10.0.1.1:7443,https://10.0.1.2:7443,https://10.0.1.3:7443 "

	runShell(t, "clusterd cluster list", addresses)

	// A machine that is not named first cannot draw the others into its cluster.
	runShell(t, "clusterd cluster forget prod; ! "+install+" 10.0.1.4 10.0.1.1", "name its first server first")

	// Another computer, or one that has lost its login, gets it from the first server.
	runShell(t, install+three, "Existing cluster prod")
	runShell(t, "clusterd cluster list", addresses)

	// A port that is closed later is replaced by ssh, and a new cluster gets ssh from the start.
	runShell(t, "ip route add unreachable 10.0.1.1; ip route add unreachable 10.0.1.4")
	runShell(t, install+three, "reaches the API at ssh://10.0.1.1")
	runShell(t, "clusterd cluster list", " https://10.0.1.2:7443,https://10.0.1.3:7443,ssh://10.0.1.1 ")

	// A second cluster leaves the login of the first alone, and takes none of its machines.
	runShell(t, "! "+install+" --cluster test 10.0.1.1", "the data of another cluster than test")
	runShell(t, install+" --cluster test 10.0.1.4", "New cluster test", "ssh://10.0.1.4")
	runShell(t, "! "+install+" 10.0.1.1", "the data of another cluster than test")
	runShell(t, "clusterd cluster use prod >/dev/null; "+count, "3")
}

// runShell runs a script, which must succeed and print all texts.
func runShell(t *testing.T, script string, texts ...string) {
	t.Helper()

	ctx, cancel := context.WithTimeout(t.Context(), 3*testkit.Timeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.WaitDelay = testkit.Timeout

	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}

	for _, text := range texts {
		if !strings.Contains(string(out), text) {
			t.Fatalf("%s: got\n%s\nwant %q", script, out, text)
		}
	}
}

// bootMachine creates the machine 10.0.1.NUMBER. Its processes end with the test.
func bootMachine(t *testing.T, dir string, number int) {
	t.Helper()

	cmd := exec.Command("sh", "-c", `exec unshare --net --uts --pid --fork --mount-proc "$(command -v boot)" $0`,
		fmt.Sprint(number))
	cmd.Stderr = t.Output()

	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()

	if err := cmp.Or(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		stdin.Close()
		_ = cmd.Wait() // a failed boot is reported below
	})

	if !bufio.NewScanner(stdout).Scan() {
		t.Fatalf("machine %d has not booted", number)
	}

	address := fmt.Sprint("10.0.1.", number)
	writeFile(t, filepath.Join(dir, address), fmt.Sprint(cmd.Process.Pid))

	runShell(t, fmt.Sprintf(`ip link add m%d up master lab type veth peer eth0 netns %d
ssh -- %s 'ip link set lo up && ip link set eth0 up && ip address add %[3]s/24 dev eth0'`,
		number, cmd.Process.Pid, address))
}
