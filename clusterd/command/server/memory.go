package server

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// heapUse is the state of the heap, in bytes.
type heapUse struct {
	live      uint64 // in use when the garbage collector last ran
	held      uint64 // by objects, garbage and free pages; not the gaps between objects, which cannot be returned
	allocated uint64 // allocated since the program started
}

func readHeapUse() heapUse {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/heap/allocs:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
	}

	metrics.Read(samples)

	return heapUse{
		live:      samples[0].Value.Uint64(),
		allocated: samples[1].Value.Uint64(),
		held:      samples[2].Value.Uint64() + samples[3].Value.Uint64(),
	}
}

const (
	heapCheckInterval = 10 * time.Second
	// idleGarbage is more than a server without work allocates between two checks, in bytes. Most of
	// that is a buffer of 64 KiB for each packet of gossip.
	idleGarbage = 8 << 20
)

// shouldFree reports whether a server should return memory to the machine: apart from idleGarbage,
// it holds 50 % more than it uses, and has allocated little since the last check. So this makes
// the garbage collector run at most twice as often.
func (h heapUse) shouldFree(before heapUse) bool {
	isOversized := h.held > h.live+h.live/2+idleGarbage
	isIdle := h.allocated-before.allocated < h.live/10+idleGarbage

	return isOversized && isIdle
}

// freeUnusedMemory returns memory to the machine after a burst of work, until ctx ends. The Go
// runtime would keep it, because it lets the heap grow to twice the size in use.
func freeUnusedMemory(ctx context.Context) {
	before := readHeapUse()

	for {
		if wait.SleepUntilTick(ctx, heapCheckInterval) != nil {
			return
		}

		current := readHeapUse()
		if current.shouldFree(before) {
			debug.FreeOSMemory()
		}

		before = current
	}
}
