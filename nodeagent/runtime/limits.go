package runtime

// LimitMeter is a Runtime that can tell how containers fare at their limits.
type LimitMeter interface {
	// OpenLimits returns the reader for the running container with a first process.
	OpenLimits(pid int) (LimitReader, error)
}

// LimitReader reads the counters of a container. It is cheap, and asks only the kernel. It may still work for a moment
// after the container has exited.
type LimitReader func() (LimitCounters, error)

// LimitCounters counts how often a container has met its limits since its start.
type LimitCounters struct {
	Periods          int64 // as in Usage; 0 without a CPU limit
	ThrottledPeriods int64

	RefusedForks int64 // processes and threads that it could not start
	// IsBelowProcessLimit is set with RefusedForks if it has never reached its own limit, so the node's has applied.
	IsBelowProcessLimit bool

	// IsMemoryTight is whether its memory nearly fills its limit, without counting the page cache.
	IsMemoryTight bool
	MajorFaults   int64 // pages that it had to read from a disk; only set with IsMemoryTight
}
