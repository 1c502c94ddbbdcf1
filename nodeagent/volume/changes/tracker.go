//go:build linux

// Package changes tracks which chunks of a loop device are written, so that a copy of the device can be brought up to
// date from those chunks alone.
//
// An eBPF program marks the chunks of each request. The kernel may skip such a program, so it also counts the
// sectors that it has seen. Audit compares that count with the kernel's own.
//
// If a mark may be missing, callers must compare the whole device with its copy. The alternatives do not fit: reflinks
// would need XFS or btrfs and void the reservation of the image file, and dm-era needs device-mapper below every
// volume. The program hooks block_rq_issue: on block_rq_complete it missed writes, and no counter showed that.
package changes

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

// ChunkSize is the number of bytes that one mark stands for. A database writes scattered pages of 8 or 16 KiB, so
// with larger chunks a copy has to send several times what was written, and may never catch up.
const ChunkSize = 16 << 10

const (
	chunkSectors = ChunkSize / 512
	// maxMarks limits the loop of the program. Requests with more chunks mark regions, which are groups of chunks.
	maxMarks = 256
	// regionChunks makes maxMarks regions cover the largest request, which has 4 GiB.
	regionChunks = 1024
)

// header starts the value that the program and the Tracker share. A byte for each chunk and each region follows, which
// is its mark. Pins, which are files in a BPF file system, keep the value and the program across upgrades of the agent.
// So a new format needs new names of the pins.
type header struct {
	Seen   atomic.Uint64 // sectors that the program has marked; it must come first
	Base   uint64        // the kernel's count minus Seen, at the last Reset
	Stamp  atomic.Uint64 // the caller's ID for the copy that lacks only the marked chunks; 0 if there is none
	Device identity
}

const headerSize = int(unsafe.Sizeof(header{}))

// Names of the pins.
const (
	marksPin = "marks"
	linkPin  = "link"
)

// layout has the numbers of marks. They are multiples of 8, because marks are taken in words.
type layout struct{ chunks, regions int }

func computeLayout(device identity) layout {
	chunks := int(device.Sectors/chunkSectors) + 1
	regions := chunks/regionChunks + 1

	return layout{chunks: (chunks + 7) &^ 7, regions: (regions + 7) &^ 7}
}

func (l layout) size() int { return headerSize + l.chunks + l.regions }

// Tracker has the marks of one device for one copy. It is not safe for concurrent use.
//
// An update of the copy has these steps. Only a tracker from Resume needs Begin and Commit.
//  1. Begin. Unless it returns the stamp of the copy, Reset and compare the whole device.
//  2. While the device is in use, repeat: Take, Settle, and copy the taken chunks.
//  3. With the writers frozen, Audit, and copy the last marked chunks.
//  4. Commit the new stamp of the copy.
type Tracker struct {
	device Device
	marks  *ebpf.Map
	link   link.Link

	shared  []byte // the value of marks; the other fields are parts of it
	header  *header
	chunks  []byte
	regions []byte
}

// CheckSupport returns an error if this process certainly cannot track writes. It does not load the program,
// which takes half a second.
var CheckSupport = sync.OnceValue(func() error {
	if _, err := os.Stat("/sys/kernel/btf/vmlinux"); err != nil {
		return fmt.Errorf("needs a kernel with BTF: %w", err)
	}

	marks, err := createMarks(layout{})
	if err != nil {
		return fmt.Errorf("needs eBPF: %w", err)
	}

	return marks.Close()
})

func createMarks(l layout) (*ebpf.Map, error) {
	if l.size() > math.MaxInt32 {
		return nil, errors.New("the device is too large")
	}

	return ebpf.NewMap(&ebpf.MapSpec{
		Name:       "volume_changes",
		Type:       ebpf.Array,
		KeySize:    4,
		ValueSize:  uint32(l.size()),
		MaxEntries: 1,
		Flags:      unix.BPF_F_MMAPABLE,
	})
}

// Start tracks the writes to a device until Close. Call Reset before the first Take.
func Start(device Device) (*Tracker, error) {
	var st unix.Stat_t
	if err := unix.Stat(string(device), &st); err != nil {
		return nil, fmt.Errorf("%s: %w", device, err)
	}

	id, err := device.identify()
	if err != nil {
		return nil, err
	}

	l := computeLayout(id)

	marks, err := createMarks(l)
	if err != nil {
		return nil, fmt.Errorf("create the eBPF map: %w", err)
	}

	t, err := open(device, marks, l)
	if err != nil {
		return nil, err
	}

	t.header.Device = id

	if t.link, err = attach(st.Rdev, marks, l); err != nil {
		t.Close()
		return nil, err
	}

	return t, nil
}

// open maps the marks into memory. It closes them if it fails.
func open(device Device, marks *ebpf.Map, l layout) (*Tracker, error) {
	if int(marks.ValueSize()) != l.size() {
		marks.Close()
		return nil, errors.New("the device has another size")
	}

	shared, err := unix.Mmap(marks.FD(), 0, l.size(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		marks.Close()
		return nil, fmt.Errorf("map the marks into memory: %w", err)
	}

	return &Tracker{
		device:  device,
		marks:   marks,
		shared:  shared,
		header:  (*header)(unsafe.Pointer(&shared[0])),
		chunks:  shared[headerSize:][:l.chunks],
		regions: shared[headerSize+l.chunks:],
	}, nil
}

// Resume returns the tracker of a device that is pinned in dir, a directory of a BPF file system. If there is
// none, it starts one there. It continues after Close and after the end of this process, until dir is removed.
func Resume(device Device, dir string) (*Tracker, error) {
	// Whatever is wrong with the pins, a new start is safe: its stamp is 0, so callers compare the whole device.
	if t, err := loadPinned(device, dir); err == nil {
		return t, nil
	}

	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return nil, err
	}

	t, err := Start(device)
	if err != nil {
		return nil, err
	}

	err = errors.Join(t.marks.Pin(filepath.Join(dir, marksPin)), t.link.Pin(filepath.Join(dir, linkPin)))
	if err != nil {
		t.Close()
		return nil, fmt.Errorf("pin the eBPF program: %w", err)
	}

	return t, nil
}

