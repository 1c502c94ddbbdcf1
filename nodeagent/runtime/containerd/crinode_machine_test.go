//go:build linux && !short

package containerd_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/runtimetest"
)

// The tests of package cri with real containers are here, because its images are in the built-in containerd.
//
// They use Debian's containerd. For another runtime, such as CRI-O, set CLUSTERD_TEST_CRI to its socket, and
// CLUSTERD_TEST_CRI_START to a shell command that runs it. It must run in the namespaces of the test. The command
// finds the files of cri.Settings for CRI-O below $ETC. What a reboot deletes belongs below $STATE: the state of
// containers, and the mounts of their namespaces.
const (
	criSocketVariable = "CLUSTERD_TEST_CRI"
	criStartVariable  = "CLUSTERD_TEST_CRI_START"
)

// criNode is a CRI runtime with a machine as its store.
type criNode struct {
	*cri.Runtime

	store    *machine
	config   cri.Config
	etc      string
	daemon   *installed.Daemon
	stateDir string // of the runtime; a reboot deletes it
	shimMark string // text in the arguments of the runtime's shims or monitors
	client   criapi.RuntimeServiceClient
	images   criapi.ImageServiceClient

	hasLeaked bool
}

// newCRINode starts a runtime with the files of cri.Settings. Further settings for containerd replace theirs.
func newCRINode(tb testing.TB, settings ...string) *criNode {
	tb.Helper()
	testkit.Require(tb, testkit.Root, installed.Programs)

	store := acquireBuiltinMachine(tb)
	dir := tb.TempDir()
	n := &criNode{
		store: store,
		etc:   dir + "/etc",
		config: cri.Config{
			DataDir:    dir + "/data",
			RunDir:     dir + "/run",
			Cgroup:     store.config.Cgroup,
			ProgramDir: dir + "/bin",
			PodsMemory: store.config.PodsMemory,
			Registry:   testkit.FreeAddress(tb),
			Store:      store.runtime,
		},
	}

	must(tb, os.Mkdir(n.config.ProgramDir, 0o755))

	for _, program := range []string{"clusterd-init", cri.KeeperProgram} {
		must(tb, os.Symlink(filepath.Join(pool.dir, program), filepath.Join(n.config.ProgramDir, program)))
	}

	must(tb, os.Symlink(store.dir+"/bin/clusterd-runc", n.config.ProgramDir+"/clusterd-runc"))

	if socket := os.Getenv(criSocketVariable); socket != "" {
		if len(settings) > 0 {
			tb.Skip("this test has settings for containerd")
		}

		n.startOther(tb, socket)
	} else {
		n.startContainerd(tb, settings)
	}

	conn, err := grpc.NewClient("unix://"+n.config.Address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(tb, err)

	n.client = criapi.NewRuntimeServiceClient(conn)
	n.images = criapi.NewImageServiceClient(conn)
	n.open(tb)

	tb.Cleanup(func() {
		n.removeAll(tb)
		must(tb, errors.Join(n.Close(), conn.Close()))
	})

	return n
}

func must(tb testing.TB, err error) {
	tb.Helper()

	if err != nil {
		tb.Fatal(err)
	}
}

// writeSettings returns the content of the main file.
func (n *criNode) writeSettings(tb testing.TB, product cri.Product) string {
	tb.Helper()

	files := cri.Settings(product, cri.Setup{
		ProgramDir: n.config.ProgramDir,
		RunDir:     n.config.RunDir,
		Registry:   n.config.Registry,
		EtcDir:     n.etc,
	})
	for _, f := range files {
		must(tb, os.MkdirAll(filepath.Dir(f.Path), 0o755))
		writeProgram(tb, f.Path, f.Content)
	}

	return files[0].Content
}

// writeProgram lets another process write the file. A child of this one could inherit it, and then nobody can run it.
func writeProgram(tb testing.TB, path, content string) {
	tb.Helper()

	write := exec.Command("sh", "-c", `rm -f "$0" && cat >"$0" && chmod 755 "$0"`, path)
	write.Stdin = strings.NewReader(content)
	must(tb, write.Run())
}

func (n *criNode) startContainerd(tb testing.TB, settings []string) {
	tb.Helper()

	const findableMounts = "plugins.'io.containerd.grpc.v1.cri'.netns_mounts_under_state_dir = true"

	settings = append([]string{n.writeSettings(tb, cri.Containerd), findableMounts}, settings...)
	daemon := installed.StartContainerd(tb, installed.ContainerdConfig{CRI: true, Settings: settings})

	n.daemon = daemon.Daemon
	n.stateDir = daemon.State
	n.shimMark = "-address\x00" + daemon.Address
	n.config.Address = daemon.Address
}

func (n *criNode) startOther(tb testing.TB, socket string) {
	tb.Helper()

	n.writeSettings(tb, cri.CRIO)
	n.config.Address = socket
	n.stateDir = filepath.Dir(n.etc) + "/state"
	n.shimMark = n.stateDir + "/"
	n.daemon = installed.StartOther(tb, socket, os.Getenv(criStartVariable), "ETC="+n.etc, "STATE="+n.stateDir)
}

func (n *criNode) open(tb testing.TB) {
	tb.Helper()

	// An agent that was killed while it started a keeper leaves its port to that child, until the child's exec.
	// On a node, the supervisor starts the agent again.
	testkit.EventuallyNoError(tb, "the runtime opens", func() error {
		opened, err := cri.Open(n.config)
		if err == nil {
			n.Runtime = opened
		}

		return err
	})
	n.waitUntilReady(tb)
}

func (n *criNode) waitUntilReady(tb testing.TB) {
	tb.Helper()

	testkit.EventuallyNoError(tb, "the runtime answers", func() error {
		_, err := n.List(tb.Context())
		return err
	})
}

func (n *criNode) crash(t *testing.T, during func()) {
	t.Helper()

	n.daemon.Stop(syscall.SIGKILL)

	defer n.waitUntilReady(t)
	defer n.daemon.Start(t) // also after a failure, so that the containers can be removed

	during()
}

// newNode returns the node for one part of the conformance suite.
func (n *criNode) newNode(t *testing.T) *runtimetest.Node {
	node := n.store.newNode()
	node.Runtime = n.Runtime
	node.Leaks = n.leaks
	node.Crash = n.crash
	node.Reopen = func(t *testing.T) {
		must(t, n.Close())
		n.open(t)
		node.Runtime = n.Runtime
	}

	info, err := n.Info(t.Context())
	must(t, err)

	// containerd 2 forgets the shim of a pod whose pause process ends before its containers. CRI cannot stop that.
	if strings.HasPrefix(info.Version, "containerd 2.") && filepath.Base(t.Name()) == "SandboxLost" {
		node.Leaks = func() []string {
			for _, pid := range n.listShims() {
				_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
			}

			return n.leaks()
		}
	}

	return node
}

// removeAll removes all pods like an agent that has none, and requires that nothing is left.
func (n *criNode) removeAll(tb testing.TB) {
	tb.Helper()

	testkit.EventuallyNoError(tb, "all pods are removed", func() error {
		pods, err := n.Pods(context.Background())
		for _, pod := range pods {
			err = errors.Join(err, n.RemovePod(context.Background(), pod))
		}

		return err
	})

	for _, l := range n.leaks() {
		tb.Errorf("left behind: %s", l)
	}
}

// leaks returns the remains of removed pods. It waits for them to disappear, because a shim needs a moment to exit.
func (n *criNode) leaks() []string {
	deadline := time.Now().Add(testkit.Timeout)

	left := n.listRemains()
	for len(left) > 0 && !n.hasLeaked && time.Now().Before(deadline) {
		time.Sleep(50 * time.Millisecond)

		left = n.listRemains()
	}

	n.hasLeaked = n.hasLeaked || len(left) > 0

	return append(left, n.store.leaks()...) // with the cgroups of pods
}

func (n *criNode) listRemains() (left []string) {
	sandboxes, err := n.client.ListPodSandbox(context.Background(), &criapi.ListPodSandboxRequest{})
	if err != nil {
		left = append(left, "unknown sandboxes: "+err.Error())
	}

	for _, sandbox := range sandboxes.GetItems() {
		left = append(left, "sandbox "+sandbox.GetMetadata().GetUid())
	}

	for _, pid := range n.listKeepers() {
		left = append(left, fmt.Sprint("keeper ", pid))
	}

	for _, pid := range n.listShims() {
		left = append(left, fmt.Sprint("shim ", pid))
	}

	below, _ := mounts.Below(n.config.RunDir, n.stateDir)
	for _, mount := range below {
		left = append(left, "mount "+mount.Mountpoint)
	}

	for _, dir := range []string{n.config.DataDir, n.config.RunDir} {
		files, _ := filepath.Glob(dir + "/*/*")
		for _, f := range files {
			left = append(left, "file "+f)
		}
	}

	return left
}

func (n *criNode) listKeepers() []int { return findProcesses("keep\x00" + n.config.RunDir + "/") }
func (n *criNode) listShims() []int   { return findProcesses(n.shimMark) }

// findProcesses returns the processes with a text in their arguments, which are separated by zero bytes.
func findProcesses(text string) (pids []int) {
	all, _ := procfs.AllProcs()
	for _, process := range all {
		if args, _ := process.CmdLine(); strings.Contains(strings.Join(args, "\x00"), text) {
			pids = append(pids, process.PID)
		}
	}

	return pids
}

// container returns the toolbox container of a new pod.
func (n *criNode) container(tb testing.TB, pod string, script ...string) runtime.Container {
	tb.Helper()

	return runtime.Container{
		ID:      pod + "-main",
		Pod:     pod,
		Image:   toolboxImage,
		Args:    script,
		Sandbox: n.store.hostUsersSandbox(tb, pod),
		LogPath: filepath.Join(tb.TempDir(), "main.log"),
	}
}

func (n *criNode) start(tb testing.TB, c runtime.Container) runtime.Status {
	tb.Helper()

	status, err := createAndStart(tb.Context(), n, c)
	must(tb, err)

	return status
}

func createAndStart(ctx context.Context, r runtime.Containers, c runtime.Container) (runtime.Status, error) {
	if err := r.Create(ctx, c); err != nil {
		return runtime.Status{}, err
	}

	return r.Start(ctx, c.ID)
}

func (n *criNode) exit(t *testing.T, id string) runtime.Exit {
	t.Helper()

	var status runtime.Status

	testkit.Eventually(t, "the container has ended", func() bool {
		var err error

		status, err = n.Status(t.Context(), id)
		must(t, err)

		return status.State == runtime.Exited
	})

	return status.Exit
}

// run runs a container to its end, and returns its output.
func (n *criNode) run(t *testing.T, c runtime.Container) string {
	t.Helper()

	n.start(t, c)
	n.exit(t, c.ID)

	return n.asPod(t).output(c)
}

// asPod gives access to the helpers for logs and images.
func (n *criNode) asPod(t *testing.T) *pod { return &pod{t: t, m: n.store} }
