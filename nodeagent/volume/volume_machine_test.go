//go:build linux

package volume

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/disktest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// node is a Store with some declared volumes.
type node struct {
	*Store
	t       testing.TB
	cfg     Config
	volumes map[string]*api.Volume
}

func TestMain(m *testing.M) {
	disktest.Main()
	testkit.Isolate()
	os.Exit(m.Run())
}

func hasLoopDevices() error {
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		return errors.New("needs a kernel with loop devices")
	}

	return nil
}

func newNode(t testing.TB) *node {
	t.Helper()
	return newNodeIn(t, t.TempDir())
}

func newNodeIn(t testing.TB, dataDir string) *node {
	t.Helper()

	testkit.Require(t, testkit.Root, hasLoopDevices)

	n := &node{t: t, volumes: map[string]*api.Volume{}}
	n.cfg = Config{
		DataDir: dataDir,
		RunDir:  t.TempDir(),
	}
	must(t, mounts.Isolate(n.cfg.RunDir)) // as nodeagent run does
	n.open()
	t.Cleanup(func() { n.unmountAll() })

	return n
}

func (n *node) open() {
	n.t.Helper()

	var err error
	if n.Store, err = Open(n.cfg); err != nil {
		n.t.Fatal(err)
	}
}

func (n *node) unmountAll() {
	if _, err := mounts.Unmount(n.cfg.RunDir); err != nil {
		n.t.Error(err)
	}
}

// reboot removes all mounts and the run directory.
func (n *node) reboot() {
	n.unmountAll()
	must(n.t, os.RemoveAll(n.cfg.RunDir))
	must(n.t, os.Mkdir(n.cfg.RunDir, 0o711))
	must(n.t, mounts.Isolate(n.cfg.RunDir))
}

func (n *node) volume(name string, size api.Memory) *api.Volume {
	v := &api.Volume{
		Meta:      api.Meta{Name: name, Namespace: "default", UID: "uid-" + name},
		Effective: api.VolumeSpec{Size: size},
	}
	n.volumes[name] = v

	return v
}

func pod(uid string, mounts map[string]api.Mount) *api.Pod {
	p := &api.Pod{Meta: api.Meta{Name: uid, Namespace: "default", UID: uid}}
	p.Spec.Mounts = mounts
	p.Spec.VolumeIDs = map[string]string{"data": "uid-data"}

	return p
}

// create creates the volume "data" unless it exists.
func (n *node) create() error {
	err := n.Create("uid-data", Label{Namespace: "default", Name: "data"}, n.volumes["data"].Effective.Size.Bytes())
	if errors.Is(err, os.ErrExist) {
		return nil
	}

	return err
}

// mount mounts the storage of a pod. Like the agent, it first creates a new volume.
func (n *node) mount(p *api.Pod) map[string]string {
	n.t.Helper()

	if len(p.Spec.Uses()) > 0 {
		must(n.t, n.create())
	}

	at, err := n.Mount(n.t.Context(), p)
	if err != nil {
		n.t.Fatal(err)
	}

	return at
}

