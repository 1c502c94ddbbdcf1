package api

// Load is what pods reserve on a node. Pods that have ended reserve nothing.
type Load struct {
	CPU    int64 // millicores
	Memory int64 // bytes
	Pods   int
}

// Plus returns the sum of l and m.
func (l Load) Plus(m Load) Load {
	return Load{CPU: l.CPU + m.CPU, Memory: l.Memory + m.Memory, Pods: l.Pods + m.Pods}
}

// Minus returns l without m.
func (l Load) Minus(m Load) Load {
	return Load{CPU: l.CPU - m.CPU, Memory: l.Memory - m.Memory, Pods: l.Pods - m.Pods}
}

// Overlap returns the CPU and memory that l and m have in common, if one borrows from the other. Each pod still needs
// its own place.
func (l Load) Overlap(m Load) Load {
	return Load{CPU: min(l.CPU, m.CPU), Memory: min(l.Memory, m.Memory)}
}

// SumReserved returns the CPU in thousandths of a core and the memory in bytes that pods reserve together. What one of
// them borrows from another counts once.
// A replacement may borrow the reservation of the pod that it replaces, its lender (decision 17).
func SumReserved(pods []*Pod) (cpu, memory int64) {
	loadOf := func(pod *Pod) (l Load) {
		l.CPU, l.Memory = pod.Spec.Requests()
		return l
	}

	byUID := make(map[string]Load, len(pods))
	for _, pod := range pods {
		byUID[pod.Meta.UID] = loadOf(pod)
	}

	var sum Load

	for _, pod := range pods {
		load := loadOf(pod)
		sum = sum.Plus(load)

		if pod.Spec.Lender != "" {
			sum = sum.Minus(load.Overlap(byUID[pod.Spec.Lender]))
		}
	}

	return sum.CPU, sum.Memory
}
