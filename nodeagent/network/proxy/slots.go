//go:build linux

package proxy

import (
	"cmp"
	"hash/fnv"
	"net/netip"
	"slices"
)

// A frontend, which is an address of a service, has a fixed number of slots with one pod each. The kernel picks a slot
// at random, or for a sticky frontend by the client's address. So a change of pods changes no nftables rule.

// slotCounts are the possible numbers of slots of a frontend. Each pod has a whole number
// of slots, so 12 slots are exact for 1, 2, 3, 4, 6 and 12 pods.
var slotCounts = [...]int{12, 60, 240, 960}

// slotCountOf returns the number of slots for n pods: the smallest one with which all
// pods have equal shares, or shares that differ by at most a quarter. Sticky frontends
// avoid changes of the number, because these move clients to other pods. With more than
// 960 pods, not every pod has a slot on every node.
func slotCountOf(n int, isSticky bool) int {
	for _, count := range slotCounts {
		// A sticky frontend starts with 60 slots, which last for 15 pods. It would outgrow 12 with its fourth pod.
		if isSticky && count == slotCounts[0] {
			continue
		}

		hasEqualShares := !isSticky && n > 0 && count%n == 0
		if hasEqualShares || count >= 4*n {
			return count
		}
	}

	return slotCounts[len(slotCounts)-1]
}

// assignSlots assigns a pod to each of size slots. The shares of the pods differ by at
// most one slot. Slots in have keep their pod, unless the pod is gone or has too many.
// The result only depends on the arguments, so every node sends a sticky client to the
// same pod.
func assignSlots(have, pods []netip.AddrPort, size int, f Frontend) []netip.AddrPort {
	if len(pods) == 0 {
		return nil
	}

	pods = shuffled(pods, f)

	slots := make([]netip.AddrPort, size)
	if len(have) == size {
		copy(slots, have)
	}

	quota := computeQuotas(slots, pods)

	var free []int
	for i, pod := range slots {
		if quota[pod] > 0 {
			quota[pod]--
		} else {
			free = append(free, i)
		}
	}

	for next := 0; len(free) > 0; next = (next + 1) % len(pods) {
		if pod := pods[next]; quota[pod] > 0 {
			quota[pod]--
			slots[free[0]] = pod
			free = free[1:]
		}
	}

	return slots
}

// computeQuotas returns how many of the slots each pod gets.
func computeQuotas(slots, pods []netip.AddrPort) map[netip.AddrPort]int {
	held := make(map[netip.AddrPort]int, len(pods))
	for _, pod := range slots {
		held[pod]++
	}

	// Each pod gets share slots. The extra slots stay with pods that already have more.
	share := len(slots) / len(pods)
	extra := len(slots) % len(pods)
	quota := make(map[netip.AddrPort]int, len(pods))
	for _, pod := range pods {
		quota[pod] = share
		if held[pod] > share && extra > 0 {
			quota[pod]++
			extra--
		}
	}

	for _, pod := range pods {
		if extra > 0 && quota[pod] == share {
			quota[pod]++
			extra--
		}
	}

	return quota
}

// shuffled orders pods by a hash of the pod and the frontend, so that different frontends
// give their extra slots to different pods.
func shuffled(pods []netip.AddrPort, f Frontend) []netip.AddrPort {
	hash := func(pod netip.AddrPort) uint64 {
		h := fnv.New64a()
		h.Write([]byte(f.String()))
		h.Write([]byte(pod.String()))

		return h.Sum64()
	}

	keys := make(map[netip.AddrPort]uint64, len(pods))
	for _, pod := range pods {
		keys[pod] = hash(pod)
	}

	pods = slices.Clone(pods)
	slices.SortFunc(pods, func(a, b netip.AddrPort) int {
		return cmp.Or(cmp.Compare(keys[a], keys[b]), a.Compare(b))
	})

	return pods
}