func must(t testing.TB, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

// Data in a volume is available to the next pod, after a restart of the agent, and after a
// reboot.
func TestVolumeOutlivesAll(t *testing.T) {
	n := newNode(t)
	n.volume("data", "16Mi")
	data := map[string]api.Mount{"/data": {Volume: "data"}}

	at := n.mount(pod("a", data))["volume:data"]
	if entries, err := os.ReadDir(at); err != nil || len(entries) > 0 {
		t.Errorf("a new volume is not empty: %v %v", entries, err)
	}

	if fi, err := os.Stat(at); err != nil || fi.Mode().Perm() != 0o777 || fi.Mode()&os.ModeSticky != 0 {
		t.Errorf("not every user may make files in it: %v %v", fi.Mode(), err)
	}

	must(t, os.WriteFile(filepath.Join(at, "file"), []byte("kept"), 0o600))
	check := func(what string) {
		t.Helper()

		b, err := os.ReadFile(filepath.Join(n.mount(pod("b", data))["volume:data"], "file"))
		if err != nil || string(b) != "kept" {
			t.Errorf("%s: got %q (%v), want kept", what, b, err)
		}
	}
	n.open()
	check("next agent, beside the first pod")
	must(t, n.Unmount(t.Context(), "a"))
	check("without the first pod")
	must(t, n.Unmount(t.Context(), "b"))

	if mounts.IsPoint(n.point("uid-data")) {
		t.Error("no pod uses it and it stays mounted")
	}

	check("next pod")
	n.reboot()
	n.open()
	check("reboot")
	must(t, n.Unmount(t.Context(), "b"))
	must(t, n.Remove(t.Context(), "uid-data"))

	if _, err := os.Stat(filepath.Join(n.cfg.DataDir, "volumes", "uid-data")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("removed: got %v, want %v", err, os.ErrNotExist)
	}

	if _, err := n.Mount(t.Context(), pod("c", data)); err == nil {
		t.Error("a volume that is gone was mounted")
	}
}

// fill writes until the file system is full.
func fill(t *testing.T, dir string) (written int64) {
	t.Helper()

	f, err := os.Create(filepath.Join(dir, "fill"))
	must(t, err)
	defer f.Close()

	b := make([]byte, 1<<20)
	for written < 1<<30 {
		k, err := f.Write(b)
		written += int64(k)
		if errors.Is(err, unix.ENOSPC) {
			return written
		}

		must(t, err)
	}

	t.Fatalf("wrote %d MiB, want a full file system before that", written>>20)

	return 0
}

// The sizes of volumes and scratch space are enforced. Two containers of a pod share
// scratch space by its path.
func TestSizeIsEnforced(t *testing.T) {
	n := newNode(t)
	v := n.volume("data", "16Mi")
	p := pod("a", map[string]api.Mount{
		"/data":   {Volume: "data"},
		"/tmp":    {Scratch: "8Mi"},
		"/memory": {Scratch: "8Mi", InMemory: new(true)},
	})
	p.Spec.Sidecars = map[string]api.Container{
		"log": {
			ContainerSettings: api.ContainerSettings{
				Mounts: map[string]api.Mount{"/tmp": {Scratch: "8Mi"}, "/other": {Scratch: "8Mi"}},
			},
		},
	}

	at := n.mount(p)
	if len(at) != 4 {
		t.Errorf("mounted %v, want 4 sources", at)
	}

	for source, most := range map[string]int64{
		"volume:data":     16 << 20,
		"scratch:/tmp":    8 << 20,
		"scratch:/memory": 8 << 20,
	} {
		if got := fill(t, at[source]); got > most || got < most/4 {
			t.Errorf("%s takes %d KiB, want up to %d", source, got>>10, most>>10)
		}
	}

	v.Effective.Size = "48Mi"

	size, err := n.Resize(t.Context(), v)
	switch {
	case canResizeOnline():
		if err != nil || size != 48<<20 {
			t.Errorf("while it is used: got %d bytes (%v), want 48 MiB, or 16 MiB and an error", size, err)
		}
	case err == nil || !strings.Contains(err.Error(), "once no pod uses it") || size != 16<<20:
		t.Errorf("while it is used: got %d bytes (%v), want 48 MiB, or 16 MiB and an error", size, err)
	}

	must(t, n.Unmount(t.Context(), "a"))

	if left, _ := filepath.Glob(filepath.Join(n.cfg.DataDir, "scratch", "*")); len(left) > 0 {
		t.Errorf("scratch space is left: %v", left)
	}

	if uids, err := n.List(t.Context()); err != nil || len(uids) > 0 {
		t.Errorf("got the pods %v (%v), want none", uids, err)
	}

	if size, err := n.Resize(t.Context(), v); err != nil || size != 48<<20 {
		t.Errorf("got %d bytes (%v), want 48 MiB", size, err)
	}

	at = n.mount(p)
	if got := fill(t, at["volume:data"]); got < 32<<20 {
		t.Errorf("the grown volume takes %d MiB, want at least 32", got>>20)
	}
}

// Scratch space in memory is there again after a reboot, and takes no space on the disk.
func TestScratchInMemory(t *testing.T) {
	n := newNode(t)
	p := pod("a", map[string]api.Mount{"/memory": {Scratch: "8Mi", InMemory: new(true)}})
	for range 2 {
		at := n.mount(p)["scratch:/memory"]

		var fs unix.Statfs_t
		var dir unix.Stat_t
		err := errors.Join(unix.Statfs(at, &fs), unix.Stat(at, &dir))
		if err != nil || fs.Type != unix.TMPFS_MAGIC || dir.Mode&0o7777 != 0o777 {
			t.Errorf("got file system %x with mode %o (%v), want tmpfs with 777", fs.Type, dir.Mode, err)
		}

		if files, _ := filepath.Glob(filepath.Join(n.cfg.DataDir, "scratch", "*")); len(files) > 0 {
			t.Errorf("got the files %v on the disk, want none", files)
		}

		n.reboot()
		n.open()
	}

	must(t, n.Unmount(t.Context(), "a"))
}

// The owner and the mode of a volume stay when e2fsck has checked its file system, and pods
// do not see its directory lost+found.
func TestOwnerSurvivesGrowth(t *testing.T) {
	for name, dir := range map[string]struct {
		uid  int
		mode uint32
		file string
	}{"database": {102, 0o700, ""}, "web server": {0, 0o755, "index.html"}} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t)
			v := n.volume("data", "16Mi")
			data := map[string]api.Mount{"/data": {Volume: "data"}}
			at := n.mount(pod("a", data))["volume:data"]
			must(t, errors.Join(os.Chown(at, dir.uid, dir.uid), unix.Chmod(at, dir.mode)))

			if dir.file != "" {
				must(t, os.WriteFile(filepath.Join(at, dir.file), nil, 0o600))
			}

			must(t, n.Unmount(t.Context(), "a"))

			v.Effective.Size = "32Mi"
			if size, err := n.Resize(t.Context(), v); err != nil || size != 32<<20 {
				t.Fatalf("resized to %d bytes (%v), want 32 MiB", size, err)
			}

			n.mount(pod("a", data))
			var st unix.Stat_t
			must(t, unix.Stat(at, &st))

			if st.Uid != uint32(dir.uid) || st.Mode&0o7777 != dir.mode {
				t.Errorf("%s: user %d and mode %o after the volume has grown, want %d and %o",
					name, st.Uid, st.Mode&0o7777, dir.uid, dir.mode)
			}

			if _, err := os.Stat(filepath.Join(at, "lost+found")); err == nil {
				t.Errorf("the volume has a directory lost+found")
			}

			must(t, n.Unmount(t.Context(), "a"))
		})
	}
}

