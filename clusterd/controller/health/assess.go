package health

import (
	"cmp"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A node has three signals. nodeagent runs as two processes: its supervisor takes part in the gossip, and its agent
// connects to this server. The third signal is a TCP probe, which the kernel of the machine answers without either.

const (
	// StartupGrace is how long a leader collects signals before missing ones count, when it is new or was stalled.
	StartupGrace = 10 * time.Second
	// AgentDownDelay is how long an agent must be disconnected before its node is agent_down.
	AgentDownDelay = 5 * time.Second
	// PartitionDelay is how long gossip must report a ready node with a connected agent as dead before the node
	// is partitioned. A member that was only slow has refuted the report by then.
	PartitionDelay = 5 * time.Second
	// deadDelay is how long an agent must be disconnected before its node can be dead. Agents that restart
	// or reconnect are back by then.
	deadDelay = time.Second
	// powerOffDelay is how long a machine without nodeagent must be silent before it counts as off.
	powerOffDelay = 3 * time.Second
)

// assessment has what the health of one node is derived from.
type assessment struct {
	node         *api.Node
	signals      Signals
	previous     api.NodeHealth
	startedAt    time.Time
	now          time.Time
	listening    time.Duration // how long this server has collected signals
	disconnected time.Duration // how long the agent has been disconnected, if it is
}

// Assess returns the health of a node, without the time of its last change, from its own signals alone.
// recheck is the time after which the result may change without a new signal, or 0 if it cannot. startedAt is when this
// server began to collect signals.
//
// Good signals count at once, except for gossip about a partitioned node. A missing one must last, because a wrong
// verdict replaces healthy pods (decisions 35 and 61). Until then, the node keeps its previous health.
func Assess(n *api.Node, s Signals, startedAt, now time.Time) (h api.NodeHealth, recheck time.Duration) {
	a := assessment{
		node:         n,
		signals:      s,
		previous:     n.Status.Health,
		startedAt:    startedAt,
		now:          now,
		listening:    now.Sub(startedAt),
		disconnected: now.Sub(s.Since),
	}
	a.previous.Verdict = cmp.Or(a.previous.Verdict, api.VerdictJoining)
	a.previous.Since = time.Time{}

	switch {
	case s.Connected:
		return a.assessConnected()
	case s.Gossip.State == GossipAlive:
		return a.assessDisconnected()
	}

	return a.assessSilent()
}

// assessConnected returns the health of a node whose agent is connected.
func (a assessment) assessConnected() (api.NodeHealth, time.Duration) {
	connected := a.now.Sub(a.signals.Since)
	missing := a.now.Sub(a.signals.Gossip.Since)

	// Any member can spread that another has died or left, which would send all new pods to itself. So a node that has
	// been in service stays there while this server reaches its gossip port.
	gossip := a.signals.Gossip.State
	isProbed := isGossipInDoubt(a.previous.Verdict, a.signals)
	isOpen := isProbed && a.signals.Machine.State == MachineOpen

	// A node with a closed port is alive in the gossip for a moment whenever it contacts another member. So only the
	// probe brings it back. A node without a gossip address, such as a hollow one, cannot be probed.
	needsProbe := a.previous.Reason == api.ReasonGossipSilent && a.node.Status.Gossip != ""
	isMember := isOpen || (gossip == GossipAlive && !needsProbe)

	switch {
	case isMember && len(a.node.Status.Problems) > 0:
		return combineProblems(a.node.Status.Problems), 0
	case isMember:
		return api.NodeHealth{Verdict: api.VerdictReady}, 0
	case isProbed && a.signals.Machine.State == MachineUnknown:
		// The result of the probe is a new signal, so this needs no recheck.
		return a.previous, 0
	case a.listening < StartupGrace:
		// This server may not have caught up with the gossip yet.
		return a.previous, StartupGrace - a.listening
	case gossip == GossipLeft:
		// It counts as left only when its agent has disconnected too.
		return api.NodeHealth{
			Verdict: api.VerdictPartitioned,
			Reason:  api.ReasonGossipSilent,
			Message: "it has left the gossip, but its agent is still connected",
		}, 0
	case gossip == GossipUnknown && a.previous.Verdict == api.VerdictJoining && connected < StartupGrace:
		// The agent of a new node may connect before the gossip has spread its name.
		return a.previous, StartupGrace - connected
	case gossip == GossipDead && a.previous.Verdict == api.VerdictReady && missing < PartitionDelay:
		// On busy machines, gossip takes slow members for dead again and again.
		return a.previous, PartitionDelay - missing
	}

	advice := "check UDP and TCP on the gossip port between the machines"
	if problem, ok := findFirewallProblem(a.node); ok {
		advice = problem.Message
	}

	return api.NodeHealth{
		Verdict: api.VerdictPartitioned,
		Reason:  api.ReasonGossipSilent,
		Message: "its agent is connected, but it is missing in the gossip: " + advice,
	}, 0
}

// assessDisconnected returns the health of a node that takes part in the gossip without its agent.
func (a assessment) assessDisconnected() (api.NodeHealth, time.Duration) {
	alive := a.now.Sub(a.signals.Gossip.Since)
	switch {
	case a.disconnected < AgentDownDelay || a.listening < StartupGrace:
		// The agent may be restarting, or on its way to a new leader.
		return a.previous, max(AgentDownDelay-a.disconnected, StartupGrace-a.listening)
	case a.previous.Verdict == api.VerdictDead && alive < AgentDownDelay:
		// The machine is booting: its supervisor joins the gossip before its agent connects.
		return a.previous, AgentDownDelay - alive
	case a.wasInMassFailure() && alive < StartupGrace:
		return a.previous, StartupGrace - alive
	case a.previous.Verdict == api.VerdictJoining:
		// Its agent has yet to come up, so it has not gone down.
		return a.previous, 0
	}

	return api.NodeHealth{
		Verdict: api.VerdictAgentDown,
		Reason:  api.ReasonAgentSilent,
		Message: "the machine answers, but its agent is not connected to this server: " +
			"see the log of nodeagent on the machine",
	}, 0
}

// assessSilent returns the health of a node that neither takes part in the gossip nor has a connected
// agent.
func (a assessment) assessSilent() (api.NodeHealth, time.Duration) {
	gossip := a.signals.Gossip.State
	machine := a.signals.Machine

	// If gossip reports a node that had left as dead, it was back for a moment and has failed since.
	hasLeft := a.previous.Verdict == api.VerdictLeft && gossip != GossipDead

	// Signals.Since is after startedAt only if the agent was connected to this server. The node has then reached this
	// leader before it fell silent, so StartupGrace need not delay its verdict.
	sawBothFail := gossip == GossipDead && a.signals.Since.After(a.startedAt) // gossip and the connection

	switch {
	case a.previous.Verdict == api.VerdictJoining || a.previous.Verdict == api.VerdictDead || hasLeft:
		// Only gossip or the agent ends these verdicts. A dead machine that merely answers probes again stays dead.
		return a.previous, 0
	case gossip == GossipLeft && a.disconnected < deadDelay:
		// Its agent may only be reconnecting.
		return a.previous, deadDelay - a.disconnected
	case gossip == GossipLeft:
		// The node has announced it, so this needs neither StartupGrace nor a probe.
		return api.NodeHealth{Verdict: api.VerdictLeft, Message: "it left the cluster"}, 0
	case a.listening < StartupGrace && !sawBothFail:
		// A new leader would take all nodes for dead that have not reached it yet.
		return a.previous, StartupGrace - a.listening
	case a.disconnected < deadDelay:
		return a.previous, deadDelay - a.disconnected
	case machine.State == MachineUnknown:
		// A slow probe is no evidence. Its result is a new signal, so this needs no recheck.
		return a.previous, 0
	case machine.isRunning() && a.wasInMassFailure() && a.now.Sub(machine.Since) < StartupGrace:
		return a.previous, StartupGrace - a.now.Sub(machine.Since)
	case machine.isRunning():
		// Containers survive nodeagent (decision 43), so its pods may still serve, as during an upgrade.
		return api.NodeHealth{
			Verdict: api.VerdictAgentDown,
			Reason:  api.ReasonNodeagentStopped,
			Message: "the machine answers, but nodeagent does not run on it: start it, or see its log",
		}, 0
	case a.previous.Reason == api.ReasonNodeagentStopped && a.now.Sub(machine.Since) < powerOffDelay:
		// Probes were the only signal left, so a single lost one must not make the node dead.
		return a.previous, powerOffDelay - a.now.Sub(machine.Since)
	}

	return api.NodeHealth{Verdict: api.VerdictDead, Message: "neither gossip, its agent nor the machine answers"}, 0
}

// wasInMassFailure reports whether this server may have been cut off from the node. When the link is back, the machine
// answers before its agent has reconnected, which is no fault of the agent.
func (a assessment) wasInMassFailure() bool {
	return a.previous.Reason == api.ReasonMassFailure || a.previous.Reason == api.ReasonMassRecovery
}

// combineProblems returns the health of a node that reports problems.
func combineProblems(problems []api.NodeProblem) api.NodeHealth {
	var messages []string
	for _, p := range problems {
		messages = append(messages, p.Message)
	}

	return api.NodeHealth{
		Verdict: api.VerdictNotReady,
		Reason:  problems[0].Reason,
		Message: strings.Join(messages, "; "),
	}
}

// ShouldProbe reports whether the node controller needs to know if the machine of a node answers.
// Probes start as soon as the agent has disconnected, so that there is a result when gossip declares
// the node dead. A server that has just started does not probe nodes whose agents are still
// connecting to it. startedAt is when this server began to collect signals.
func ShouldProbe(v api.Verdict, s Signals, startedAt, now time.Time) bool {
	if isGossipInDoubt(v, s) {
		return true
	}

	switch v {
	case "", api.VerdictJoining, api.VerdictDead:
		return false // no result would change these
	case api.VerdictLeft:
		return !s.Connected && s.Gossip.State == GossipDead // it was back for a moment
	}

	isConnecting := s.Gossip.State == GossipAlive && !s.Since.After(startedAt) && now.Sub(startedAt) < StartupGrace

	return !s.Connected && !isConnecting
}

// isGossipInDoubt reports whether gossip has lost a running node whose agent is connected, or has found a
// partitioned one again.
func isGossipInDoubt(v api.Verdict, s Signals) bool {
	if v == api.VerdictPartitioned {
		return s.Connected && s.Gossip.State != GossipUnknown // an open port does not make it a member
	}

	return IsRunning(v) && s.Connected && s.Gossip.State != GossipAlive
}

// IsRunning reports whether a node with this verdict is known to run.
func IsRunning(v api.Verdict) bool {
	switch v {
	case api.VerdictReady, api.VerdictNotReady, api.VerdictAgentDown, api.VerdictPartitioned:
		return true
	}

	return false
}
