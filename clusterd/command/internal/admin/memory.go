package admin

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// heapUse is the state of the heap, in bytes.
type heapUse struct {
	live      uint64 // in use when the garbage collector last ran
	held      uint64 // taken from the machine
	allocated uint64 // allocated since the program started
}

func readHeapUse() heapUse {
	s := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/heap/allocs:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
	}
	metrics.Read(s)

	return heapUse{
		live:      s[0].Value.Uint64(),
		allocated: s[1].Value.Uint64(),
		held:      s[2].Value.Uint64() + s[3].Value.Uint64() + s[4].Value.Uint64(),
	}
}

// shouldFree reports whether a server should return memory to the machine: it holds 50 % more
// than it uses, and has allocated little since the last check. So this makes the garbage
// collector run at most twice as often.
func (is heapUse) shouldFree(before heapUse) bool {
	return is.held > is.live+is.live/2 && is.allocated-before.allocated < is.live/10
}

// freeUnusedMemory returns memory to the machine after a burst of work, until ctx ends. The Go
// runtime would keep it, because it lets the heap grow to twice the size in use.
func freeUnusedMemory(ctx context.Context) {
	tick := time.NewTicker(10 * time.Second)
	defer tick.Stop()

	for before := readHeapUse(); ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}

		is := readHeapUse()
		if is.shouldFree(before) {
			debug.FreeOSMemory()
		}

		before = is
	}
}
