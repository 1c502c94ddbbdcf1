package api

import "time"

// Verdict is the health of a node. The node controller derives it from the node's heartbeats
// (gossip and the agent's connection) and from the problems that the agent reports.
type Verdict string

const (
	VerdictJoining     Verdict = "joining"     // has not been ready yet
	VerdictReady       Verdict = "ready"       // can start and serve pods
	VerdictNotReady    Verdict = "not_ready"   // reachable, but cannot start or serve pods: see reason
	VerdictAgentDown   Verdict = "agent_down"  // the machine is reachable, its agent is not
	VerdictPartitioned Verdict = "partitioned" // the agent is connected, but gossip does not reach the node
	VerdictDead        Verdict = "dead"        // no heartbeats arrive: its pods are replaced
	VerdictLeft        Verdict = "left"        // has left the cluster
)

// NodeProblem is a problem that prevents a node from starting or serving pods.
type NodeProblem struct {
	Reason  Reason `json:"reason" doc:"Type of the problem, such as disk_full."`
	Message string `json:"message" doc:"Description and fix for people."`
}

// NodeHealth is the current verdict on a node.
type NodeHealth struct {
	Verdict Verdict   `json:"verdict,omitempty" doc:"Health of the node: joining, ready, not_ready, agent_down, partitioned, dead or left."`
	Reason  Reason    `json:"reason,omitempty" doc:"Why the node is not ready, such as disk_full."`
	Since   time.Time `json:"since,omitzero" doc:"When the verdict last changed."`
	Message string    `json:"message,omitempty" doc:"Description for people."`
}

// Gone reports whether the control plane cannot reach the node's agent, so the state of its
// pods is unknown.
func (h NodeHealth) Gone() bool {
	return h.Verdict == VerdictDead || h.Verdict == VerdictLeft || h.Verdict == VerdictAgentDown
}

// IsLive reports whether the node's machine has neither died nor left the cluster.
func (h NodeHealth) IsLive() bool { return h.Verdict != VerdictDead && h.Verdict != VerdictLeft }

// Schedulable reports whether new pods may be placed on the node.
func (h *NodeHealth) Schedulable() bool { return h.Verdict == VerdictReady }

// IsSuspect reports whether some nodes cannot reach the pods of the node. All others then check it, too.
func (h NodeHealth) IsSuspect() bool {
	return h.Reason == ReasonLinksBroken || h.Reason == ReasonPodsUnreachable
}
