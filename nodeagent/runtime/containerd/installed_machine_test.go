//go:build linux && !short

package containerd_test

import (
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/grpc"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/runtimetest"
)

// Tests with an installed daemon do not run in parallel. They open a runtime, which sets the directory for
// temporary mounts of the whole process, and their shims share /run/containerd/s.

// runtimeVariable gives all tests an installed daemon: "containerd", or "docker" for the one that dockerd starts.
// It needs -parallel 1. See make soak.
const runtimeVariable = "CLUSTERD_TEST_RUNTIME"

// installedDaemon is a containerd of the machine.
type installedDaemon struct {
	address string
	files   daemonFiles
	process *installed.Daemon // containerd, or the dockerd that runs it
	stop    syscall.Signal    // ends containerd
}

func startInstalled(tb testing.TB, kind string) *installedDaemon {
	tb.Helper()

	if kind == "docker" {
		return describeDocker(startDockerWithContainerd(tb))
	}

	return describeContainerd(installed.StartContainerd(tb, installed.ContainerdConfig{}))
}

func startDockerWithContainerd(tb testing.TB) *installed.Docker {
	tb.Helper()

	return installed.StartDocker(tb, installed.DockerConfig{OwnsContainerd: true, Flags: installed.NoDockerNetwork})
}

func describeContainerd(c *installed.Containerd) *installedDaemon {
	return &installedDaemon{
		address: c.Address,
		files:   daemonFiles{root: c.Root, state: c.State, log: c.LogFile},
		process: c.Daemon,
		stop:    syscall.SIGKILL,
	}
}

func describeDocker(d *installed.Docker) *installedDaemon {
	const below = "/containerd/daemon"

	return &installedDaemon{
		address: d.Containerd,
		files:   daemonFiles{root: d.DataRoot + below, state: d.ExecRoot + below, log: d.LogFile},
		process: d.Daemon,
		stop:    syscall.SIGTERM,
	}
}

func (d *installedDaemon) restart(t *testing.T, during func()) {
	t.Helper()

	d.process.Stop(d.stop)
	defer d.process.Start(t) // also after a failure, so that the containers can be removed

	during()
}

// newInstalledMachine returns a machine for a daemon, with the toolbox image. Its directory stays until all tests
// have ended, because it may have the temporary mounts of the process.
func newInstalledMachine(tb testing.TB, daemon *installedDaemon) *machine {
	tb.Helper()

	pool.require(tb)

	dir, err := os.MkdirTemp(pool.dir, "") //nolint:usetesting // it must outlive the test
	if err != nil {
		tb.Fatal(err)
	}

	m := &machine{dir: dir, installed: daemon, foreignSockets: listSharedSockets()}
	tb.Cleanup(m.stop)

	if err := errors.Join(os.Chmod(dir, 0o711), m.start(pool.dir)); err != nil {
		tb.Fatal(err)
	}

	archive, err := toolboxArchive(toolboxImage, nil)
	if err != nil {
		tb.Fatal(err)
	}

	if _, err := runtimetest.Load(tb.Context(), m.runtime, archive); err != nil {
		tb.Fatal(err)
	}

	return m
}

// listSharedSockets returns the sockets of the shims of all installed daemons.
func listSharedSockets() []string {
	sockets, _ := filepath.Glob("/run/containerd/s/*")
	return sockets
}

// openAt returns another runtime with the directories of the machine, for the socket at an address.
func (m *machine) openAt(t *testing.T, address string) *containerd.Runtime {
	t.Helper()

	config := m.config
	config.Address = address
	config.External = true

	return openRuntime(t, config)
}

func openRuntime(t *testing.T, config containerd.Config) *containerd.Runtime {
	t.Helper()

	r, err := containerd.Open(config)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { r.Close() })

	return r
}

func wantError(t *testing.T, what string, got error, want string) {
	t.Helper()

	if got == nil || !strings.Contains(got.Error(), want) {
		t.Errorf("%s: got %v, want an error with %q", what, got, want)
	}
}

