// Package oomscore decides which process the kernel kills when the pods of a node have used up their memory.
//
// The kernel kills the process with the most points: its resident memory, plus its OOM score in thousandths of the
// limit of all pods. With the scores of this package, a container above its reservation has a process with more points
// than all processes of containers within theirs, unless one of these has more than 95 % of all memory.
package oomscore

// The range of the scores. They are all positive, so the machine's own programs outlive the pods.
const (
	// protected is the score of a container that cannot exceed its reservation.
	protected = 2
	// atReservation is what a process has in points when its container uses exactly its reservation.
	atReservation = 950
	// unreserved is the score of a container without a reservation. It leaves 5 % of the memory for others
	// to exceed theirs before they are killed first.
	unreserved = 1000
)

// Memory is the memory of a container, in bytes.
type Memory struct {
	Reserved int64
	Limit    int64 // 0: no limit
	// IsReplaced is true while a replacement runs on the same node. Update then treats the container's current usage as
	// reserved. Otherwise one that is far above its reservation would be killed for a release that may not work.
	IsReplaced bool
	// Others is what the container uses beside its largest process. It is 0 in a new container.
	Others int64
}

// CanExceedReservation reports whether the limit lets the container use more than it has reserved.
func (m Memory) CanExceedReservation() bool { return m.Limit == 0 || m.Limit > m.Reserved }

// Compute returns the score for the processes of a container. total is the limit of all pods in bytes, or 0.
func Compute(m Memory, total int64) int {
	switch {
	case m.Reserved == 0 || total == 0:
		return unreserved
	case !m.CanExceedReservation():
		return protected
	}

	// left is the part of the reservation that remains for the largest process. The score is chosen so that this
	// process has atReservation points when it uses all of that. The share is rounded up, because otherwise a process
	// just within its reservation would count as above it.
	left := max(0, m.Reserved-m.Others)
	thousandths := (1000*min(left, total) + total - 1) / total

	return max(protected, atReservation-int(thousandths))
}
