//go:build linux

package userns

import (
	"os"
	"path/filepath"
	"strconv"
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

func TestNoRangeIsAllocatedTwice(t *testing.T) {
	root := t.TempDir()
	allocator := Allocator(filepath.Join(root, "allocations"))

	allocate := func(name string) (Range, error) {
		must(t, os.MkdirAll(filepath.Join(root, name), 0o700))
		return allocator.Allocate(filepath.Join(root, name))
	}

	holders := map[Range]string{}

	for i := range numRanges {
		ids, err := allocate(strconv.Itoa(i))
		must(t, err)

		if holders[ids] != "" || ids%Size != 0 || ids < 1<<30 || ids+Size >= 1<<31 {
			t.Fatalf("holder %d got the range %d, want a free one between 2^30 and 2^31", i, ids)
		}

		holders[ids] = strconv.Itoa(i)
	}

	if ids, err := allocate("7"); err != nil || holders[ids] != "7" {
		t.Errorf("a second allocation got the range %d (error: %v), want the same one", ids, err)
	}

	if ids, err := allocate("late"); err == nil {
		t.Errorf("got the range %d although all are in use", ids)
	}

	must(t, os.Remove(filepath.Join(root, "7")))

	if ids, err := allocate("late"); err != nil || holders[ids] != "7" {
		t.Errorf("got the range %d (error: %v), want that of the removed holder", ids, err)
	}

	must(t, os.Remove(filepath.Join(root, "8")))
	allocator.Clean()

	if left, _ := os.ReadDir(string(allocator)); len(left) != numRanges-1 {
		t.Errorf("%d allocations are left after Clean, want %d", len(left), numRanges-1)
	}
}

func TestProbe(t *testing.T) {
	testkit.Require(t, testkit.Root)

	run := t.TempDir()
	data := t.TempDir()

	expect := func(want string) {
		t.Helper()

		if err := Probe(run, data); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}

	must(t, os.Chmod(filepath.Dir(run), 0o700))
	expect("chmod o+x " + filepath.Dir(run))

	must(t, os.Chmod(filepath.Dir(run), 0o711))
	must(t, Probe(run, data))

	must(t, unix.Mount("test", data, "ramfs", 0, "")) // it has no idmapped mounts
	t.Cleanup(func() { must(t, unix.Unmount(data, 0)) })
	expect("ext4")

	if left, _ := os.ReadDir(run); len(left) > 0 {
		t.Errorf("the probes have left %v", left)
	}
}
