//go:build linux

package volume

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// nodeMounts returns the mount points of the node outside of the run directory.
func (n *node) nodeMounts() (points []string) {
	n.t.Helper()

	all, err := mounts.Below("")
	must(n.t, err)

	for _, m := range all {
		if rel, err := filepath.Rel(n.cfg.RunDir, m.Mountpoint); err != nil || !filepath.IsLocal(rel) {
			points = append(points, m.Mountpoint)
		}
	}

	slices.Sort(points)

	return points
}

// mountWithHostPaths mounts everything for the start of a pod's main container.
func (n *node) mountWithHostPaths(p *api.Pod) (points map[string]string, unmount func(), err error) {
	n.t.Helper()

	points = n.mount(p)
	unmount, err = n.MountHostPaths(p, api.MainContainer)

	return points, unmount, err
}

// mountTmpfs mounts a file system that has the file "file" at a new directory.
func mountTmpfs(t *testing.T, dir string) {
	t.Helper()

	must(t, os.Mkdir(dir, 0o755))
	must(t, unix.Mount("test", dir, "tmpfs", 0, ""))
	must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
}

// A mount of the node's disk that stays would let a guest agent freeze the disk before the loop devices on it.
func TestOnlyContainersKeepHostMounts(t *testing.T) {
	for name, end := range map[string]func(n *node, p *api.Pod, unmount func()){
		"after the start": func(_ *node, _ *api.Pod, unmount func()) { unmount() },
		"after a restart of the agent": func(n *node, p *api.Pod, _ func()) {
			n.open()
			n.mount(p)
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t)
			host, container := t.TempDir(), t.TempDir()
			t.Cleanup(func() { _, _ = mounts.Unmount(container, host) })
			mountTmpfs(t, host+"/early")

			p := pod("exporter", map[string]api.Mount{"/host": {Host: host}})
			points, unmount, err := n.mountWithHostPaths(p)
			must(t, err)

			// This is the copy that runc makes.
			must(t, unix.Mount(points["host:"+host], container, "", unix.MS_BIND|unix.MS_REC, ""))
			must(t, unix.Mount("", container, "", unix.MS_SLAVE|unix.MS_REC, ""))

			end(n, p, unmount)
			mountTmpfs(t, host+"/late")

			if left, err := mounts.Below(n.pods()); err != nil || len(left) > 0 {
				t.Errorf("the node has %d mounts for the pod (%v), want none", len(left), err)
			}

			for _, file := range []string{"/early/file", "/late/file"} {
				if _, err := os.Stat(container + file); err != nil {
					t.Errorf("the container lacks a mount of the node: %v", err)
				}
			}

			unmount, err = n.MountHostPaths(p, api.MainContainer)
			defer unmount()

			if _, statErr := os.Stat(points["host:"+host] + "/late/file"); err != nil || statErr != nil {
				t.Errorf("the next start lacks the host path: %v", errors.Join(err, statErr))
			}
		})
	}
}

// TestHostMountsHarmNothing starts and stops a pod with host mounts while another pod
// uses a volume.
func TestHostMountsHarmNothing(t *testing.T) {
	for _, host := range []string{"/", "/sys", "/proc", "/dev", "/run", os.TempDir()} {
		t.Run(filepath.Base(host), func(t *testing.T) {
			n := newNode(t)
			n.volume("data", "16Mi")
			before := n.nodeMounts()
			n.mount(pod("db", map[string]api.Mount{"/data": {Volume: "data"}, "/tmp": {Scratch: "8Mi"}}))
			_, unmount, err := n.mountWithHostPaths(pod("exporter", map[string]api.Mount{"/host": {Host: host}}))
			must(t, err)
			must(t, n.Unmount(t.Context(), "db"))

			if err := n.Remove(t.Context(), "uid-data"); err != nil {
				t.Errorf("the host mount keeps a deleted volume: %v", err)
			}

			unmount()
			must(t, n.Unmount(t.Context(), "exporter"))

			if after := n.nodeMounts(); !slices.Equal(before, after) {
				t.Errorf("the node's mounts changed from\n%q to\n%q", before, after)
			}
		})
	}
}

// TestHostFiles mounts a file, and the link that systemd distributions have from /etc/os-release into /usr.
func TestHostFiles(t *testing.T) {
	const link = "/etc/os-release"

	n := newNode(t)
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)

	file := filepath.Join(dir, "file")
	must(t, os.WriteFile(file, []byte("of the node"), 0o600))
	must(t, os.Symlink("/usr/lib/os-release", filepath.Join(dir, "link")))

	readOnly := api.Mount{Host: link, ReadOnly: new(true)}
	points, unmount, err := n.mountWithHostPaths(pod("web", map[string]api.Mount{"/a": {Host: file}, "/b": readOnly}))
	must(t, err)

	mounted := map[string]string{}

	for _, path := range []string{file, link} {
		content, err := os.ReadFile(points["host:"+path])
		must(t, err)

		mounted[path] = string(content)
	}

	unmount()
	must(t, n.Unmount(t.Context(), "web"))

	for path, got := range mounted {
		if want, err := os.ReadFile(path); err != nil || got != string(want) {
			t.Errorf("%s: the pod had %q, and the node has %q (%v)", path, got, want, err)
		}
	}

	for name, mounts := range map[string]map[string]api.Mount{
		"also-writable": {"/a": readOnly, "/b": {Host: link}},
		"outside-etc":   {"/a": {Host: filepath.Join(dir, "link"), ReadOnly: new(true)}},
		"outside-usr":   {"/a": {Host: "/etc/mtab", ReadOnly: new(true)}},
	} {
		_, unmount, err := n.mountWithHostPaths(pod(name, mounts))
		unmount()

		if !errors.As(err, new(*PathError)) {
			t.Errorf("%s: got %v, want that the link is refused", name, err)
		}
	}
}

// TestUnusableHostPaths checks the errors for host paths that the node does not have as declared.
func TestUnusableHostPaths(t *testing.T) {
	n := newNode(t)
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	must(t, os.Symlink(dir, filepath.Join(dir, "link")))
	must(t, unix.Mkfifo(filepath.Join(dir, "pipe"), 0o600))

	for name, want := range map[string]string{
		"missing": "does not exist on the node",
		"link":    "contains a symbolic link on the node",
		"pipe":    "is neither a directory nor a regular file on the node",
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(dir, name)
			_, unmount, err := n.mountWithHostPaths(pod("exporter", map[string]api.Mount{"/data": {Host: path}}))
			unmount()

			refused, ok := errors.AsType[*PathError](err)
			if !ok || refused.Field != `mounts["/data"].host` || refused.Message != path+" "+want ||
				refused.Advice == "" {
				t.Errorf("%s: got %#v, want that it %s", name, err, want)
			}
		})
	}
}
