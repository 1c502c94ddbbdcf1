//go:build linux && !short

package containerd_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/runtimetest"
)

// pod is a sandbox with containers that are removed when the test ends.
type pod struct {
	t       *testing.T
	m       *machine
	uid     string
	sandbox runtime.Sandbox
	logs    string
}

// newPod returns a pod on its own machine. The test runs in parallel with others.
func newPod(t *testing.T) *pod {
	t.Parallel()
	return newSerialPod(t)
}

// newSerialPod is newPod for tests that change the directory for temporary mounts, which all machines share.
func newSerialPod(t *testing.T) *pod { return newPodOn(t, acquireMachine(t)) }

func newPodOn(t *testing.T, m *machine) *pod {
	p := &pod{t: t, m: m, uid: strings.ToLower(strings.ReplaceAll(t.Name(), "/", "-")), logs: t.TempDir()}
	p.sandbox = m.sandbox(t, p.uid)
	t.Cleanup(func() {
		all, err := m.runtime.List(context.Background())
		if err != nil {
			t.Error(err)
		}

		for _, st := range all {
			if err := m.runtime.Remove(context.Background(), st.ID); err != nil {
				t.Error(err)
			}
		}

		for _, l := range m.leaks() {
			t.Errorf("left behind: %s", l)
		}
	})

	return p
}

func (p *pod) container(name string, script ...string) runtime.Container {
	return runtime.Container{
		ID:      p.uid + "-" + name,
		Pod:     p.uid,
		Image:   toolboxImage,
		Args:    script,
		Sandbox: p.sandbox,
		LogPath: filepath.Join(p.logs, name+".log"),
	}
}

func (p *pod) start(c runtime.Container) runtime.Status {
	p.t.Helper()

	if err := p.m.runtime.Create(p.t.Context(), c); err != nil {
		p.t.Fatal(err)
	}

	st, err := p.m.runtime.Start(p.t.Context(), c.ID)
	if err != nil {
		p.t.Fatal(err)
	}

	return st
}

// exit waits until a container has ended.
func (p *pod) exit(id string) runtime.Exit {
	p.t.Helper()

	ctx, cancel := context.WithTimeout(p.t.Context(), testkit.Timeout)
	defer cancel()

	events, err := p.m.runtime.Events(ctx)
	if err != nil {
		p.t.Fatal(err)
	}

	for {
		st, err := p.m.runtime.Status(ctx, id)
		if err != nil {
			p.t.Fatal(err)
		}

		if st.State == runtime.Exited {
			return st.Exit
		}

		if _, ok := <-events; !ok {
			p.t.Fatalf("%s has not ended", id)
		}
	}
}

func (p *pod) output(c runtime.Container) string {
	p.t.Helper()

	var b strings.Builder
	for l, err := range logfile.Read(p.t.Context(), c.LogPath, logfile.Query{}) {
		if err != nil {
			p.t.Fatal(err)
		}

		b.WriteString(l.Text + "\n")
	}

	return b.String()
}

// waitFor waits until a container has printed a line.
func (p *pod) waitFor(c runtime.Container, line string) {
	p.t.Helper()

	ctx, cancel := context.WithTimeout(p.t.Context(), testkit.Timeout)
	defer cancel()

	for l, err := range logfile.Read(ctx, c.LogPath, logfile.Query{Follow: true}) {
		if err != nil {
			p.t.Fatal(err)
		}

		if l.Text == line {
			return
		}
	}

	p.t.Fatalf("%s has not printed %q", c.ID, line)
}

// run runs a container until it ends and returns its output.
func (p *pod) run(c runtime.Container) string {
	p.t.Helper()

	p.start(c)

	if e := p.exit(c.ID); e.Code != 0 {
		p.t.Fatalf("%s ended with %+v: %s", c.ID, e, p.output(c))
	}

	return p.output(c)
}

func TestPodHasOneShim(t *testing.T) {
	p := newPod(t)
	p.start(p.container("one", "forever"))
	p.start(p.container("two", "forever"))

	shims := p.m.listShims()
	if len(shims) != 1 {
		t.Fatalf("got %d shims, want 1", len(shims))
	}

	groups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", shims[0]))
	if want := p.m.config.Cgroup + "/shims\n"; !strings.Contains(string(groups), want) {
		t.Errorf("cgroups of the shim = %s (%v), want %s", groups, err, want)
	}
}

