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

// TestHostMountsHarmNothing starts and stops a pod with host mounts while another pod
// uses a volume.
func TestHostMountsHarmNothing(t *testing.T) {
	for _, host := range []string{"/", "/sys", "/proc", "/dev", "/run", os.TempDir()} {
		t.Run(filepath.Base(host), func(t *testing.T) {
			n := newNode(t)
			n.volume("data", "16Mi")
			before := n.nodeMounts()
			n.mount(pod("db", map[string]api.Mount{"/data": {Volume: "data"}, "/tmp": {Scratch: "8Mi"}}))
			n.mount(pod("exporter", map[string]api.Mount{"/host": {Host: host, ReadOnly: new(true)}}))
			must(t, n.Unmount(t.Context(), "db"))

			if err := n.Remove(t.Context(), "uid-data"); err != nil {
				t.Errorf("the host mount keeps a deleted volume: %v", err)
			}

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
	points, err := n.Mount(t.Context(), pod("web", map[string]api.Mount{"/a": {Host: file}, "/b": readOnly}))
	must(t, err)

	mounted := map[string]string{}

	for _, path := range []string{file, link} {
		content, err := os.ReadFile(points["host:"+path])
		must(t, err)

		mounted[path] = string(content)
	}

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
		if _, err := n.Mount(t.Context(), pod(name, mounts)); !errors.As(err, new(*PathError)) {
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
			_, err := n.Mount(t.Context(), pod("exporter", map[string]api.Mount{"/data": {Host: path}}))
			refused, ok := errors.AsType[*PathError](err)
			if !ok || refused.Field != `mounts["/data"].host` || refused.Message != path+" "+want ||
				refused.Advice == "" {
				t.Errorf("%s: got %#v, want that it %s", name, err, want)
			}
		})
	}
}
