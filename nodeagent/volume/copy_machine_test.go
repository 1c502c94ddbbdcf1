//go:build linux

package volume

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/blockcopy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/changes"
)

const (
	copiedID      = "uid-data"
	historyBlocks = 4096
	historyBlock  = 4096
)

// history is a volume with one file, whose blocks are overwritten in a known order. So any state of the file
// tells whether it is from one point in time.
type history struct {
	*node
	file    string
	written atomic.Uint64
}

func newHistory(t *testing.T) *history {
	t.Helper()
	return newHistoryOn(newNode(t))
}

func newHistoryOn(n *node) *history {
	t := n.t
	t.Helper()

	h := &history{node: n}
	testkit.Require(t, changes.CheckSupport)

	h.volume("data", "48Mi")
	h.startPod()
	t.Cleanup(func() { must(t, h.RemoveShadow(copiedID)) })

	must(t, os.WriteFile(h.file, make([]byte, historyBlocks*historyBlock), 0o600))
	h.write(100)

	return h
}

func (h *history) startPod() {
	dirs := h.mount(pod("a", map[string]api.Mount{"/data": {Volume: "data"}}))
	h.file = filepath.Join(dirs["volume:data"], "history")
}

func (h *history) stopPod() { must(h.t, h.Unmount(h.t.Context(), "a")) }

// restartAgent opens the store again. The end of a process would close its devices.
func (h *history) restartAgent() {
	h.copyState(copiedID).releaseDevice()
	h.open()
}

func chooseBlock(number uint64) uint64 { return number * 0x9E3779B97F4A7C15 >> 40 % historyBlocks }

// write makes the next count writes, each with a request of its own.
func (h *history) write(count int) {
	file, err := os.OpenFile(h.file, os.O_WRONLY|unix.O_DIRECT, 0)
	if err != nil {
		h.t.Error(err)
		return
	}
	defer file.Close()

	block, err := unix.Mmap(-1, 0, historyBlock, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		h.t.Error(err)
		return
	}

	for range count {
		number := h.written.Load() + 1
		binary.LittleEndian.PutUint64(block, number)

		if _, err = file.WriteAt(block, int64(chooseBlock(number))*historyBlock); err != nil {
			break
		}

		h.written.Store(number)
	}

	if err := errors.Join(err, unix.Munmap(block)); err != nil {
		h.t.Error(err)
	}
}

// checkState fails unless a copy of the file has all writes up to its last one, and at least atLeast.
func (h *history) checkState(file string, atLeast uint64) {
	h.t.Helper()

	content, err := os.ReadFile(file)
	must(h.t, err)

	got := make([]uint64, historyBlocks)
	for i := range got {
		got[i] = binary.LittleEndian.Uint64(content[i*historyBlock:])
	}

	last := max(slices.Max(got), atLeast)

	want := make([]uint64, historyBlocks)
	for number := range last {
		want[chooseBlock(number+1)] = number + 1
	}

	for i := range got {
		if got[i] != want[i] {
			h.t.Fatalf("block %d of the copy has write %d, want write %d of %d", i, got[i], want[i], last)
		}
	}
}

// refresh refreshes the shadow, and checks its content.
func (h *history) refresh(opts ShadowOptions) ShadowResult {
	h.t.Helper()

	before := h.written.Load()
	opts.MaxFreeze = time.Minute // for a busy machine

	result, err := h.RefreshShadow(h.t.Context(), copiedID, opts)
	must(h.t, err)

	dir, release, err := h.MountShadow(copiedID)
	must(h.t, err)

	defer func() { must(h.t, release()) }()

	h.checkState(filepath.Join(dir, "history"), before)

	return result
}

// The audit makes a write that the kernel hides from the program an alarm. Reading eBPF maps provokes that.
func TestShadowUnderWrites(t *testing.T) {
	writes := 10_000
	if testkit.IsLong {
		writes = 1_000_000
	}

	h := newHistory(t)

	unrelated, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 1})
	must(t, err)

	defer unrelated.Close()

	var isDone atomic.Bool
	var workers sync.WaitGroup

	defer workers.Wait()

	workers.Go(func() {
		h.write(writes)
		isDone.Store(true)
	})
	workers.Go(func() {
		for !isDone.Load() {
			_, _ = unrelated.LookupBytes(uint32(0))
		}
	})

	var copies, alarms int
	for ; copies < 3 || !isDone.Load(); copies++ {
		result := h.refresh(ShadowOptions{Scrub: copies%3 == 2})
		alarms += len(result.Faults)

		if slices.ContainsFunc(result.Faults, func(f *blockcopy.Fault) bool { return f.IsUnmarked }) {
			t.Errorf("a scrub found what the audit had passed: %v", result.Faults)
		}
	}

	must(t, run("e2fsck", "-f", "-n", h.shadow(copiedID)))
	t.Logf("%d writes, %d copies, %d alarms", writes, copies, alarms)
}