// TestContainerHasNoMoreThanItNeeds reads the privileges of a container's process from
// /proc.
func TestContainerHasNoMoreThanItNeeds(t *testing.T) {
	p := newPod(t)
	status := p.run(p.container("main", "file=/proc/self/status", "file=/proc/self/limits"))
	for _, want := range []string{
		"NoNewPrivs:\t1", "Seccomp:\t2", "CapEff:\t00000000a00405fb", "CapBnd:\t00000000a00405fb",
	} {
		if !strings.Contains(status, want+"\n") {
			t.Errorf("no %q in\n%s", want, status)
		}
	}

	for line := range strings.Lines(status) {
		var soft, hard int
		if n, _ := fmt.Sscanf(line, "Max open files %d %d", &soft, &hard); n == 2 && soft < 10_000 {
			t.Errorf("got %q, want at least 10000", line)
		}
	}
}

func TestFiles(t *testing.T) {
	p := newPod(t)
	dir := t.TempDir()
	for f, text := range map[string]string{"hosts": "10.1.2.3 web\n", "data": ""} {
		if err := os.WriteFile(filepath.Join(dir, f), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	c := p.container("main", "file=/etc/hosts", "file=/run/in-image", "write=/etc/hosts", "write=/data")
	c.Mounts = []runtime.Mount{
		{Source: filepath.Join(dir, "hosts"), Target: "/etc/hosts", ReadOnly: true},
		{Source: filepath.Join(dir, "data"), Target: "/data"},
	}
	want := "10.1.2.3 web\nfrom the image\nopen /etc/hosts: read-only file system\n"
	if got := p.run(c); got != want {
		t.Errorf("got %q, want %q", got, want)
	}

	if b, _ := os.ReadFile(filepath.Join(dir, "data")); string(b) != "x" {
		t.Errorf("the file has %q, want x", b)
	}
}

func TestCommand(t *testing.T) {
	p := newPod(t)

	c := p.container("main", "print=args", "env=A", "env=PATH")
	c.Command = []string{"/toolbox", "print=command"}
	c.Env = []string{"A=b=c"}
	if got := p.run(c); got != "command\nargs\nb=c\n/usr/bin:/bin\n" {
		t.Errorf("got %q, want %q", got, "command\nargs\nb=c\n/usr/bin:/bin\n")
	}
}

// cgroupFile reads a file of a container's cgroup, version 1 or 2.
func (p *pod) cgroupFile(c runtime.Container, controller, v1, v2 string) string {
	p.t.Helper()

	path := filepath.Join(p.m.config.Cgroup, "pods", c.Pod, c.ID)
	b, err := os.ReadFile(filepath.Join("/sys/fs/cgroup", controller, path, v1))
	if errors.Is(err, os.ErrNotExist) {
		b, err = os.ReadFile(filepath.Join("/sys/fs/cgroup", path, v2))
	}

	if err != nil {
		p.t.Fatal(err)
	}

	return strings.TrimSpace(string(b))
}

// TestLimitsAreVisible checks that a program finds its memory limit, as Java does to size its
// heap.
func TestLimitsAreVisible(t *testing.T) {
	file := "/sys/fs/cgroup/memory.max"
	if _, err := os.Stat("/sys/fs/cgroup/memory"); err == nil { // version 1
		file = "/sys/fs/cgroup/memory/memory.limit_in_bytes"
	}

	p := newPod(t)
	c := p.container("main", "file="+file)
	c.MemoryLimit = 64 << 20
	if got := p.run(c); got != "67108864\n" {
		t.Errorf("%s has %q, want 67108864", file, got)
	}
}

func TestLimits(t *testing.T) {
	p := newPod(t)
	c := p.container("main", "wait=100ms", "fork=64", "forever")
	c.CPU = 500
	c.CPULimit = 750
	c.MemoryLimit = 64 << 20
	c.PIDLimit = 16
	p.start(c)

	if got := p.cgroupFile(c, "memory", "memory.limit_in_bytes", "memory.max"); got != "67108864" {
		t.Errorf("memory: got %q, want %q", got, "67108864")
	}

	if got := p.cgroupFile(c, "cpu", "cpu.cfs_quota_us", "cpu.max"); got != "75000" && got != "75000 100000" {
		t.Errorf("CPU quota = %s, want 75000", got)
	}

	if got := p.cgroupFile(c, "cpu", "cpu.shares", "cpu.weight"); got != "512" && got != "50" {
		t.Errorf("CPU share = %s, want 512, or a weight of 50", got)
	}

	if got := p.cgroupFile(runtime.Container{}, "pids", "pids.max", "pids.max"); got == "max" {
		t.Error("all pods together have no limit of processes")
	}

	if got := p.cgroupFile(c, "pids", "pids.max", "pids.max"); got != "16" {
		t.Errorf("pids: got %q, want %q", got, "16")
	}

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()

	for l, err := range logfile.Read(ctx, c.LogPath, logfile.Query{Follow: true}) {
		if err != nil {
			t.Fatal(err)
		}

		if strings.Contains(l.Text, "resource temporarily unavailable") || strings.Contains(l.Text, "pthread_create") ||
			strings.Contains(l.Text, "newosproc") {
			return
		}
	}

	t.Errorf("64 children fit into 16 processes: %s", p.output(c))
}

// tryStart creates and starts a container.
func (p *pod) tryStart(c runtime.Container) error {
	err := p.m.runtime.Create(p.t.Context(), c)
	if err == nil {
		_, err = p.m.runtime.Start(p.t.Context(), c.ID)
	}

	return err
}

// TestImpossibleSettings checks that the errors of runc for settings with which no container starts name
// the setting.
func TestImpossibleSettings(t *testing.T) {
	p := newPod(t)
	dir := t.TempDir()
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for i, change := range []struct {
		field   string
		ulimits []runtime.Ulimit
		mounts  []runtime.Mount
	}{
		{field: "ulimits.nofile", ulimits: []runtime.Ulimit{{Name: "RLIMIT_NOFILE"}}},
		{field: "ulimits.data", ulimits: []runtime.Ulimit{{Name: "RLIMIT_DATA"}}},
		{field: "/a/b", mounts: []runtime.Mount{{Source: file, Target: "/a"}, {Source: dir, Target: "/a/b"}}},
		{
			field:  "/ro/new",
			mounts: []runtime.Mount{{Source: dir, Target: "/ro", ReadOnly: true}, {Source: file, Target: "/ro/new"}},
		},
		{
			field:  "/ro/new/dir",
			mounts: []runtime.Mount{{Source: dir, Target: "/ro", ReadOnly: true}, {Source: dir, Target: "/ro/new/dir"}},
		},
	} {
		t.Run(change.field, func(t *testing.T) {
			c := p.container(strconv.Itoa(i), "exit=0")

			c.Ulimits = change.ulimits
			c.Mounts = change.mounts
			err := p.tryStart(c)
			if refused, ok := errors.AsType[*runtime.SettingError](err); !ok || refused.Field != change.field {
				t.Errorf("got %v, want an error about %s", err, change.field)
			}
		})
	}
}

// Many lines of output are logged completely, across rotations.
func TestFlood(t *testing.T) {
	p := newPod(t)
	const lines = 250_000 // with their stamps, more than one file holds
	c := p.container("main", fmt.Sprintf("flood=%d", lines))
	p.start(c)

	if e := p.exit(c.ID); e.Code != 0 {
		t.Fatalf("got the exit %+v, want code 0", e)
	}

	// The shim reports an exit after two seconds, even if it has not copied all output.
	testkit.Eventually(t, "the log has the last line", func() bool {
		for l, err := range logfile.Read(t.Context(), c.LogPath, logfile.Query{Tail: 1}) {
			return err == nil && l.Text == fmt.Sprint("line ", lines-1)
		}

		return false
	})

	next := 0
	for l, err := range logfile.Read(t.Context(), c.LogPath, logfile.Query{}) {
		if err != nil || l.Text != "line "+strconv.Itoa(next) {
			t.Fatalf("got %+v (%v), want line %d", l, err, next)
		}

		next++
	}

	if next != lines {
		t.Errorf("last line = %d, want %d", next-1, lines-1)
	}

	if _, err := os.Stat(c.LogPath + ".1"); err != nil {
		t.Error("not rotated:", err)
	}
}

// Containers of a pod are replaced one after another, each with a new shim. None
// conflicts with the remains of the previous one.
func TestRestartInPlace(t *testing.T) {
	p := newPod(t)
	for i := range 8 {
		c := p.container(fmt.Sprintf("try-%d", i), "exit=1")
		c.LogPath = filepath.Join(p.logs, "same.log")
		p.start(c)

		if e := p.exit(c.ID); e.Code != 1 {
			t.Errorf("exit of container %d = %+v, want code 1", i, e)
		}

		if err := p.m.runtime.Remove(t.Context(), c.ID); err != nil {
			t.Fatal(err)
		}
	}
}

// On an overloaded node, a shim may be slow to answer a daemon that has restarted.
func TestSlowShimSurvivesRestart(t *testing.T) {
	p := newPod(t)
	c := p.container("main", "forever")
	before := p.start(c)
	p.m.crash(t, func() { p.pauseShims(8 * time.Second) })

	now, err := p.m.runtime.Status(t.Context(), c.ID)
	if err != nil || now.State != runtime.Running || now.PID != before.PID {
		t.Errorf("got %+v (%v), want the running process %d", now, err, before.PID)
	}
}

// containerd waits two seconds for a shim. The containers of a slower one must not count as ended.
func TestContainerOfSlowShimIsRunning(t *testing.T) { newPod(t).checkSlowShim() }

func (p *pod) checkSlowShim() {
	t := p.t
	before := p.start(p.container("main", "forever"))
	p.m.runtime.ForgetProcess(before.ID)
	p.pauseShims(5 * time.Second)

	all, err := p.m.runtime.List(t.Context())
	if err != nil || len(all) != 1 || all[0].State != runtime.Running || all[0].PID != before.PID {
		t.Errorf("containers = %+v (%v), want the running process %d", all, err, before.PID)
	}
}

// pauseShims stops the shims of the machine, and lets them continue after a time.
func (p *pod) pauseShims(duration time.Duration) {
	for _, pid := range p.m.listShims() {
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			p.t.Error(err)
		}

		time.AfterFunc(duration, func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	}
}

// If a shim dies, its containers die, and the runtime reports that.
func TestShimDies(t *testing.T) {
	p := newPod(t)
	c := p.container("main", "forever")
	p.start(c)

	for _, pid := range p.m.listShims() {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}

	// The exit is unknown until containerd has cleaned up after the shim.
	testkit.Eventually(t, "the exit status is known", func() bool { return !p.exit(c.ID).Unknown })

	if e := p.exit(c.ID); e.Code != 137 || e.Unknown {
		t.Errorf("got the exit %+v, want code 137", e)
	}

	again := p.container("again", "exit=0")
	p.run(again)
}

// All processes end at once, and the daemon restarts afterwards.
func TestPowerCut(t *testing.T) {
	p := newPod(t)

	c := p.container("main", "forever")
	st := p.start(c)
	created := p.container("created", "exit=0")
	if err := p.m.runtime.Create(t.Context(), created); err != nil {
		t.Fatal(err)
	}

	p.m.crash(t, func() {
		for _, pid := range append(p.m.listShims(), st.PID) {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				t.Fatal(err)
			}
		}
	})

	if e := p.exit(c.ID); e.Code != 137 && !e.Unknown {
		t.Errorf("exit = %+v, want code 137 or unknown", e)
	}

	if st, err := p.m.runtime.Status(t.Context(), created.ID); err != nil || st.State != runtime.Created {
		t.Errorf("never started: got %+v (%v), want created", st, err)
	}

	if st, err := p.m.runtime.Start(t.Context(), c.ID); err != nil || st.State != runtime.Exited {
		t.Errorf("started again: got %+v (%v), want exited", st, err)
	}
}

// After a reboot, files in memory and exit statuses are lost.
func TestReboot(t *testing.T) {
	p := newSerialPod(t)
	c := p.container("main", "forever")
	st := p.start(c)
	ended := p.container("ended", "exit=3")
	p.start(ended)
	p.exit(ended.ID)
	p.m.crash(t, func() {
		for _, pid := range append(p.m.listShims(), st.PID) {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				t.Fatal(err)
			}
		}

		for _, point := range p.m.listMounts() {
			if err := syscall.Unmount(point, syscall.MNT_DETACH); err != nil {
				t.Fatal(err)
			}
		}

		if err := errors.Join(os.RemoveAll(p.m.daemon.RunDir), os.RemoveAll(p.m.getFiles().state)); err != nil {
			t.Fatal(err)
		}
	})

	// A real reboot also starts the agent, which creates this. The next tests of this machine need it for exec.
	if err := os.MkdirAll(p.m.config.MemoryDir(), 0o700); err != nil {
		t.Fatal(err)
	}

	if e := p.exit(c.ID); !e.Unknown {
		t.Errorf("exit = %+v, want unknown", e)
	}

	if e := p.exit(ended.ID); e.Code != 3 || e.Unknown {
		t.Errorf("ended before: got the exit %+v, want code 3", e)
	}

	if err := p.m.runtime.Remove(t.Context(), c.ID); err != nil {
		t.Fatal(err)
	}

	p.run(p.container("main", "exit=0"))
}

