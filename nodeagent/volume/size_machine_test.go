//go:build linux

package volume

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// checkSize requires that the volume "data" has about as much space as Resize reports.
func (n *node) checkSize(want int64) {
	n.t.Helper()

	got, err := n.Resize(n.t.Context(), n.volumes["data"])
	if err != nil || got != want {
		n.t.Errorf("the volume has %d MiB, not %d: %v", got>>20, want>>20, err)
	}

	at := n.mount(pod("df", map[string]api.Mount{"/data": {Volume: "data"}}))["volume:data"]
	var st unix.Statfs_t
	must(n.t, unix.Statfs(at, &st))

	if space := int64(st.Blocks) * st.Bsize; space < want*3/4 {
		n.t.Errorf("%d MiB were reported, and there are %d", want>>20, space>>20)
	}

	must(n.t, n.Unmount(n.t.Context(), "df"))
}

// failsToGrow requires that each attempt to enlarge the volume "data" is an error.
func (n *node) failsToGrow(has int64) {
	n.t.Helper()

	for range 3 {
		if size, err := n.Resize(n.t.Context(), n.volumes["data"]); err == nil || size != has {
			n.t.Errorf("got %d MiB (%v), want %d MiB and an error", size>>20, err, has>>20)
		}
	}
}

// newVolume returns a node with a volume "data" of 64 MiB.
func newVolume(t *testing.T) (n *node, image string, mounts map[string]api.Mount) {
	n = newNode(t)
	n.volume("data", "64Mi")
	mounts = map[string]api.Mount{"/data": {Volume: "data"}}
	n.mount(pod("a", mounts))
	must(t, n.Unmount(t.Context(), "a"))

	return n, n.image("uid-data"), mounts
}

// The size of a volume is that of its file system and not of its file. Failed and
// interrupted attempts to resize it are repeated.
func TestGrowthThatFails(t *testing.T) {
	t.Run("offline", func(t *testing.T) {
		n, image, data := newVolume(t)
		other := t.TempDir() // it is mounted elsewhere, so it cannot be checked
		must(t, mountImage(image, other))
		n.volumes["data"].Effective.Size = "256Mi"
		n.failsToGrow(64 << 20)
		n.mount(pod("b", data)) // the pod starts all the same
		must(t, n.Unmount(t.Context(), "b"))
		must(t, unix.Unmount(other, 0))
		n.checkSize(256 << 20)
	})
	t.Run("online", func(t *testing.T) {
		n, _, data := newVolume(t)
		at := n.mount(pod("b", data))["volume:data"]
		must(t, unix.Mount("", at, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
		n.volumes["data"].Effective.Size = "200Mi"
		n.failsToGrow(64 << 20)
		must(t, n.Unmount(t.Context(), "b"))
		n.checkSize(200 << 20)
	})
	t.Run("killed", func(t *testing.T) {
		n, image, data := newVolume(t)
		must(t, reserve(image, 128<<20)) // and here the agent was killed
		n.volumes["data"].Effective.Size = "128Mi"
		n.checkSize(128 << 20)
		must(t, reserve(image, 192<<20))
		n.volumes["data"].Effective.Size = "192Mi"
		n.mount(pod("b", data)) // a pod comes before the next Resize
		must(t, n.Unmount(t.Context(), "b"))
		n.checkSize(192 << 20)
	})
}

// A volume reaches its declared size even if the last block group would be too small to
// be used. Otherwise it would be resized forever.
func TestOddSizes(t *testing.T) {
	n, _, _ := newVolume(t)
	for _, size := range []api.Memory{"129Mi", "257Mi", "300Mi", "513Mi"} {
		n.volumes["data"].Effective.Size = size
		n.checkSize(size.Bytes())
	}
}

// A damaged file system is repaired before it is mounted, or the error has a fix.
func TestDamagedVolume(t *testing.T) {
	n, image, data := newVolume(t)
	must(t, run("debugfs", "-w", "-R", "ssv state 2", image)) // as after an I/O error
	must(t, run("debugfs", "-w", "-R", "ssv free_blocks_count 5", image))
	n.mount(pod("b", data))
	must(t, n.Unmount(t.Context(), "b"))
	n.checkSize(64 << 20)
	f, err := os.OpenFile(image, os.O_RDWR, 0)
	must(t, err)
	_, err = f.WriteAt(make([]byte, 48<<20), 0)
	must(t, errors.Join(err, f.Close()))

	_, err = n.Mount(t.Context(), pod("b", data))
	if err == nil || !strings.Contains(err.Error(), "e2fsck -f "+image) {
		t.Errorf("a destroyed file system: got %v, want the command that repairs it", err)
	}
}

// Two users can share a file, such as a log that another container reads and truncates.
func TestTwoUsersShareAFile(t *testing.T) {
	n := newNode(t)
	testkit.Sysctl(t, "fs/protected_regular", "2")
	n.volume("data", "16Mi")

	for source, at := range n.mount(pod("a", map[string]api.Mount{
		"/data": {Volume: "data"},
		"/tmp":  {Scratch: "8Mi"},
	})) {
		path := filepath.Join(at, "log")
		must(t, os.WriteFile(path, []byte("x"), 0o666))
		must(t, os.Chown(path, 1000, 1000))

		f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o666)
		if err != nil {
			t.Errorf("%s: root cannot append to the file of another user: %v", source, err)
			continue
		}

		must(t, f.Close())
	}

	must(t, n.Unmount(t.Context(), "a"))
}