func TestShadowAfterAccidents(t *testing.T) {
	h := newHistory(t)
	h.refresh(ShadowOptions{})

	for _, c := range []struct {
		name         string
		accident     func()
		comparesAll  bool
		scrubFindsIt bool
	}{
		{name: "nothing", accident: func() {}},
		{name: "agent restarts", accident: h.restartAgent},
		{name: "pod restarts", accident: func() { h.stopPod(); h.startPod() }},
		{name: "fstrim", accident: func() { _ = run("fstrim", h.point(copiedID)) }},
		{name: "reboot", comparesAll: true, accident: func() { h.reboot(); h.open(); h.startPod() }},
		{name: "device attached again", comparesAll: true, accident: func() {
			h.stopPod()
			h.restartAgent()
			testkit.EventuallyNoError(t, "the device is detached", func() error { return checkDetached(h.image(copiedID)) })
			h.startPod()
		}},
		{name: "agent dies with marks in hand", comparesAll: true, accident: func() {
			die := func(context.Context) error { return os.ErrClosed }
			if _, err := h.RefreshShadow(t.Context(), copiedID, ShadowOptions{BeforeFreeze: die}); err == nil {
				t.Error("the refresh succeeded although its hook failed")
			}
		}},
		{name: "image repaired by hand", comparesAll: true, accident: func() {
			h.stopPod()
			must(t, run("debugfs", "-w", "-R", "mkdir repaired", h.image(copiedID)))
			h.startPod()
		}},
		{name: "volume grows", comparesAll: true, accident: func() {
			h.stopPod()
			_, err := h.Resize(t.Context(), h.volume("data", "65000K"))
			must(t, err)
			h.startPod()
		}},
		{name: "shadow removed", comparesAll: true, accident: func() { must(t, os.Remove(h.shadow(copiedID))) }},
		{name: "omitted chunks unknown", comparesAll: true, accident: func() {
			must(t, os.Remove(h.omittedFile(copiedID)))
		}},
		{name: "shadow damaged", comparesAll: true, accident: func() { overwrite(t, h.shadow(copiedID), 0) }},
		{name: "write past the device", comparesAll: true, scrubFindsIt: true, accident: func() {
			h.damageUsedBlocks()
		}},
	} {
		t.Log(c.name) // the cases share a volume, and a failure ends all of them

		h.write(20)
		c.accident()
		h.write(20)

		result := h.refresh(ShadowOptions{Scrub: c.scrubFindsIt})

		isFound := slices.ContainsFunc(result.Faults, func(f *blockcopy.Fault) bool { return f.IsUnmarked })
		if isFound != c.scrubFindsIt {
			t.Errorf("%s: got the faults %v, want one of a scrub: %t", c.name, result.Faults, c.scrubFindsIt)
		}

		if want := c.comparesAll || len(result.Faults) > 0; result.IsScrubbed != want {
			t.Errorf("%s: compared everything: %t, want %t", c.name, result.IsScrubbed, want)
		}
	}
}

func checkDetached(image string) error {
	if mayBeAttached(image) {
		return errors.New("it has a loop device")
	}

	return nil
}

func overwrite(t testing.TB, path string, offset int64) {
	t.Helper()

	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	must(t, err)

	defer file.Close()

	_, err = file.WriteAt(bytes.Repeat([]byte("damage"), 1000), offset)
	must(t, err)
}

// damageUsedBlocks changes a file that the shadow has, past the loop device.
func (h *history) damageUsedBlocks() {
	const mapBlockIoctl, size = 1, 256 << 10 // FIBMAP

	path := h.file + ".other"
	writeRandom(h.t, path, size)
	h.refresh(ShadowOptions{})

	file, err := os.Open(path)
	must(h.t, err)

	defer file.Close()

	block := int32(size / 2 / historyBlock)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, file.Fd(), mapBlockIoctl,
		uintptr(unsafe.Pointer(&block))); errno != 0 {
		h.t.Fatal(errno)
	}

	overwrite(h.t, h.image(copiedID), int64(block)*historyBlock)
}

func TestDetachedProgramRaisesAlarm(t *testing.T) {
	h := newHistory(t)
	h.refresh(ShadowOptions{})

	pin := filepath.Join(h.pins(copiedID), "link")
	must(t, errors.Join(os.Remove(pin), os.Mkdir(pin, 0o700)))

	// The kernel detaches the program a moment later. Each copy until then, and after it, is checked.
	testkit.EventuallyNoError(t, "an audit fails", func() error {
		h.write(20)

		if len(h.refresh(ShadowOptions{}).Faults) == 0 {
			return errors.New("no fault")
		}

		return nil
	})
}

func TestFallbackAfterThreeFaults(t *testing.T) {
	h := newHistory(t)

	device, err := openMountedDevice(h.point(copiedID))
	must(t, err)

	defer device.Close()

	counting := queueFile(device.Name(), "iostats")
	must(t, os.WriteFile(counting, []byte("0"), 0))

	defer func() { must(t, os.WriteFile(counting, []byte("1"), 0)) }()

	if faults := h.refresh(ShadowOptions{}).Faults; len(faults) != maxFaults || h.TrackingProblem() == "" {
		t.Fatalf("got the faults %v and the problem %q, want three and one", faults, h.TrackingProblem())
	}

	writeLate := func(context.Context) error {
		h.write(20)
		return nil
	}
	h.refresh(ShadowOptions{BeforeFreeze: writeLate})
	h.refresh(ShadowOptions{})
}

