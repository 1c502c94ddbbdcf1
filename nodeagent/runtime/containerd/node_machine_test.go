//go:build linux && !short

package containerd_test

import (
	"archive/tar"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/leases"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testbuild"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/daemon"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/runtimetest"
)

const toolboxImage = "docker.io/library/toolbox:1"

// TestMain runs the test program as containerd if its first argument is "containerd",
// like nodeagent does.
func TestMain(m *testing.M) {
	testkit.Isolate()

	if len(os.Args) > 1 && os.Args[1] == "containerd" {
		if err := daemon.Main(context.Background(), os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, "containerd:", err)
			os.Exit(1)
		}

		return
	}

	code := m.Run()
	pool.stop()
	os.Exit(code)
}

// poolSize is how many tests run at a time. Each has a daemon to itself, so it may kill it, and whatever is left
// after the test is a leak. Daemons are reused, because starting one costs more than most tests.
const poolSize = 6

// machinePool has the machines of all tests.
type machinePool struct {
	once sync.Once
	err  error // of the start
	dir  string
	all  []*machine
	idle chan *machine
}

var pool machinePool

// machine is a containerd daemon with the toolbox image.
type machine struct {
	dir       string
	daemon    daemon.Config
	config    containerd.Config
	process   *exec.Cmd
	runtime   *containerd.Runtime
	hasLeaked bool

	installed      *installedDaemon // nil with the built-in containerd, which daemon and process describe
	foreignSockets []string         // of the shims of earlier tests
}

// acquireMachine returns a machine that no other test uses until this one ends.
func acquireMachine(tb testing.TB) *machine {
	tb.Helper()

	if kind := os.Getenv(runtimeVariable); kind != "" {
		return newInstalledMachine(tb, startInstalled(tb, kind))
	}

	return acquireBuiltinMachine(tb)
}

func acquireBuiltinMachine(tb testing.TB) *machine {
	tb.Helper()

	pool.require(tb)

	m := <-pool.idle
	tb.Cleanup(func() { pool.idle <- m })

	return m
}

// require starts the pool, unless it runs.
func (p *machinePool) require(tb testing.TB) {
	tb.Helper()
	testkit.Require(tb, testkit.Root)

	p.once.Do(func() { p.err = p.start(tb.Context()) })

	if p.err != nil {
		tb.Fatal(p.err)
	}
}

// start starts all machines before any test uses one: containerd.Open sets the directory for temporary mounts
// of the whole process.
func (p *machinePool) start(ctx context.Context) (err error) {
	if p.dir, err = os.MkdirTemp("/tmp", "cd"); err != nil { // sockets need a short path
		return err
	}

	if err := os.Chmod(p.dir, 0o711); err != nil { // for the root of pods
		return err
	}

	err = testbuild.Programs(p.dir, "nodeagent/clusterd-shim", "nodeagent/runtime/runtimetest/toolbox")
	if err != nil {
		return err
	}

	archive, err := toolboxArchive(toolboxImage, nil)
	if err != nil {
		return err
	}

	p.idle = make(chan *machine, poolSize)

	for i := range poolSize {
		m := &machine{dir: filepath.Join(p.dir, strconv.Itoa(i))}
		p.all = append(p.all, m)

		if err := m.start(p.dir); err != nil {
			return err
		}

		if _, err := runtimetest.Load(ctx, m.runtime, archive); err != nil {
			return err
		}

		p.idle <- m
	}

	return nil
}

func (p *machinePool) stop() {
	for _, m := range p.all {
		m.stop()
	}

	_ = os.RemoveAll(p.dir)
}

// start starts the daemon and opens the runtime. The machine gets its own path of the shim, which identifies
// its processes.
func (m *machine) start(programDir string) (err error) {
	// runc copies itself at each start if its directory contains its state.
	bin := filepath.Join(m.dir, "bin")
	if err := os.MkdirAll(bin, 0o711); err != nil {
		return err
	}

	for _, program := range []string{"clusterd-shim", "clusterd-init", "clusterd-runc"} {
		if err := os.Link(filepath.Join(programDir, program), filepath.Join(bin, program)); err != nil {
			return err
		}
	}

	m.daemon = daemon.Config{DataDir: m.dir + "/data/containerd", RunDir: m.dir + "/run"}
	m.config = containerd.Config{
		Address: m.daemon.Address(),
		DataDir: m.dir + "/data",
		RunDir:  m.dir + "/run",
		Cgroup:  fmt.Sprintf("/clusterd-test-%d-%s", os.Getpid(), filepath.Base(m.dir)),
		Shim:    m.dir + "/bin/clusterd-shim",

		PodsMemory:    2 << 30,
		LayersDir:     m.dir + "/layers",
		RegistriesDir: m.dir + "/registries",
	}
	if err := os.Mkdir(m.config.LayersDir, 0o700); err != nil {
		return err
	}

	if m.installed != nil {
		m.config.Address = m.installed.address
		m.config.External = true
	} else if err := m.boot(); err != nil {
		return err
	}

	m.runtime, err = containerd.Open(m.config)

	return err
}

