//go:build linux

package edge

import (
	"runtime"
	"runtime/debug"
)

// minHeapGrowth is how many bytes the edge may allocate between two garbage collections, however small its heap is.
const minHeapGrowth = 16 << 20

// PaceGC makes garbage collections of the process rarer while its heap is small. With Go's minimum of 4 MB, a busy
// edge would collect every few hundred requests. A large heap doubles as usual, and GOMEMLIMIT still applies.
// Call it once.
func PaceGC() { paceGC(0) }

// paceGC sets GOGC for the live memory, and runs again after the next collection.
func paceGC(previous int) {
	const goMinHeap = 4 << 20 // is multiplied by GOGC, too

	percent := 100 * int(max(1, minHeapGrowth/max(readMemory(liveHeap), goMinHeap)))
	if percent != previous {
		debug.SetGCPercent(percent)
	}

	runtime.AddCleanup(new([64]byte), paceGC, percent)
}
