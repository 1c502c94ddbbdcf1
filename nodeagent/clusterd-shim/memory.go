//go:build linux

package main

import (
	"context"
	"runtime"
	"runtime/debug"
	"time"
)

// serveEnv has the settings of Go's runtime that cannot be changed after the start of a process.
var serveEnv = []string{
	"GOMAXPROCS=1",         // each processor has its own pages for each size of object
	"GODEBUG=disablethp=1", // the kernel would round the heap up to pages of 2 MiB
}

// Go collects garbage when the heap has grown by this percentage, but not below this percentage of 4 MiB.
const (
	quietGCPercent = 75
	busyGCPercent  = 40
)

// releaseInterval is how often a busy shim returns free memory to the kernel.
const releaseInterval = 30 * time.Second

// collectGarbage keeps the memory of the process small until ctx ends.
//
// The first collection costs 1 MiB for the collector's own data, which is more than all garbage of a pod's start. So
// quietGCPercent delays it. A shim that only copies logs never reaches the first collection. One that does, for example
// because it runs health checks, counts as busy, and continues with the settings of containerd's own shim.
func collectGarbage(ctx context.Context) {
	debug.SetGCPercent(quietGCPercent)

	next := notifyOfCollection()

	for {
		select {
		case <-ctx.Done():
			return
		case <-next:
		}

		debug.SetGCPercent(busyGCPercent)
		debug.FreeOSMemory()

		next = time.After(releaseInterval)
	}
}

// notifyOfCollection returns a channel that gets the time after the next garbage collection.
func notifyOfCollection() <-chan time.Time {
	collected := make(chan time.Time, 1)
	garbage := new(*int) // small objects without pointers share their memory, and may never be freed

	runtime.AddCleanup(garbage, func(c chan time.Time) { c <- time.Now() }, collected)

	return collected
}
