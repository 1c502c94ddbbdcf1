//go:build linux

package installed

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// SuiteVariable names the suite of Debian whose containerd and Docker are started. Empty: that of the machine.
const SuiteVariable = "CLUSTERD_TEST_SUITE"

// findRoot returns the directory with the files of a suite of Debian. "default" is the machine's suite.
func findRoot(suite string) string { return testkit.Path(".cache/installed/" + suite) }

// listSuites returns the suites whose programs are used, the preferred one first.
func listSuites() []string { return append(strings.Fields(os.Getenv(SuiteVariable)), "default") }

// Programs is the testkit.Requirement of this package. The functions that start a daemon check it themselves.
func Programs() error {
	for _, suite := range listSuites() {
		if _, err := os.Stat(findRoot(suite)); err != nil {
			return fmt.Errorf("needs Debian's daemons, such as containerd: run make .cache/installed/%s", suite)
		}
	}

	return nil
}

// Env returns the environment of the test, in which the unpacked programs and their libraries are found.
func Env() []string {
	var path []string
	for _, suite := range listSuites() {
		path = append(path, findRoot(suite)+"/usr/bin", findRoot(suite)+"/usr/sbin")
	}

	path = append(path, os.Getenv("PATH"), "/usr/sbin")
	libraries := findLibraries()

	return append(os.Environ(),
		"PATH="+strings.Join(path, ":"),
		"LD_LIBRARY_PATH="+libraries,
		"XTABLES_LIBDIR="+libraries+"/xtables")
}

// findLibraries returns the directory of the unpacked libraries and modules, which is named after the architecture.
func findLibraries() string {
	dirs, _ := filepath.Glob(findRoot("default") + "/usr/lib/*-linux-gnu") // the pattern is valid
	if len(dirs) == 0 {
		return ""
	}

	return dirs[0]
}

// Command returns a command for a program such as iptables or ctr. For ufw and firewall-cmd, see Firewall. network is
// the file of the network namespace to run it in, or "" for that of the test.
func Command(network, program string, args ...string) *exec.Cmd {
	cmd := exec.Command("env") // which looks for the program in the PATH of Env
	if network != "" {
		cmd = exec.Command("nsenter", "--net="+network)
	}

	cmd.Args = append(append(cmd.Args, program), args...)
	cmd.Env = Env()

	return cmd
}

// Run runs Command and returns its output. It fails the test if the program fails.
func Run(t testing.TB, network, program string, args ...string) string {
	t.Helper()

	return run(t, Command(network, program, args...))
}

func run(t testing.TB, cmd *exec.Cmd) string {
	t.Helper()

	var stderr strings.Builder
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}

	return string(out)
}

// newDir returns a directory that is removed with its mounts after the test. Its path is short enough for sockets.
func newDir(t testing.TB) string {
	t.Helper()
	testkit.Require(t, testkit.Root, Programs)

	dir, err := os.MkdirTemp("/tmp", "in") //nolint:usetesting // t.TempDir is too long for sockets
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if _, err := mounts.Unmount(dir); err != nil {
			t.Error(err)
			return
		}

		_ = os.RemoveAll(dir)
	})

	if err := os.Chmod(dir, 0o711); err != nil { // for the root of pods
		t.Fatal(err)
	}

	return dir
}

func writeFile(t testing.TB, path string, content []byte) {
	t.Helper()

	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// StartOther runs a shell command with further variables, for a daemon that Debian does not have. It waits until
// that listens at the socket.
func StartOther(t testing.TB, socket, command string, env ...string) *Daemon {
	t.Helper()

	newCommand := func() *exec.Cmd {
		cmd := Command("", "sh", "-c", "exec "+command)
		cmd.Env = append(cmd.Env, env...)

		return cmd
	}

	return startDaemon(t, newDir(t)+"/daemon.log", newCommand, func() error { return checkSocket(socket) })
}

// checkSocket returns nil if a process listens at the path.
func checkSocket(path string) error {
	conn, err := net.Dial("unix", path)
	if err != nil {
		return err
	}

	return conn.Close()
}
