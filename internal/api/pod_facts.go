package api

import "time"

// Bounds of PodFacts. A pod chooses its ports and the names that it looks up, and must not fill the store with them.
const (
	MaxPortsInFacts      = 5
	MaxFailedConnections = 4
)

// Reasons for the facts of a pod.
const (
	ReasonPortClosed       Reason = "port_closed"       // it does not listen where a service sends
	ReasonLimitReached     Reason = "limit_reached"     // it has hit a limit
	ReasonConnectionFailed Reason = "connection_failed" // it fails to reach a destination
)

// PodFacts is what a node has measured about a pod, and what can explain a fault. A healthy pod has none. The facts
// have no counters, so a fault that goes on causes no further writes.
type PodFacts struct {
	ClosedPorts []int              `json:"closed_ports,omitempty" doc:"TCP ports of the pod to which a service sends, and on which the pod accepts no connections from outside."`
	Listeners   []string           `json:"listeners,omitempty" doc:"Only with closed_ports: where the pod listens instead, such as 0.0.0.0:3000 or 127.0.0.1:8080."`
	Limits      []LimitHit         `json:"limits,omitempty" doc:"Limits that the pod has hit lately, one entry for each container and resource."`
	Connections []FailedConnection `json:"connections,omitempty" doc:"What the pod has lately failed to reach, and has not reached since."`
}

// LimitedResource is something of which a pod can run out.
type LimitedResource string

// Resources in a LimitHit.
const (
	LimitCPU         LimitedResource = "cpu"
	LimitMemory      LimitedResource = "memory"
	LimitProcesses   LimitedResource = "processes"
	LimitConnections LimitedResource = "connections"
	LimitDisk        LimitedResource = "disk"
)

// LimitHit is a limit that has slowed a pod down, or has refused it something.
type LimitHit struct {
	Resource  LimitedResource `json:"resource" doc:"What has run out." enum:"cpu,memory,processes,connections,disk"`
	Container string          `json:"container,omitempty" doc:"Container that has hit the limit. Empty if the limit applies to the whole pod."`
	Path      string          `json:"path,omitempty" doc:"Only for disk: mount point in the container that is full."`
	OfNode    bool            `json:"of_node,omitempty" doc:"The node has run out, and not the pod's own allowance."`
	Since     time.Time       `json:"since,omitzero" doc:"When the node first saw it."`
}

// ConnectionFailure is how a connection has failed.
type ConnectionFailure string

// Failures in a FailedConnection.
const (
	ConnectionUnknown    ConnectionFailure = "unknown"    // DNS has no such name
	ConnectionRefused    ConnectionFailure = "refused"    // nothing listens on the port
	ConnectionUnanswered ConnectionFailure = "unanswered" // no answer arrives, or there is no route
	ConnectionDenied     ConnectionFailure = "denied"     // an access rule forbids it
)

// FailedConnection is a destination that a pod fails to reach. It has only what the pod could find out by itself: the
// API server adds which app is behind an address, for readers who may know that.
type FailedConnection struct {
	Failure ConnectionFailure `json:"failure" doc:"How it fails." enum:"unknown,refused,unanswered,denied"`
	Name    string            `json:"name,omitempty" doc:"Name that the pod has looked up, without a search domain, if that is known."`
	Address string            `json:"address,omitempty" doc:"IP address to which the pod has connected. Empty if the name is unknown."`
	Port    int               `json:"port,omitempty" doc:"TCP port to which the pod has connected, if that is known."`
	Since   time.Time         `json:"since,omitzero" doc:"When the node first saw it."`
}

// Killer is who has ended a container that did not exit by itself.
type Killer string

// Values of Exit.KilledBy. A kill for memory has Exit.OOM.
const (
	KilledByCheck Killer = "health_check" // the node restarted it, because it failed a health check
	KilledByDisk  Killer = "disk_limit"   // the node restarted it, because it wrote too much to its root file system
	KilledByGrace Killer = "grace_period" // the node asked it to stop, and it still ran at the end of the grace period
)
