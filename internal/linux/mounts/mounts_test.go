//go:build linux

package mounts

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

// tmpfs mounts a file system at dir/… that contains a file called name.
func tmpfs(t *testing.T, name string, dir ...string) string {
	t.Helper()

	point := filepath.Join(dir...)
	must(t, os.MkdirAll(point, 0o755))
	must(t, unix.Mount("test", point, "tmpfs", 0, ""))
	must(t, os.WriteFile(filepath.Join(point, name), nil, 0o600))

	return point
}

// machine returns a file system with another one mounted in it. Its mounts have the
// given propagation type.
func machine(t *testing.T, propagation uintptr) (root string) {
	t.Helper()

	testkit.Require(t, testkit.Root)

	root = tmpfs(t, "file", t.TempDir())
	t.Cleanup(func() {
		_, err := Unmount(root)
		must(t, err)
	})

	must(t, propagate(root, propagation))
	tmpfs(t, "file", root, "sys", "cgroup")

	return root
}

func copyOf(t *testing.T, dir, point string) error {
	t.Helper()

	must(t, os.MkdirAll(point, 0o755))
	d, err := os.Open(dir)
	must(t, err)
	defer d.Close()

	return Copy(int(d.Fd()), point)
}

func points(t *testing.T, dir string) (out []string) {
	t.Helper()

	all, err := Below(dir)
	must(t, err)

	for _, m := range all {
		out = append(out, strings.TrimPrefix(m.Mountpoint, dir))
	}

	slices.Sort(out)

	return out
}

func equal(t *testing.T, what string, got []string, want ...string) {
	t.Helper()

	if !slices.Equal(got, want) {
		t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

// TestCopiesAreIndependent checks that removing a copy, or an isolated mount next to it,
// changes no other mounts.
func TestCopiesAreIndependent(t *testing.T) {
	for name, propagation := range map[string]uintptr{"shared": unix.MS_SHARED, "private": unix.MS_PRIVATE} {
		t.Run(name, func(t *testing.T) {
			root := machine(t, propagation)
			run := filepath.Join(root, "run")
			must(t, os.Mkdir(run, 0o755))

			for range 2 { // the second time as after a restart
				must(t, Isolate(run))
			}

			volume := tmpfs(t, "data", run, "volume")
			copied := filepath.Join(run, "pods", "a")
			must(t, copyOf(t, root, copied))
			equal(t, "the copy", points(t, copied), "", "/sys/cgroup")

			if left, _ := os.ReadDir(filepath.Join(copied, "run", "volume")); len(left) > 0 {
				t.Errorf("the copy shows the volume: %v", left)
			}

			if err := unix.Unmount(volume, 0); err != nil {
				t.Errorf("the copy keeps the volume in use: %v", err)
			}

			must(t, os.Remove(volume))

			if propagation == unix.MS_SHARED {
				tmpfs(t, "disk", root, "late")
				equal(t, "the copy after another mount", points(t, copied), "", "/late", "/sys/cgroup")
				must(t, unix.Unmount(filepath.Join(root, "late"), 0))
				equal(t, "the copy after its unmount", points(t, copied), "", "/sys/cgroup")
			}

			must(t, unix.Unmount(copied, unix.MNT_DETACH))
			equal(t, "the machine", points(t, root), "", "/run", "/run", "/sys/cgroup")
		})
	}
}

// TestCopyOfIsolatedDirectory checks that a host mount of an isolated directory, or of a
// file system below it, contains no mounts of the daemon.
func TestCopyOfIsolatedDirectory(t *testing.T) {
	root := machine(t, unix.MS_SHARED)
	run := filepath.Join(root, "run")
	must(t, os.MkdirAll(filepath.Join(run, "plain"), 0o755))
	must(t, Isolate(run))
	volume := tmpfs(t, "data", run, "volume")
	copied := filepath.Join(root, "copy")
	must(t, copyOf(t, run, copied))
	equal(t, "the copy", points(t, copied), "")

	if err := copyOf(t, volume, filepath.Join(root, "copy2")); !errors.Is(err, ErrIsolated) {
		t.Errorf("copy of a volume: got %v, want %v", err, ErrIsolated)
	}
}

// TestUnmountInOtherNamespaces checks that another mount namespace, such as that of a
// service with PrivateTmp=yes, does not keep a volume in use.
func TestUnmountInOtherNamespaces(t *testing.T) {
	testkit.Require(t, testkit.Program("unshare"))

	root := machine(t, unix.MS_SHARED)
	run := filepath.Join(root, "run")
	must(t, os.Mkdir(run, 0o755))
	must(t, Isolate(run))
	volume := tmpfs(t, "data", run, "volume")
	service := exec.Command("unshare", "-m", "--propagation", "slave", "sh", "-c", "echo; exec cat")
	in, err := service.StdinPipe()
	must(t, err)
	out, err := service.StdoutPipe()
	must(t, err)
	must(t, service.Start())

	defer func() {
		in.Close()
		must(t, service.Wait())
	}()

	_, err = out.Read(make([]byte, 1))
	must(t, err)

	sees := func() bool {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", service.Process.Pid))
		must(t, err)

		return strings.Contains(string(b), volume)
	}
	if !sees() {
		t.Fatal("the service has no copy of the mount, so this test is not effective")
	}

	must(t, unix.Unmount(volume, 0))

	if sees() {
		t.Error("the service keeps the volume mounted")
	}
}

// TestDirectoryInUse checks that Isolate does not hide mounts, and that Unmount removes only those.
func TestDirectoryInUse(t *testing.T) {
	root := machine(t, unix.MS_SHARED)
	pod := tmpfs(t, "file", root, "run", "pods", "a")
	tmpfs(t, "file", pod, "nested")

	if err := Isolate(filepath.Join(root, "run")); !errors.Is(err, ErrInUse) {
		t.Errorf("Isolate of a directory in use: got %v, want %v", err, ErrInUse)
	}

	n, err := Unmount(filepath.Join(root, "run"))
	if err != nil || n != 2 {
		t.Errorf("unmounted %d (%v), want 2", n, err)
	}

	equal(t, "the machine", points(t, root), "", "/sys/cgroup")
}

// TestIsolateAfterCrash checks that Isolate can continue after the agent was killed within
// it.
func TestIsolateAfterCrash(t *testing.T) {
	root := machine(t, unix.MS_SHARED)
	run := filepath.Join(root, "run")
	must(t, os.Mkdir(run, 0o755))
	must(t, unix.Mount(run, run, "", unix.MS_BIND, ""))
	must(t, propagate(run, unix.MS_UNBINDABLE))
	must(t, Isolate(run))
	tmpfs(t, "data", run, "volume")
	copied := filepath.Join(run, "copy")
	must(t, copyOf(t, root, copied))
	equal(t, "the copy", points(t, copied), "", "/sys/cgroup")
}