// If the daemon restarts and one container of a shim has ended, like an init container,
// the others keep running.
func TestCrashWithEndedSibling(t *testing.T) {
	p := newPod(t)
	first := p.container("init", "exit=0")
	p.run(first)
	c := p.container("main", "wait=1s", "print=still here", "forever")
	st := p.start(c)
	ends := p.container("ends", "wait=500ms", "exit=4")
	p.start(ends)
	p.m.crash(t, func() { p.waitFor(c, "still here") })

	now, err := p.m.runtime.Status(t.Context(), c.ID)
	if err != nil || now.State != runtime.Running || now.PID != st.PID {
		t.Errorf("got %+v (%v), want the running process %d", now, err, st.PID)
	}

	if e := p.exit(first.ID); e.Code != 0 || e.Unknown {
		t.Errorf("init: got the exit %+v, want code 0", e)
	}

	if e := p.exit(ends.ID); e.Code != 4 {
		t.Errorf("ended meanwhile: got the exit %+v, want code 4", e)
	}

	p.run(p.container("late", "exit=0")) // the shim takes another

	code, err := p.m.runtime.Exec(t.Context(), c.ID, []string{"/toolbox", "exit=5"}, false, runtime.ExecIO{})
	if err != nil || code != 5 {
		t.Errorf("exec: got code %d (%v), want 5", code, err)
	}

	if err := p.m.runtime.Signal(t.Context(), c.ID, "SIGKILL"); err != nil {
		t.Error(err)
	}

	if e := p.exit(c.ID); e.Code != 137 {
		t.Errorf("main: got the exit %+v, want code 137", e)
	}
}