func loadPinned(device Device, dir string) (*Tracker, error) {
	id, err := device.identify()
	if err != nil {
		return nil, err
	}

	// An agent that was killed between the two pins has left marks that no program sets.
	if _, err := os.Stat(filepath.Join(dir, linkPin)); err != nil {
		return nil, err
	}

	marks, err := ebpf.LoadPinnedMap(filepath.Join(dir, marksPin), nil)
	if err != nil {
		return nil, err
	}

	t, err := open(device, marks, computeLayout(id))
	if err == nil && t.header.Device != id {
		t.Close()
		return nil, errors.New("the device has another file")
	}

	return t, err
}

// Close releases the tracker. It stops unless it is pinned.
func (t *Tracker) Close() {
	if t.link != nil { // nil if attach has failed, or if the tracker was loaded from its pins
		t.link.Close()
	}

	_ = unix.Munmap(t.shared) // fails only for a wrong address
	t.marks.Close()
}

// countUnseen returns the sectors that the kernel has counted since Reset and the program has not. Writes in
// flight make it negative.
func (t *Tracker) countUnseen() (int64, error) {
	written, err := t.device.CountWritten()

	return int64(written - t.header.Seen.Load() - t.header.Base), err
}

// Reset clears the marks and starts a new count. The device must be idle.
func (t *Tracker) Reset() error {
	unseen, err := t.countUnseen()
	if err != nil {
		return err
	}

	t.header.Base += uint64(unseen)
	t.Take()

	return nil
}

// Audit returns an error if a write since Reset may have no mark. The device must be idle.
func (t *Tracker) Audit() error {
	id, idErr := t.device.identify()
	isCounting, countingErr := t.device.readNumbers("queue/iostats", 1)
	unseen, countErr := t.countUnseen()

	switch err := errors.Join(idErr, countingErr, countErr); {
	case err != nil:
		return err
	case id != t.header.Device:
		return fmt.Errorf("%s has got another file or size", t.device)
	case isCounting[0] == 0:
		return fmt.Errorf("the kernel does not count the writes to %s, because queue/iostats is 0", t.device)
	case unseen != 0:
		return fmt.Errorf("the counts of written sectors differ by %d", unseen)
	}

	return nil
}

// Take clears the marks, and returns the offsets of their chunks in ascending order. A mark is set before its
// write has completed: call Settle before reading the chunks.
func (t *Tracker) Take() (offsets []int64) {
	takeEach(t.regions, func(region int) {
		end := min((region+1)*regionChunks, len(t.chunks))
		for chunk := region * regionChunks; chunk < end; chunk++ {
			t.chunks[chunk] = 1
		}
	})

	takeEach(t.chunks, func(chunk int) {
		// The layout is rounded up, so the last region also marks chunks beyond the end of the device.
		if uint64(chunk)*chunkSectors < t.header.Device.Sectors {
			offsets = append(offsets, int64(chunk)*ChunkSize)
		}
	})

	return offsets
}

// takeEach clears marks, and calls visit with the index of each one. The swap is atomic, so no mark is lost.
func takeEach(marks []byte, visit func(int)) {
	for i := 0; i < len(marks); i += 8 {
		word := (*atomic.Uint64)(unsafe.Pointer(&marks[i]))
		if word.Load() == 0 { // only saves the costlier swap
			continue
		}

		taken := word.Swap(0)
		for j, mark := range (*[8]byte)(unsafe.Pointer(&taken)) {
			if mark != 0 {
				visit(i + j)
			}
		}
	}
}

// Settle waits for a moment without writes in flight. If it returns false, chunks that were taken before the call
// may still change without a new mark.
func (t *Tracker) Settle() bool {
	const samples, drains = 50, 5

	for range samples {
		if t.isIdle() {
			return true
		}

		time.Sleep(time.Millisecond)
	}

	// A device with parallel writers may never be idle by itself.
	for range drains {
		if t.catchIdleMoment() {
			return true
		}
	}

	return false
}

func (t *Tracker) isIdle() bool {
	unseen, err := t.countUnseen()
	return err == nil && unseen == 0
}

// catchIdleMoment drains the device, and reports whether it was idle meanwhile. The kernel does not promise the
// drain, so only the counts are proof.
func (t *Tracker) catchIdleMoment() (wasIdle bool) {
	const limit = 10 * time.Second // ends only the polling if the disk hangs; the drain is still awaited

	drained := make(chan struct{}, 1)

	go func() {
		t.device.drain()

		drained <- struct{}{}
	}()

	for deadline := time.Now().Add(limit); !wasIdle && len(drained) == 0 && time.Now().Before(deadline); {
		_ = unix.Nanosleep(&unix.Timespec{Nsec: 50_000}, nil) // time.Sleep takes a millisecond
		wasIdle = t.isIdle()
	}

	<-drained

	return wasIdle
}

// Begin starts an update of the copy. It returns the stamp of the last Commit, or 0 if there is none. It also clears
// the stamp: if this process dies before Commit, the marks that it took are lost, and the next update must notice.
func (t *Tracker) Begin() (stamp uint64) { return t.header.Stamp.Swap(0) }

// Commit records that all chunks that were taken are durable in the copy, which the stamp identifies.
func (t *Tracker) Commit(stamp uint64) { t.header.Stamp.Store(stamp) }