// Writes of zeros and discards can have gigabytes.
func TestLargeRequestIsMarked(t *testing.T) {
	testkit.Require(t, testkit.Root, hasLoopDevices, changes.CheckSupport)

	const size, start, length = 1 << 30, 100<<20 + 4096, 700 << 20

	image := filepath.Join(t.TempDir(), "image")
	must(t, errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, size)))

	device, release, err := attach(image)
	must(t, err)

	defer release()

	tracker, err := changes.Start(changes.Device(device))
	must(t, err)

	defer tracker.Close()

	must(t, tracker.Reset())

	file, err := os.OpenFile(device, os.O_RDWR, 0)
	must(t, err)

	defer file.Close()

	extent := [2]uint64{start, length}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, file.Fd(), unix.BLKZEROOUT,
		uintptr(unsafe.Pointer(&extent))); errno != 0 {
		t.Fatal(errno)
	}

	marked := tracker.Take()
	for offset := int64(100 << 20); offset < start+length; offset += changes.ChunkSize {
		if _, isMarked := slices.BinarySearch(marked, offset); !isMarked {
			t.Fatalf("the chunk at %d has no mark; audit: %v", offset, tracker.Audit())
		}
	}

	if marked[0] == 0 {
		t.Error("the first chunk has a mark, although the request began after 100 MiB")
	}
}

// slowFile is a target whose writes wait for something.
type slowFile struct {
	blockcopy.File
	beforeWrite func()
}

func (f *slowFile) Write(ctx context.Context, offset int64, data []byte) error {
	f.beforeWrite()
	return f.File.Write(ctx, offset, data)
}

// openCopy starts a copy into a new file, and runs its first round.
func (h *history) openCopy() (*Copy, *slowFile, string) {
	h.t.Helper()

	file, err := os.Create(filepath.Join(h.t.TempDir(), "copy"))
	must(h.t, err)
	h.t.Cleanup(func() { file.Close() })
	must(h.t, file.Truncate(48<<20))

	target := &slowFile{File: blockcopy.NewFile(file), beforeWrite: func() {}}

	c, err := h.OpenCopy(copiedID, target)
	must(h.t, err)

	_, err = c.Round(h.t.Context())
	must(h.t, err)

	return c, target, file.Name()
}

func TestFreezeEndsWhileAgentHangs(t *testing.T) {
	h := newHistory(t)

	c, target, _ := h.openCopy()
	defer c.Close()

	target.beforeWrite = func() { h.write(1) } // returns only after the thaw

	h.write(1)

	if _, err := c.FinishFrozen(t.Context(), 200*time.Millisecond); !errors.Is(err, blockcopy.ErrFreezeLimit) {
		t.Errorf("got %v, want %v", err, blockcopy.ErrFreezeLimit)
	}
}

func TestRestartedAgentThaws(t *testing.T) {
	h := newHistory(t)
	must(t, run("fsfreeze", "--freeze", h.point(copiedID)))
	h.restartAgent()

	if run("fsfreeze", "--unfreeze", h.point(copiedID)) == nil {
		t.Error("the volume was still frozen")
	}
}

func TestSealedCopyEqualsImage(t *testing.T) {
	h := newHistory(t)
	c, _, copied := h.openCopy()

	h.write(100)

	if err := c.FinishReadOnly(t.Context()); err == nil {
		t.Fatal("the volume became read-only while a pod had it")
	}

	h.stopPod()

	if size, err := h.Resize(t.Context(), h.volume("data", "64Mi")); size != 48<<20 || err != nil {
		t.Errorf("during a copy, the volume grew to %d bytes (%v)", size, err)
	}

	must(t, c.FinishReadOnly(t.Context()))
	must(t, run("cmp", h.image(copiedID), copied))
	must(t, run("e2fsck", "-f", "-n", copied))

	if _, err := h.Mount(t.Context(), pod("a", map[string]api.Mount{"/data": {Volume: "data"}})); err == nil {
		t.Error("a pod got the read-only volume")
	}

	h.stopPod()
	c.Close()

	if mounts.IsPoint(h.point(copiedID)) {
		t.Error("the volume stays mounted after the copy")
	}

	h.startPod()
	h.write(1)
	h.checkState(h.file, h.written.Load())
}

func TestFindingOfScrubOutlivesFailedHook(t *testing.T) {
	h := newHistory(t)
	h.damageUsedBlocks()

	fail := func(context.Context) error { return os.ErrClosed }

	result, err := h.RefreshShadow(t.Context(), copiedID, ShadowOptions{Scrub: true, BeforeFreeze: fail})
	if !errors.Is(err, os.ErrClosed) || len(result.Faults) != 1 || !result.Faults[0].IsUnmarked {
		t.Errorf("got %v and the faults %v, want the error of the hook and one fault of the scrub", err, result.Faults)
	}
}
