// Package health decides how healthy nodes are, from heartbeats that fail independently: gossip with the
// supervisor process, the connection of the agent process, and the kernel, which answers TCP
// connections to the gossip port.
//
// Invariants: all functions are pure. A node is dead only if none of the signals arrives, and a probe of its
// machine has ended without an answer.
package health

import "time"

// Source provides the health signals that this server receives.
type Source interface {
	// Gossip returns the gossip state of each node. Nodes that were never members are missing.
	Gossip() map[string]Gossip
	// Connections returns the nodes whose agents are connected to this server, with the time of each
	// connection.
	Connections() map[string]time.Time
	// Machines returns whether the machines of silent nodes answer, and probes them from then on. The
	// argument has the gossip address of each node by name. A machine is not probed any more if it is
	// missing in the next call, or if there is none within ProbeExpiry.
	Machines(silent map[string]string) map[string]Machine
	// Changes returns a channel that receives a value after a signal has changed. It supports one reader.
	Changes() <-chan struct{}
}

// ProbeExpiry is how long a machine is probed after the last call of Source.Machines. After that,
// another server may lead.
const ProbeExpiry = 30 * time.Second

// GossipState is the state of a node for the other members of the gossip.
type GossipState string

const (
	GossipUnknown GossipState = "" // never a member, or gone for so long that gossip has forgotten it
	GossipAlive   GossipState = "alive"
	GossipDead    GossipState = "dead" // stopped answering
	GossipLeft    GossipState = "left" // announced that it leaves
)

// Gossip is the gossip state of a node, and since when it has been in that state.
type Gossip struct {
	State GossipState
	Since time.Time
}

// MachineState is the result of TCP connections to the gossip port of a machine.
type MachineState string

const (
	MachineUnknown MachineState = ""        // no probe has a result yet
	MachineRefused MachineState = "refused" // the machine runs, and nodeagent does not
	MachineOpen    MachineState = "open"    // the machine runs, and nodeagent may hang
	MachineSilent  MachineState = "silent"  // the machine is off or cannot be reached
)

// Machine is the state of a machine, and since when it has been in that state.
type Machine struct {
	State MachineState
	Since time.Time
}

func (m Machine) isRunning() bool { return m.State == MachineRefused || m.State == MachineOpen }

// Signals are the signals of one node.
type Signals struct {
	Gossip    Gossip
	Machine   Machine // unknown unless ShouldProbe is true
	Connected bool    // the agent has a connection to this server
	// Since is when the agent connected or disconnected. If it has never been connected, it is the start
	// of this server.
	Since time.Time
}

// IsReached reports whether the agent or the machine of a node answers this server. Gossip does not count, because its
// state may be older.
func (s Signals) IsReached() bool { return s.Connected || s.Machine.isRunning() }