// An agent that is killed while it creates a volume leaves a file with allocated blocks. The next attempt
// removes it, and so does the removal of the volume.
func TestInterruptedCreationLeavesNothing(t *testing.T) {
	n := newNode(t)
	n.volume("data", "16Mi")

	interrupt := func() (leftover string) {
		file, err := atomicfile.Create(n.image("uid-data"))
		must(t, err)
		must(t, file.Close())

		return file.Name()
	}

	leftover := interrupt()
	n.mount(pod("a", map[string]api.Mount{"/data": {Volume: "data"}}))

	if _, err := os.Stat(leftover); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("after the next attempt: got %v, want %v", err, os.ErrNotExist)
	}

	must(t, n.Unmount(t.Context(), "a"))

	leftover = interrupt()
	must(t, n.Remove(t.Context(), "uid-data"))

	if _, err := os.Stat(filepath.Dir(leftover)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("after the removal: got %v, want %v", err, os.ErrNotExist)
	}
}

// A volume that does not fit the disk is an error that names the full disk.
func TestDiskFull(t *testing.T) {
	n := newNode(t)
	var st unix.Statfs_t
	must(t, unix.Statfs(n.cfg.DataDir, &st))
	more := api.Memory(fmt.Sprintf("%dMi", (int64(st.Blocks)*st.Bsize>>20)+1024))
	n.volume("data", more)

	if err := n.create(); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("volume: got %v, want %v", err, unix.ENOSPC)
	}

	_, err := n.Mount(t.Context(), pod("a", map[string]api.Mount{"/data": {Scratch: more}}))
	if !errors.Is(err, unix.ENOSPC) {
		t.Errorf("scratch space: got %v, want %v", err, unix.ENOSPC)
	}

	if left, _ := filepath.Glob(filepath.Join(n.cfg.DataDir, "*", "*", "*image*")); len(left) > 0 {
		t.Errorf("got the image files %v, want none", left)
	}

	must(t, n.Unmount(t.Context(), "a"))
}

// A host path is mounted as it is. Symbolic links in it are errors.
func TestHostPath(t *testing.T) {
	n := newNode(t)
	dir := t.TempDir()
	must(t, os.MkdirAll(filepath.Join(dir, "allowed", "logs"), 0o755))
	must(t, os.WriteFile(filepath.Join(dir, "allowed", "logs", "file"), []byte("x"), 0o600))
	must(t, os.Symlink("/etc", filepath.Join(dir, "allowed", "etc")))
	must(t, os.Symlink(filepath.Join(dir, "allowed"), filepath.Join(dir, "link")))
	findFile := func(path string) error {
		at, unmount, err := n.mountWithHostPaths(pod("a", map[string]api.Mount{"/host": {Host: path}}))
		defer unmount()

		if err == nil {
			_, err = os.Stat(filepath.Join(at["host:"+path], "file"))
		}

		return err
	}
	must(t, findFile(dir+"/allowed/logs"))

	for path, want := range map[string]string{
		"/allowed/etc": "symbolic link", "/allowed/etc/ssl": "symbolic link", "/link/logs": "symbolic link",
		"/allowed/none": "does not exist", "/allowed/logs/file/below": "does not exist",
	} {
		if err := findFile(dir + path); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", path, err, want)
		}
	}

	// Unmounting keeps the files of the node.
	must(t, n.Unmount(t.Context(), "a"))

	if _, err := os.Stat(filepath.Join(dir, "allowed", "logs", "file")); err != nil {
		t.Error(err)
	}

	if _, err := n.Mount(t.Context(), pod("../evil", nil)); err == nil {
		t.Error("a UID led out of the directory")
	}
}
