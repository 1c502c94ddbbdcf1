//go:build linux && !short

package sandbox

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	os.Exit(m.Run())
}

// probeScript prints what it can reach, and waits for the end of its input. Its argument is a port of the node.
const probeScript = `
exec 2>/dev/null
cd /; echo root: * etc/*
read -r text </data/file; echo "file: $text"
echo x >/data/new || echo read-only
kill -HUP $$ || echo no-hangup
echo >/dev/tcp/127.0.0.1/$1 || echo no-network
exec 3<>/dev/tcp/127.0.0.1/3128
printf 'CONNECT store:443 HTTP/1.1\r\nHost: store\r\n\r\nGET / HTTP/1.0\r\n\r\n' >&3
while read -r line <&3; do last=$line; done; echo "tunnel: $last"
echo "pid $$ on $HOSTNAME"
read -r
`

func TestProgramReachesOnlyItsMountsAndItsProxy(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("bash"))

	store := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, "stored")
	}))
	defer store.Close()

	files := t.TempDir()
	if err := os.WriteFile(filepath.Join(files, "file"), []byte("private\n"), 0); err != nil {
		t.Fatal(err)
	}

	s := Sandbox{
		Hostname:     "sandbox",
		Cgroup:       fmt.Sprint("/clusterd-sandbox-test-", os.Getpid()),
		Mounts:       []Mount{{Source: files, Target: "/data"}},
		Capabilities: []int{unix.CAP_DAC_OVERRIDE},
		Dial: func(context.Context, string) (net.Conn, error) {
			return net.Dial("tcp", store.Listener.Addr().String())
		},
	}
	defer s.Close()

	_, port, _ := net.SplitHostPort(store.Listener.Addr().String())
	cmd := exec.CommandContext(t.Context(), "bash", "-c", probeScript, "probe", port)
	stdin, _ := cmd.StdinPipe()
	stdout, _ := cmd.StdoutPipe()

	if err := s.Start(cmd); err != nil {
		t.Fatal(err)
	}

	defer func() {
		stdin.Close()
		_ = cmd.Wait() // read fails
	}()

	got := readUntil(stdout, "pid ")

	for _, name := range []string{"status", "cgroup"} {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", cmd.Process.Pid, name))
		got += string(text)
	}

	for _, want := range []string{
		"file: private", "read-only", "no-hangup", "no-network", "tunnel: stored", "pid 1 on sandbox",
		"CapPrm:\t0000000000000002", "CapBnd:\t0000000000000002", "NoNewPrivs:\t1", "Seccomp:\t2", s.Cgroup,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got no %q in\n%s", want, got)
		}
	}

	root, _, _ := strings.Cut(got, "\n")
	for _, forbidden := range []string{"proc", "sys", "var", "run", "passwd"} {
		if strings.Contains(root, forbidden) {
			t.Errorf("got %q, want no %s", root, forbidden)
		}
	}
}

// readUntil returns the lines up to the first one with a prefix.
func readUntil(r io.Reader, prefix string) (text string) {
	for lines := bufio.NewScanner(r); lines.Scan(); {
		text += lines.Text() + "\n"
		if strings.HasPrefix(lines.Text(), prefix) {
			break
		}
	}

	return text
}