// checkSurvives checks that a container is not affected by a disturbance, and that its shim still takes requests.
func (p *pod) checkSurvives(disturb func()) {
	p.t.Helper()

	if err := p.m.runtime.Verify(p.t.Context()); err != nil {
		p.t.Fatal(err)
	}

	before := p.start(p.container("main", "forever"))

	disturb()

	after, err := p.m.runtime.Status(p.t.Context(), before.ID)
	if err != nil || after.State != runtime.Running || after.PID != before.PID {
		p.t.Fatalf("got %+v (%v), want running as process %d", after, err, before.PID)
	}

	if got := p.run(p.container("next", "print=hello")); got != "hello\n" {
		p.t.Errorf("the pod's next container printed %q, want hello", got)
	}
}

// Docker's packages run containerd as a service of its own.
func TestPodsSurviveDocker(t *testing.T) {
	daemon := installed.StartContainerd(t, installed.ContainerdConfig{})
	p := newPodOn(t, newInstalledMachine(t, describeContainerd(daemon)))
	docker := installed.StartDocker(t, installed.DockerConfig{
		Containerd: daemon.Address,
		Flags:      installed.NoDockerNetwork,
	})

	p.checkSurvives(func() {
		docker.Stop(syscall.SIGTERM)
		docker.Start(t)
		docker.Run(t, "system", "prune", "--all", "--force", "--volumes")
	})

	must(t, os.Chmod(filepath.Dir(daemon.Address), 0o700)) // like the directories of dockerd
	p.checkLacksUserNamespaces()
}

// checkLacksUserNamespaces is for a containerd whose directories only root can enter. The root of a pod is another
// user.
func (p *pod) checkLacksUserNamespaces() {
	p.t.Helper()

	c := p.container("mapped", "exit=0")
	c.Sandbox.User = "/proc/self/ns/user"
	wantError(p.t, "a user namespace", p.m.runtime.Create(p.t.Context(), c), "as a service of its own")
}

// systemd gives a service its own mount namespace for settings such as PrivateTmp, as a slave of the machine's.
func TestContainerdInAnotherMountNamespace(t *testing.T) {
	slave := installed.StartContainerd(t, installed.ContainerdConfig{Propagation: "slave"})
	p := newPodOn(t, newInstalledMachine(t, describeContainerd(slave)))
	p.checkSurvives(func() { p.m.crash(t, func() {}) })

	private := installed.StartContainerd(t, installed.ContainerdConfig{Propagation: "private"})
	wantError(t, "private mounts", p.m.openAt(t, private.Address).Verify(t.Context()), "the same files and mounts")
}

// containerd 1.6 reports a slow shim in another way. After a killed one, the check for leaks would find its socket.
func TestSlowAndKilledShimOfInstalled(t *testing.T) {
	p := newPodOn(t, newInstalledMachine(t, startInstalled(t, "containerd")))
	p.checkSlowShim()

	p.signalShims(syscall.SIGKILL)
	testkit.Eventually(t, "the container has ended with its shim", func() bool {
		return !p.exit(p.uid + "-main").Unknown
	})
}

func TestVerifyNamesTheWayOut(t *testing.T) {
	m := acquireBuiltinMachine(t)
	dir := t.TempDir()

	listen := func(name string) net.Listener {
		listener, err := net.Listen("unix", dir+"/"+name)
		if err != nil {
			t.Fatal(err)
		}

		return listener
	}

	web := &http.Server{ReadHeaderTimeout: testkit.Timeout}
	defer web.Close()

	other := grpc.NewServer()
	defer other.Stop()

	go web.Serve(listen("web"))     //nolint:errcheck // it ends with the test
	go other.Serve(listen("other")) //nolint:errcheck // the same

	limited := installed.StartContainerd(t, installed.ContainerdConfig{Settings: []string{`disabled_plugins = [
		"io.containerd.snapshotter.v1.overlayfs", "io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]`}})

	for address, want := range map[string]string{
		dir + "/missing": "start containerd or Docker",
		dir + "/web":     "not docker.sock",
		dir + "/other":   "use --runtime cri",
		limited.Address:  "remove it from disabled_plugins",
	} {
		wantError(t, address, m.openAt(t, address).Verify(t.Context()), want)
	}
}

func TestTwoNodesCannotShareAContainerd(t *testing.T) {
	p := newSerialPod(t)
	if err := p.m.runtime.Create(t.Context(), p.container("main")); err != nil {
		t.Fatal(err)
	}

	second := p.m.config
	second.External = true
	second.DataDir = t.TempDir()

	_, err := openRuntime(t, second).List(t.Context())
	wantError(t, "the list of the second node", err, "containers of another node")
}