// A task that was created but not started is created again.
func TestAgentDiesWhileStarting(t *testing.T) {
	p := newPod(t)
	c := p.container("main", "exit=3")
	if err := p.m.runtime.Create(t.Context(), c); err != nil {
		t.Fatal(err)
	}

	makeTask(t, p.m, c.ID)

	if st, err := p.m.runtime.Status(t.Context(), c.ID); err != nil || st.State != runtime.Created {
		t.Errorf("status = %+v (%v), want created", st, err)
	}

	if _, err := p.m.runtime.Start(t.Context(), c.ID); err != nil {
		t.Fatal(err)
	}

	if e := p.exit(c.ID); e.Code != 3 {
		t.Errorf("got the exit %+v, want code 3", e)
	}
}

func TestUserOfImage(t *testing.T) {
	p := newPod(t)
	for user, want := range map[string]string{"1000:1001": "Uid:\t1000\t1000\t1000\t1000", "nobody": ""} {
		ref := "user-" + user[:4] + ":1"

		archive, err := toolboxArchive(ref, func(c *v1.Config) { c.User = user })
		if err != nil {
			t.Fatal(err)
		}

		if _, err := runtimetest.Load(t.Context(), p.m.runtime, archive); err != nil {
			t.Fatal(err)
		}

		c := p.container(user[:4], "file=/proc/self/status")
		c.Image = ref
		if want == "" {
			if err := p.m.runtime.Create(t.Context(), c); !errors.Is(err, runtime.ErrCannotStart) {
				t.Errorf("%s: got %v, want %v", user, err, runtime.ErrCannotStart)
			}

			continue
		}

		if got := p.run(c); !strings.Contains(got, want+"\n") {
			t.Errorf("%s: got %s, want %q", user, got, want)
		}
	}
}

