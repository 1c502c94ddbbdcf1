//go:build linux

package volume

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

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

// TestUnusableHostPaths checks the errors for host paths that the node does not have as declared.
func TestUnusableHostPaths(t *testing.T) {
	n := newNode(t)
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	must(t, os.Symlink(dir, filepath.Join(dir, "link")))
	must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))

	for name, want := range map[string]string{
		"missing": "does not exist on the node",
		"link":    "contains a symbolic link on the node",
		"file":    "is not a directory on the node",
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
