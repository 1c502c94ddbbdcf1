package api

import (
	"cmp"
	"fmt"
)

// UnlimitedMemory is the value of limits.memory for a container that may use all free memory of its node.
const UnlimitedMemory Memory = "unlimited"

// MemoryLimit returns the bytes at which the kernel kills the container, or 0 if it has no limit.
func (c Container) MemoryLimit() int64 { return cmp.Or(Deref(c.Limits).Memory, c.Memory).Bytes() }

// computeReservation returns the memory that a container reserves. Its limits must have their defaults.
//
// Without a limit, that covers the scratch space in memory. Killing a process does not free its files, so the kernel
// would go on to kill the container's neighbours.
func (c Container) computeReservation() Memory {
	const most = 1 << 50 // fits no node; a larger sum could be no valid amount, and count as 0

	var scratch int64
	for _, m := range c.Mounts {
		if Deref(m.InMemory) {
			scratch = addAmounts(scratch, m.Scratch.Bytes())
		}
	}

	// A declared memory that is large enough is taken to include the scratch space. The default never includes it.
	if c.MemoryLimit() > 0 || scratch <= c.Memory.Bytes() {
		return cmp.Or(c.Memory, DefaultMemory)
	}

	return Memory(Size(min(addAmounts(cmp.Or(c.Memory, DefaultMemory).Bytes(), scratch), most)))
}

// ExplainOOMKill returns why the kernel kills a process of the container for memory. The text follows "was killed".
func (c Container) ExplainOOMKill() string {
	limit := cmp.Or(Deref(c.Limits).Memory, c.Memory)

	switch reserved := c.Memory.Bytes(); {
	case reserved == 0 && limit.Bytes() == 0:
		return "because its node ran out of memory"
	case limit.Bytes() == 0:
		return fmt.Sprintf("for exceeding its reserved memory of %s while the node had no more", c.Memory)
	case reserved > 0 && reserved < limit.Bytes():
		return fmt.Sprintf("for exceeding its memory limit of %s, "+
			"or its reserved memory of %s while the node had no more", limit, c.Memory)
	}

	return fmt.Sprintf("for exceeding its memory limit of %s", limit)
}

// DescribeOOMKill returns the message for a process that the kernel has killed in a container with a name.
// It is the same for each kill, so that repeated events are counted and not listed one by one.
func (c Container) DescribeOOMKill(name string) string {
	return fmt.Sprintf("a process in container %s was killed %s", name, c.ExplainOOMKill())
}

// MemoryLimit returns how much memory the containers of a pod can use together, or 0 if there is
// no limit. Init containers run alone. As in Kubernetes, files that a container has written to
// memory count towards this limit after it has ended.
func (t PodTemplate) MemoryLimit() int64 {
	for _, c := range t.All() {
		if c.MemoryLimit() == 0 {
			return 0
		}
	}

	return t.sumMemoryLimits()
}

// sumMemoryLimits is MemoryLimit in a namespace with a quota, where the reservation of a container without
// a limit becomes its limit.
func (t PodTemplate) sumMemoryLimits() int64 {
	limitOf := func(c Container) int64 { return cmp.Or(c.MemoryLimit(), c.Memory.Bytes()) }

	limit := limitOf(t.Container)
	for _, c := range t.Sidecars {
		limit = addAmounts(limit, limitOf(c))
	}

	for _, c := range t.Init {
		limit = max(limit, limitOf(c.Container()))
	}

	return limit
}