// TestPull pulls an image by tag and by digest.
func TestPull(t *testing.T) {
	p := newPod(t)
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()

	image, err := toolbox(nil)
	if err != nil {
		t.Fatal(err)
	}

	host := p.configureRegistry(server)
	repository := host + "/team/toolbox"
	push(t, server.URL+"/v2/team/toolbox", "9", image)

	got, err := p.m.runtime.Pull(t.Context(), runtime.Fetch{Reference: repository + ":9"})
	if err != nil || got.Reference != repository+":9" {
		t.Fatalf("got %+v (%v), want %s:9", got, err, repository)
	}

	c := p.container("main", "print=pulled")
	c.Image = repository + "@" + got.Digest
	if got := p.run(c); got != "pulled\n" {
		t.Errorf("got %q, want %q", got, "pulled\n")
	}

	_, err = p.m.runtime.Pull(t.Context(), runtime.Fetch{Reference: repository + ":none"})
	if !errors.Is(err, runtime.ErrUnavailable) || !strings.Contains(err.Error(), "the registry has no such image") {
		t.Errorf("missing tag: got %v, want %v: the registry has no such image", err, runtime.ErrUnavailable)
	}
}

// A private image requires credentials. Refused credentials are another error than an
// unreachable registry. The pull reports its progress.
func TestPrivateRegistry(t *testing.T) {
	p := newPod(t)
	hasProgress, noteProgress := context.WithTimeout(t.Context(), testkit.Timeout)
	defer noteProgress()

	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); r.Method == http.MethodGet || r.Method == http.MethodHead {
			if user != "shop" || password != "sesame" {
				w.Header().Set("WWW-Authenticate", `Basic realm="team"`)
				http.Error(w, `{"errors":[{"code":"UNAUTHORIZED"}]}`, http.StatusUnauthorized)

				return
			}

			if strings.Contains(r.URL.Path, "/blobs/") {
				<-hasProgress.Done() // so the pull lasts until its first report
			}
		}

		images.ServeHTTP(w, r)
	}))
	defer server.Close()

	// not on the node yet
	image, err := toolbox(func(c *v1.Config) { c.Labels = map[string]string{"private": "yes"} })
	if err != nil {
		t.Fatal(err)
	}

	push(t, server.URL+"/v2/team/private", "1", image)

	f := runtime.Fetch{Reference: p.configureRegistry(server) + "/team/private:1"}
	if _, err := p.m.runtime.Pull(t.Context(), f); !errors.Is(err, runtime.ErrRefused) {
		t.Errorf("without credentials: got %v, want %v", err, runtime.ErrRefused)
	}

	f.Credentials = runtime.Credentials{Username: "shop", Password: "guess"}
	if _, err := p.m.runtime.Resolve(t.Context(), f); !errors.Is(err, runtime.ErrRefused) {
		t.Errorf("with a wrong password: got %v, want %v", err, runtime.ErrRefused)
	}

	f.Credentials.Password = "sesame"
	reported := int64(0)
	f.Progress = func(_, total int64) {
		reported = total

		noteProgress()
	}

	got, err := p.m.runtime.Pull(t.Context(), f)
	if err != nil || reported == 0 {
		t.Errorf("got %v and a total of %d bytes, want a pull with progress", err, reported)
	}

	if digest, err := p.m.runtime.Resolve(t.Context(), f); err != nil || digest != got.Digest {
		t.Errorf("resolved the digest %s (%v), want %s", digest, err, got.Digest)
	}
}

