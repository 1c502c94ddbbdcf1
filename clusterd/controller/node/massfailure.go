package node

import (
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// When many nodes become silent at once, a switch or the network of this server has probably failed,
// and not all those machines. The remaining nodes could not run their pods, either. No node is then
// declared dead. See decision 35.

const (
	// massWindow is the time within which silent nodes count as one event.
	massWindow = 30 * time.Second
	// minMassFailure is the smallest number of silent nodes that is a mass failure if they are a third of
	// all.
	minMassFailure = 10
	// Within deathWindow, at most a tenth of the nodes are declared dead, or minDeathLimit if that is more.
	deathWindow   = 10 * time.Second
	minDeathLimit = 3
)

// nodeCounts distinguishes a mass failure from failures of single machines.
type nodeCounts struct {
	all       int
	running   int
	unreached int // running nodes of which neither the agent nor the machine answers, and that may be dead
	dead      int
	died      int // within massWindow
	justDied  int // within deathWindow
}

// add counts a node with its previous and its current health.
func (c *nodeCounts) add(previous, current api.NodeHealth, s health.Signals, now time.Time) {
	c.all++

	// Only earlier deaths that still hold count here. declareDead gets the new ones as its silent nodes.
	if previous.Verdict == api.VerdictDead && current.Verdict == api.VerdictDead {
		c.dead++

		ago := clock.Since(previous.Since, now)
		if ago < massWindow {
			c.died++
		}

		if ago < deathWindow {
			c.justDied++
		}
	}

	if health.IsRunning(current.Verdict) {
		c.running++
		if !s.IsReached() {
			c.unreached++
		}
	}
}

// declareDead decides which of the silent nodes are declared dead now. It also counts the nodes that this server
// does not reach, although gossip has not lost them yet. Gossip notices one after the other, and the first nodes
// would otherwise be declared dead before the failure of the others is known.
func (p *Plan) declareDead(silent []Verdict, c nodeCounts, now time.Time) {
	// A mass failure is more than half of the nodes, but never a single one. Recent deaths count, because the nodes
	// behind one switch are not all noticed in the same plan.
	missing := len(silent) + c.died + c.unreached
	total := len(silent) + c.died + c.running

	// A server that reaches no node cannot tell their deaths from its own isolation, so all earlier deaths count.
	// Otherwise the first node to return would take over the pods of the last one.
	if c.unreached == c.running {
		missing = len(silent) + c.dead + c.running
		total = missing
	}

	isMassFailure := missing >= 2 && 2*missing > total

	// In a large cluster, a third of the nodes is enough.
	if missing >= minMassFailure && 3*missing >= total {
		isMassFailure = true
	}

	limit := max(minDeathLimit, c.all/10) - c.justDied
	for _, v := range silent {
		previous := v.Node.Status.Health
		isPostponed := previous.Reason == api.ReasonMassFailure
		switch {
		case isMassFailure && isPostponed: // its message would only change numbers
			p.requeue(massWindow / 3)
			continue
		case isMassFailure:
			v.Health.Verdict = api.VerdictPartitioned
			v.Health.Reason = api.ReasonMassFailure
			v.Health.Message = fmt.Sprintf("not declared dead: %d of %d nodes became silent at once, "+
				"so the fault may be in this server's connection. The node's pods are not replaced. "+
				"Delete nodes that will not come back",
				missing, total)
			p.requeue(massWindow / 3)
		// The mass failure is over, but this node is still silent. It gets StartupGrace to come back, too.
		case isPostponed:
			v.Health.Verdict = api.VerdictPartitioned
			v.Health.Reason = api.ReasonMassRecovery
			v.Health.Message = "not declared dead yet: other nodes have just come back, and this one may come back, too"
			p.requeue(health.StartupGrace)
		case previous.Reason == api.ReasonMassRecovery && clock.Since(previous.Since, now) < health.StartupGrace:
			p.requeue(health.StartupGrace - clock.Since(previous.Since, now))
			continue
		// Too many were declared dead within deathWindow. The node keeps its verdict until a later plan.
		case limit <= 0:
			p.requeue(deathWindow / 5)
			continue
		default:
			limit--
		}

		p.Verdicts = append(p.Verdicts, v)
	}
}

// areMostAgentsSilent reports whether most agents are disconnected while their machines answer. They
// then cannot reach this server, or are all being upgraded, and no pod has to move. healths has the order of nodes.
func areMostAgentsSilent(nodes []*api.Node, healths []api.NodeHealth) bool {
	silent := 0
	running := 0
	for i, h := range healths {
		// Without these, the last node that the gossip of an isolated server loses would seem to fail alone.
		isInMassFailure := h.Verdict == api.VerdictDead && h.Reason != api.ReasonMachineEnded &&
			nodes[i].Status.Health.Reason == api.ReasonMassFailure

		if health.IsRunning(h.Verdict) || isInMassFailure {
			running++
		}

		if h.Verdict == api.VerdictAgentDown || isInMassFailure {
			silent++
		}
	}

	return silent >= 2 && 2*silent > running
}

// describeSilentAgents returns the health of a node without its agent when most agents are silent.
func describeSilentAgents(h api.NodeHealth) api.NodeHealth {
	h.Message = "its agent is not connected to this server. " +
		"That is true of most nodes, so its pods are not replaced. " +
		"Check that agents can reach the API's port on this server"
	if h.Reason == api.ReasonNodeagentStopped {
		h.Message = "nodeagent does not run on it. That is true of most nodes, so its pods are not replaced. " +
			"Start nodeagent there"
	}

	h.Reason = api.ReasonAgentsSilent

	return h
}
