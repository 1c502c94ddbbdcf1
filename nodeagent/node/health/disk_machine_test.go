//go:build linux

package health

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	os.Exit(m.Run())
}

// TestDiskCheckUsesTheDisk runs the check between two of its writes, on a second disk below the data directory.
func TestDiskCheckUsesTheDisk(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("mkfs.ext4", "fsfreeze"))

	run := func(args ...string) {
		t.Helper()

		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", args, err, out)
		}
	}

	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", image, "16M")
	run("mount", "-o", "loop", image, dir)
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })

	check := newDiskCheck([]string{t.TempDir(), dir})
	mustPass := func() {
		t.Helper()

		if err := check(t.Context()); err != nil {
			t.Fatal(err)
		}

		run("sync", "--file-system", dir)
	}

	mustPass()
	mustPass()

	read, written := countSectors(t, dir)
	mustPass()

	if r, w := countSectors(t, dir); r == read || w != written {
		t.Errorf("the check has read %d sectors and written %d, want only a read", r-read, w-written)
	}

	result := make(chan error, 1)

	run("fsfreeze", "--freeze", dir)

	go func() { result <- check(t.Context()) }()

	time.Sleep(300 * time.Millisecond) // time for an unwanted result

	hasEnded := len(result) > 0

	run("fsfreeze", "--unfreeze", dir)

	if err := <-result; hasEnded || err != nil {
		t.Errorf("on a frozen file system the check has ended: %t, with %v; want it to wait", hasEnded, err)
	}

	run("mount", "-o", "remount,ro", dir)

	if err := check(t.Context()); err == nil || !strings.Contains(err.Error(), "read-only") {
		t.Errorf("got %v, want that the file system is read-only", err)
	}
}

// countSectors returns what the device of a directory has read and written.
func countSectors(t *testing.T, dir string) (read, written int) {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		t.Fatal(err)
	}

	stats, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(st.Dev), unix.Minor(st.Dev)))
	if err == nil {
		other := new(int)
		_, err = fmt.Sscan(string(stats), other, other, &read, other, other, other, &written)
	}

	if err != nil {
		t.Fatal(err)
	}

	return read, written
}