// boot starts the daemon and waits until it answers.
func (m *machine) boot() error {
	args, err := m.daemon.Prepare()
	if err != nil {
		return err
	}

	log, err := os.OpenFile(m.dir+"/containerd.log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	m.process = exec.Command(os.Args[0], args...)
	m.process.Stdout = log
	m.process.Stderr = log
	if err := m.process.Start(); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
	defer cancel()

	if err := m.daemon.Wait(ctx); err != nil {
		b, _ := os.ReadFile(log.Name())
		return fmt.Errorf("%w\n%s", err, b)
	}

	return nil
}

// crash kills the daemon, calls during and restarts it.
func (m *machine) crash(t *testing.T, during func()) {
	t.Helper()

	if m.installed != nil {
		m.installed.restart(t, during)
	} else {
		m.signalDaemon(syscall.SIGKILL)
		during()

		if err := m.boot(); err != nil {
			t.Fatal(err)
		}
	}

	testkit.EventuallyNoError(t, "the runtime has reconnected", func() error {
		_, err := m.runtime.List(t.Context())
		return err
	})
}

// signalDaemon ends the daemon, if it runs, and waits for that.
func (m *machine) signalDaemon(signal syscall.Signal) {
	if m.process != nil && m.process.Process != nil {
		_ = m.process.Process.Signal(signal)
		_ = m.process.Wait()
	}
}

func (m *machine) stop() {
	if m.runtime != nil {
		// Remove the containers that a failed test left behind.
		ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
		defer cancel()

		all, _ := m.runtime.List(ctx)
		for _, st := range all {
			_ = m.runtime.Remove(ctx, st.ID)
		}

		m.runtime.Close()
	}

	m.signalDaemon(syscall.SIGTERM)

	if m.config.Cgroup != "" {
		_, _ = cgroup.Remove(cgroup.Root, m.config.Cgroup)
	}
}

// leaks returns the remains of removed containers. It waits for them to disappear, because a shim needs a
// moment to exit.
func (m *machine) leaks() []string {
	// containerd deletes the files of removed snapshots later, unless its garbage collection is triggered.
	if err := m.collect(); err != nil {
		return []string{err.Error()}
	}

	deadline := time.Now().Add(testkit.Timeout)

	for {
		left := m.listRemains()
		if len(left) == 0 {
			return nil
		}

		// The tests after the first leak would wait in vain.
		if m.hasLeaked || time.Now().After(deadline) {
			m.hasLeaked = true
			return left
		}

		time.Sleep(50 * time.Millisecond)
	}
}

// newClient returns containerd's own client for the daemon.
func (m *machine) newClient() (*client.Client, error) {
	return client.New(m.config.Address, client.WithDefaultNamespace("clusterd"), client.WithTimeout(testkit.Timeout))
}

// collect runs the daemon's garbage collection.
func (m *machine) collect() error {
	c, err := m.newClient()
	if err != nil {
		return err
	}
	defer c.Close()

	l, err := c.LeasesService().Create(context.Background(), leases.WithRandomID())
	if err != nil {
		return err
	}

	return c.LeasesService().Delete(context.Background(), l, leases.SynchronousDelete)
}

// daemonFiles are the paths of a containerd.
type daemonFiles struct{ root, state, log string }

func (m *machine) getFiles() daemonFiles {
	if m.installed != nil {
		return m.installed.files
	}

	return daemonFiles{root: m.daemon.DataDir + "/root", state: m.dir + "/run/state", log: m.dir + "/containerd.log"}
}

// listMounts returns the mounts of containers, without those of sandboxes.
func (m *machine) listMounts() (points []string) {
	all, _ := mounts.Below(m.dir, m.getFiles().state)
	for _, mount := range all {
		if !strings.Contains(mount.Mountpoint, "/ns-") {
			points = append(points, mount.Mountpoint)
		}
	}

	return points
}

// listShims returns the process IDs of the machine's shims.
func (m *machine) listShims() (pids []int) {
	processes, _ := procfs.AllProcs()
	for _, process := range processes {
		if args, _ := process.CmdLine(); len(args) > 0 && args[0] == m.config.Shim {
			pids = append(pids, process.PID)
		}
	}

	return pids
}

// listRemains returns everything that exists for containers.
func (m *machine) listRemains() (left []string) {
	for _, point := range m.listMounts() {
		left = append(left, "mount "+point)
	}

	for _, dir := range cgroup.FindDirs(cgroup.Root, m.config.Cgroup+"/pods") {
		entries, _ := os.ReadDir(dir)
		for _, entry := range entries {
			if entry.IsDir() {
				left = append(left, "cgroup "+filepath.Join(dir, entry.Name()))
			}
		}
	}

	for _, pid := range m.listShims() {
		left = append(left, fmt.Sprintf("shim %d", pid))
	}

	patterns := []string{
		m.getFiles().state + "/*/clusterd/*",
		m.getFiles().root + "/io.containerd.snapshotter.v1.overlayfs/snapshots/*/work/work",
	}

	for _, dir := range []string{
		"data/journal", "run/runc/*", "run/exec", "run/mounts", "run/s", "run/users", "layers",
	} {
		patterns = append(patterns, filepath.Join(m.dir, dir, "*"))
	}

	if m.installed != nil {
		for _, socket := range listSharedSockets() {
			if !slices.Contains(m.foreignSockets, socket) {
				left = append(left, "file "+socket)
			}
		}
	}

	for _, pattern := range patterns {
		files, _ := filepath.Glob(pattern)
		for _, f := range files {
			left = append(left, "file "+f)
		}
	}

	return left
}

// sandbox creates pinned namespaces for a pod, like the agent does by default.
func (m *machine) sandbox(tb testing.TB, pod string) runtime.Sandbox {
	tb.Helper()

	info, err := m.runtime.Info(tb.Context())
	if err != nil {
		tb.Fatal(err)
	}

	hasUsers := info.Lacks[runtime.UserNamespaces] == ""

	return runtimetest.NewSandbox(tb, m.dir, pod, runtimetest.SandboxSpec{HasUsers: hasUsers})
}

// hostUsersSandbox is like sandbox, for a pod without a user namespace.
func (m *machine) hostUsersSandbox(tb testing.TB, pod string) runtime.Sandbox {
	tb.Helper()

	return runtimetest.NewSandbox(tb, m.dir, pod, runtimetest.SandboxSpec{})
}

// toolboxLayer returns the files of the toolbox image. The layer is not compressed, because
// that would take most of the time of each import.
var toolboxLayer = sync.OnceValues(func() (v1.Layer, error) {
	b, err := os.ReadFile(filepath.Join(pool.dir, "toolbox"))
	if err != nil {
		return nil, err
	}

	files := new(bytes.Buffer)

	w := tar.NewWriter(files)
	for _, f := range []struct {
		name string
		body []byte
	}{{"toolbox", b}, {"run/in-image", []byte("from the image\n")}, {"etc/hosts", nil}} {
		err := w.WriteHeader(&tar.Header{Name: f.name, Mode: 0o755, Size: int64(len(f.body)), Typeflag: tar.TypeReg})
		if err != nil {
			return nil, err
		}

		if _, err := w.Write(f.body); err != nil {
			return nil, err
		}
	}

	if err := w.Close(); err != nil {
		return nil, err
	}

	return static.NewLayer(files.Bytes(), types.OCIUncompressedLayer), nil
})

// toolbox returns an image with the toolbox program.
func toolbox(change func(*v1.Config)) (v1.Image, error) {
	layer, err := toolboxLayer()
	if err != nil {
		return nil, err
	}

	image := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	if image, err = mutate.AppendLayers(image, layer); err != nil {
		return nil, err
	}

	config, err := image.ConfigFile()
	if err != nil {
		return nil, err
	}

	config = config.DeepCopy()
	config.OS = "linux"
	config.Architecture = goruntime.GOARCH

	config.Config.Entrypoint = []string{"/toolbox"}

	config.Config.StopSignal = "SIGTERM"
	config.Config.Healthcheck = &v1.HealthConfig{Test: []string{"CMD", "/toolbox", "exit=0"}, Retries: 5}
	config.Config.Env = []string{"PATH=/usr/bin:/bin"}
	if change != nil {
		change(&config.Config)
	}

	return mutate.ConfigFile(image, config)
}

// toolboxArchive returns an OCI layout tar with that image.
func toolboxArchive(name string, change func(*v1.Config)) ([]byte, error) {
	image, err := toolbox(change)
	if err != nil {
		return nil, err
	}

	return archiveImage(name, image)
}

// archiveImage returns an OCI layout tar with an image.
func archiveImage(name string, image v1.Image) ([]byte, error) {
	return archiveLayout(func(l layout.Path) error { return l.AppendImage(image, withName(name)) })
}

func withName(name string) layout.Option {
	return layout.WithAnnotations(map[string]string{"org.opencontainers.image.ref.name": name})
}

// archiveLayout returns a tar archive of the OCI layout that fill writes.
func archiveLayout(fill func(layout.Path) error) ([]byte, error) {
	dir, err := os.MkdirTemp("", "oci")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)

	l, err := layout.Write(dir, empty.Index)
	if err != nil {
		return nil, err
	}

	if err := fill(l); err != nil {
		return nil, err
	}

	out := new(bytes.Buffer)

	archive := tar.NewWriter(out)
	if err := archive.AddFS(os.DirFS(dir)); err != nil {
		return nil, err
	}

	err = archive.Close()

	return out.Bytes(), err
}
