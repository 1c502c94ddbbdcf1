package probe

import "slices"

// Queue is the state of the listen queue of a port at one instant. A program with a fixed number of workers
// answers a health check only after all connections that came before it.
type Queue struct {
	// HasBacklog is whether connections wait to be accepted.
	HasBacklog bool
	// Accepted has the inodes of the connections that the program has accepted, and whose clients still wait.
	// That leaves out health checks that have timed out.
	Accepted []uint32
}

// HasAdvancedSince reports whether connections wait, while the program works on one that it did not have before.
// Such a program is busy, and does not hang.
func (q Queue) HasAdvancedSince(previous Queue) bool {
	known := make(map[uint32]bool, len(previous.Accepted))
	for _, inode := range previous.Accepted {
		known[inode] = true
	}

	return q.HasBacklog && slices.ContainsFunc(q.Accepted, func(inode uint32) bool { return !known[inode] })
}

// ReadQueue returns the listen queue of a TCP port in the network namespace of a process.
func (Dialer) ReadQueue(pid, port int) Queue {
	return findQueue(listSockets(pid, stateListen, stateEstablished), port)
}

func findQueue(sockets []diagSocket, port int) (q Queue) {
	for _, s := range sockets {
		switch {
		case int(s.listener().Port()) != port:
		case s.State == stateListen:
			q.HasBacklog = q.HasBacklog || s.Backlog > 0
		case s.Inode != 0:
			q.Accepted = append(q.Accepted, s.Inode)
		}
	}

	return q
}
