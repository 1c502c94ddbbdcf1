//go:build linux

package volume

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func writeRandom(t testing.TB, path string, size int) {
	t.Helper()

	data := make([]byte, size)
	_, err := rand.Read(data)
	must(t, errors.Join(err, os.WriteFile(path, data, 0o600), run("sync", "-f", path)))
}

func checkCost(t testing.TB, path string, maxMiB int64) {
	t.Helper()

	var st unix.Stat_t
	must(t, unix.Stat(path, &st))

	if got := st.Blocks * 512 >> 20; got > maxMiB {
		t.Errorf("%s takes %d MiB, want at most %d", filepath.Base(path), got, maxMiB)
	}
}

// newHistoryOnSmallDisk returns a volume of 48 MiB with 16 MiB of data, whose free space has been written.
func newHistoryOnSmallDisk(t *testing.T) *history {
	t.Helper()
	testkit.Require(t, testkit.Root, hasLoopDevices)

	image := filepath.Join(t.TempDir(), "disk")
	point := image + ".point"

	must(t, run("mkfs.ext4", "-q", "-m", "0", "-b", "4096", image, "160M"))
	must(t, mountImage(image, point))
	t.Cleanup(func() { must(t, unmountImage(point, unix.MNT_DETACH)) })

	h := newHistoryOn(newNodeIn(t, point))
	writeRandom(t, h.file+".old", 22<<20)
	must(t, os.Remove(h.file+".old"))

	return h
}

// fillDisk leaves room for further volumes of so many bytes.
func (h *history) fillDisk(room int64) (undo func()) {
	must(h.t, run("sync", "-f", h.cfg.DataDir))

	free, err := h.FreeSpace()
	must(h.t, err)

	path := filepath.Join(h.cfg.DataDir, "filler")
	must(h.t, run("fallocate", "-l", fmt.Sprint(free-room), path))

	return func() { must(h.t, errors.Join(os.Remove(path), run("sync", "-f", h.cfg.DataDir))) }
}

func TestShadowCostsWhatTheDataCosts(t *testing.T) {
	for name, faults := range map[string]int32{"tracked": 0, "untracked": maxFaults} {
		t.Run(name, func(t *testing.T) {
			h := newHistoryOnSmallDisk(t)
			h.faults.Store(faults)

			refresh := func(opts ShadowOptions, maxMiB int64) {
				t.Helper()

				for _, fault := range h.refresh(opts).Faults {
					if fault.IsUnmarked {
						t.Errorf("got the false alarm %v", fault)
					}
				}

				dir, release, err := h.MountShadow(copiedID)
				must(t, err)
				must(t, errors.Join(run("diff", "-r", dir, filepath.Dir(h.file)), release()))
				must(t, run("e2fsck", "-f", "-n", h.shadow(copiedID)))
				checkCost(t, h.shadow(copiedID), maxMiB)
			}

			refresh(ShadowOptions{}, 24)

			// These blocks come into use without a write, and have old content.
			must(t, run("fallocate", "-l", "4M", h.file+".allocated"))
			h.restartAgent()
			h.faults.Store(faults)
			refresh(ShadowOptions{Scrub: true}, 28)

			refresh(ShadowOptions{BeforeFreeze: func(context.Context) error {
				writeRandom(t, h.file+".late", 15<<20+5000)
				writeRandom(t, h.file+".small", 100)

				return nil
			}}, 46)

			must(t, errors.Join(os.Remove(h.file+".late"), os.Remove(h.file+".allocated")))
			refresh(ShadowOptions{}, 26)
		})
	}
}

func TestFullDiskFailsOnlyTheBackup(t *testing.T) {
	h := newHistoryOnSmallDisk(t)

	mustFail := func(opts ShadowOptions) {
		t.Helper()

		_, err := h.RefreshShadow(t.Context(), copiedID, opts)
		if !errors.Is(err, unix.ENOSPC) || !strings.Contains(err.Error(), "must stay free") {
			t.Fatalf("got %v, want a refusal before the disk is full", err)
		}

		if isPresent(h.shadow(copiedID)) {
			t.Error("the incomplete shadow is still there")
		}

		h.write(100)
		h.checkState(h.file, h.written.Load())
	}

	undo := h.fillDisk(8 << 20)

	mustFail(ShadowOptions{Progress: func(int64, int64) { t.Error("a copy has begun that cannot fit") }})
	undo()

	mustFail(ShadowOptions{BeforeFreeze: func(context.Context) error {
		undo = h.fillDisk(1 << 20)
		writeRandom(t, h.file+".late", 20<<20)

		return nil
	}})
	undo()
	h.refresh(ShadowOptions{})
}

func TestWriterStopsBeforeTheDiskIsFull(t *testing.T) {
	h := newHistoryOnSmallDisk(t)
	h.fillDisk(-1 << 20)

	for path, want := range map[string]error{h.cfg.DataDir: unix.ENOSPC, "/proc": nil} {
		dir, err := os.Open(path)
		must(t, err)

		ctx, stop := h.WatchRoom(t.Context(), dir)
		if want != nil {
			testkit.EventuallyNoError(t, "the writer is stopped", func() error {
				if ctx.Err() == nil {
					return errors.New("it runs")
				}

				return nil
			})
		}

		if err := stop(); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", path, err, want)
		}

		dir.Close()
	}
}

func (h *history) trim(image string) error {
	testkit.EventuallyNoError(h.t, "the device is detached", func() error { return checkDetached(image) })
	return h.Trim(h.t.Context(), copiedID)
}

func TestDataWithoutVolumeCostsItsFiles(t *testing.T) {
	h := newHistoryOnSmallDisk(t)

	if err := h.Trim(t.Context(), copiedID); err != nil || isPresent(h.trimmedMark(copiedID)) {
		t.Fatalf("data in use was trimmed (%v)", err)
	}

	h.stopPod()
	must(t, h.trim(h.image(copiedID)))
	checkCost(t, h.image(copiedID), 24)

	undo := h.fillDisk(1 << 20)
	h.mustRefuseMount("a volume whose blocks are not allocated")
	undo()

	// Unlike a new volume, it may take a part of what the node keeps free.
	var trimmed unix.Stat_t
	must(t, unix.Stat(h.image(copiedID), &trimmed))

	undo = h.fillDisk(trimmed.Size - trimmed.Blocks*512 - 2<<20)
	h.startPod()
	undo()

	h.copyTo(newNode(t))
	must(t, h.trim(h.sealedImage(copiedID)))
	checkCost(t, h.sealedImage(copiedID), 24)

	must(t, h.Unseal(copiedID))
	h.startPod()
	h.checkState(h.file, h.written.Load())

	h.stopPod()
	must(t, run("debugfs", "-w", "-R", "kill_file data/history", h.image(copiedID)))

	if err := h.trim(h.image(copiedID)); err == nil || isPresent(h.trimmedMark(copiedID)) {
		t.Errorf("a damaged file system was trimmed (%v)", err)
	}
}
