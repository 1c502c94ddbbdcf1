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
		n.mount(pod("b", data))
		must(t, unix.Mount("", n.point("uid-data"), "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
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

	n.open()

	if st := n.inspect(); !st.Exists || !strings.Contains(st.Damage, "e2fsck -f "+image) {
		t.Errorf("the next agent finds %+v, want the damage", st)
	}
}

func (n *node) inspect() State {
	n.t.Helper()

	st, err := n.Inspect("uid-data")
	must(n.t, err)

	return st
}

func TestUnmountedVolumeIsMeasured(t *testing.T) {
	for _, size := range []api.Memory{"16Mi", "64Mi", "200Mi"} {
		n := newNode(t)
		n.volume("data", size)

		for _, bytes := range []int64{size.Bytes() / 2, size.Bytes(), 0} {
			dir := n.mount(pod("a", map[string]api.Mount{"/data": {Volume: "data"}}))["volume:data"]
			_ = os.WriteFile(filepath.Join(dir, "file"), make([]byte, bytes), 0o600) // fails when it is full

			want := n.inspect()
			must(t, n.Unmount(t.Context(), "a"))

			got := n.inspect()
			if d := got.SpacePercent - want.SpacePercent; max(d, -d) > 2 || got.InodesPercent != want.InodesPercent {
				t.Errorf("%d bytes in %s: got %+v, want the usage of %+v", bytes, size, got, want)
			}
		}
	}
}

// A volume without free blocks says so, and grows into an ordinary file system.
func TestFullVolumeGrows(t *testing.T) {
	n := newNode(t)
	v := n.volume("data", "20Mi")
	p := pod("a", map[string]api.Mount{"/data": {Volume: "data"}})
	written := fill(t, n.mount(p)["volume:data"])

	if st := n.inspect(); st.SpacePercent < api.VolumeFullPercent || st.InodesPercent > 5 {
		t.Errorf("got %+v, want no space and many inodes left", st)
	}

	must(t, n.Unmount(t.Context(), "a"))
	v.Effective.Size = "640Mi"
	n.checkSize(640 << 20)

	s, err := readSuperblock(n.image("uid-data"))
	if err != nil || s.blockSize != 4096 || s.journalSize < 16<<20 || s.hasErrors {
		t.Errorf("got %+v (%v), want blocks of 4 KiB, a journal of 16 MiB and no errors", s, err)
	}

	if fi, err := os.Stat(filepath.Join(n.mount(p)["volume:data"], "fill")); err != nil || fi.Size() != written {
		t.Errorf("the file is %v (%v), want %d bytes", fi, err, written)
	}
}

// A small volume that grows a little gets more inodes.
func TestGrowthAddsInodes(t *testing.T) {
	n := newNode(t)
	v := n.volume("data", "24Mi")

	countInodes := func() int64 {
		n.mount(pod("a", map[string]api.Mount{"/data": {Volume: "data"}}))
		files := n.Usages()[0].Files
		must(t, n.Unmount(t.Context(), "a"))

		return files
	}

	before := countInodes()
	v.Effective.Size = "48Mi"

	_, err := n.Resize(t.Context(), v)
	must(t, err)

	if after := countInodes(); after <= before {
		t.Errorf("got %d inodes, want more than %d", after, before)
	}
}

// Volumes and scratch space keep their blocks when they are trimmed, and a volume gets back those that it has lost.
func TestBlocksStayReserved(t *testing.T) {
	n, image, data := newVolume(t)
	data["/tmp"] = api.Mount{Scratch: "8Mi"}

	for source, at := range n.mount(pod("a", data)) {
		if err := run("fstrim", at); err == nil || !strings.Contains(err.Error(), "not supported") {
			t.Errorf("fstrim of %s: got %v, want that it is not supported", source, err)
		}
	}

	must(t, n.Unmount(t.Context(), "a"))
	must(t, run("fallocate", "--punch-hole", "--offset", "48MiB", "--length", "8MiB", image))

	_, err := n.Resize(t.Context(), n.volumes["data"])
	must(t, err)

	var st unix.Stat_t
	if err := unix.Stat(image, &st); err != nil || st.Blocks*512 < 64<<20 {
		t.Errorf("%d MiB are reserved (%v), want 64", st.Blocks*512>>20, err)
	}
}

// Mount does not replace an image that is gone, and the label shows that there was one.
func TestMissingImageIsNotCreated(t *testing.T) {
	n, image, data := newVolume(t)
	must(t, os.Remove(image))

	if _, err := n.Mount(t.Context(), pod("b", data)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want %v", err, os.ErrNotExist)
	}

	if st := n.inspect(); st.Exists || st.Label.Name != "data" {
		t.Errorf("got %+v, want only the label", st)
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

// An interrupted renewal leaves no journal. Adding one to a full file system would fail before every mount.
func TestMissingJournalWaitsForRoom(t *testing.T) {
	for free, want := range map[int64]bool{100: false, 100_000: true} {
		s := superblock{blocks: 1 << 18, blockSize: 4096, freeBlocks: free}
		if got := s.needsJournal(); got != want {
			t.Errorf("with %d free blocks: got %t, want %t", free, got, want)
		}
	}
}

func TestWrongImageIsRefusedUntilAccepted(t *testing.T) {
	for want, accident := range map[string]func(n *node) error{
		"another volume": func(n *node) error { return os.Rename(n.image("uid-other"), n.image("uid-data")) },
		"is truncated":   func(n *node) error { return os.Truncate(n.image("uid-data"), 12<<20) },
	} {
		t.Run(want, func(t *testing.T) {
			n := newNode(t)
			v := n.volume("data", "16Mi")
			must(t, n.create())
			must(t, n.Create("uid-other", Label{Namespace: "default", Name: "other"}, 16<<20))
			must(t, accident(n))

			if _, err := n.Resize(t.Context(), v); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("Resize: got %v, want %q", err, want)
			}

			p := pod("a", map[string]api.Mount{"/data": {Volume: "data"}})
			if _, err := n.Mount(t.Context(), p); err == nil || !strings.Contains(err.Error(), want) {
				t.Fatalf("Mount: got %v, want %q", err, want)
			}

			damage := n.inspect().Damage

			_, command, found := strings.Cut(damage, "on the node with ")
			if !found {
				t.Fatalf("got the damage %q, want a command that accepts the data", damage)
			}

			must(t, run("sh", "-c", command))
			n.mount(p)

			if damage := n.inspect().Damage; damage != "" {
				t.Errorf("got the damage %q for accepted data, want none", damage)
			}
		})
	}
}