// push pushes an image with one layer to a registry.
func push(t *testing.T, repository, tag string, image v1.Image) {
	t.Helper()

	send := func(method, url, kind string, body io.Reader) {
		request, err := http.NewRequestWithContext(t.Context(), method, url, body)
		if err != nil {
			t.Fatal(err)
		}

		request.Header.Set("Content-Type", kind)

		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()

		if response.StatusCode != http.StatusCreated {
			t.Fatalf("%s %s: %s", method, url, response.Status)
		}
	}
	blob := func(digest v1.Hash, body io.Reader) {
		send("POST", repository+"/blobs/uploads/?digest="+digest.String(), "application/octet-stream", body)
	}

	layers, err := image.Layers()
	if err != nil {
		t.Fatal(err)
	}

	digest, err := layers[0].Digest()
	if err != nil {
		t.Fatal(err)
	}

	layer, err := layers[0].Compressed()
	if err != nil {
		t.Fatal(err)
	}

	blob(digest, layer)

	manifest, err := image.Manifest()
	if err != nil {
		t.Fatal(err)
	}

	config, err := image.RawConfigFile()
	if err != nil {
		t.Fatal(err)
	}

	blob(manifest.Config.Digest, bytes.NewReader(config))

	raw, err := image.RawManifest()
	if err != nil {
		t.Fatal(err)
	}

	send("PUT", repository+"/manifests/"+tag, string(manifest.MediaType), bytes.NewReader(raw))
}
