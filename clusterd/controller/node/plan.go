package node

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A pod is lost when the cluster gives it up, so that it can be replaced. A stateful pod must not run twice. With
// on_isolation = "stop", it runs only under a run lease, which its node renews with the leader. The leader withholds
// the renewal from a silent node, and knows that the pod has stopped once the lease has ended.

// State is the observed state of all nodes.
type State struct {
	Nodes    []*api.Node
	Pools    []*api.NodePool
	PodsOf   func(node string) []*api.Pod
	VolumeOf func(namespace, name string) *api.Volume // nil if it does not exist
	AppOf    func(namespace, name string) *api.App    // nil if it does not exist
	Orphans  []*api.Pod                               // pods of deleted nodes
	Signals  map[string]health.Signals
	// Leases has how long silent nodes may still run stateful pods. Nodes whose leases have not been
	// withheld yet are missing.
	Leases    map[string]time.Duration
	StartedAt time.Time // when this server began to collect signals, or resumed after a stall
	Now       time.Time
}

// Plan has the changes of the health of all nodes, and their consequences for pods.
type Plan struct {
	Verdicts []Verdict
	Lost     []LostPod
	Waiting  []LostPod // pods that may still run on a node that is gone

	requeueAfter time.Duration // 0 if only a change can lead to another plan
}

// Verdict is the new health of a node.
type Verdict struct {
	Node   *api.Node
	Health api.NodeHealth
}

// LostPod is a pod of a node that is gone.
type LostPod struct {
	Pod     *api.Pod
	Reason  api.Reason
	Message string
}

// IsEmpty reports whether the plan changes nothing.
func (p Plan) IsEmpty() bool { return len(p.Verdicts)+len(p.Lost)+len(p.Waiting) == 0 }

// String returns the plan like a Terraform plan, for golden files and the debug log. It leaves out
// verdicts of which only the message changes.
func (p Plan) String() string {
	var b strings.Builder
	for _, v := range p.Verdicts {
		previous := v.Node.Status.Health
		if previous.Verdict == v.Health.Verdict && previous.Reason == v.Health.Reason {
			continue
		}

		previous.Verdict = cmp.Or(previous.Verdict, "none")

		fmt.Fprintf(&b, "~ %s %s -> %s", v.Node.Meta.Name, previous.Verdict, v.Health.Verdict)

		if v.Health.Reason != "" {
			fmt.Fprintf(&b, " (%s)", string(v.Health.Reason))
		}

		b.WriteByte('\n')
	}

	for _, l := range p.Lost {
		fmt.Fprintf(&b, "- %s lost: %s\n", l.Pod.Meta.Name, l.Reason)
	}

	for _, l := range p.Waiting {
		fmt.Fprintf(&b, "~ %s waits: %s\n", l.Pod.Meta.Name, l.Reason)
	}

	if p.requeueAfter > 0 {
		fmt.Fprintf(&b, "requeue after %s\n", p.requeueAfter)
	}

	return b.String()
}

// requeue makes sure that the next plan is computed after d at the latest. It ignores delays that are
// not positive.
func (p *Plan) requeue(d time.Duration) { p.requeueAfter = workload.Earlier(p.requeueAfter, d) }

// ComputePlan decides how healthy each node is, and which pods are lost because their nodes are gone:
//  1. assessNodes proposes a health for each node. Changes go into p.Verdicts, except for new deaths.
//  2. declareDead decides those together, because many at once may mean that this server is cut off. For each, it
//     adds the verdict dead or partitioned, or leaves the stored health until a later plan.
//  3. findLostPods uses the result: the health in p.Verdicts, or else the stored one.
func ComputePlan(s State) (p Plan) {
	healths := p.assessNodes(s)

	var silent []Verdict // nodes that would be declared dead by their own signals
	var counts nodeCounts
	for i, n := range s.Nodes {
		previous := n.Status.Health
		current := healths[i]

		isEnded := current.Reason == api.ReasonMachineEnded
		if current.Verdict == api.VerdictDead && previous.Verdict != api.VerdictDead && !isEnded {
			silent = append(silent, Verdict{Node: n, Health: current})
			counts.all++ // neither running nor dead yet
			continue
		}

		if !isEnded {
			counts.add(previous, current, s.Signals[n.Meta.Name], s.Now)
		}

		// The grace period of the node's pods counts from current.Since, which restarts with a new verdict. It also
		// restarts after most agents were silent at once, because that time does not count against this node.
		if current.Verdict == previous.Verdict && previous.Reason != api.ReasonAgentsSilent {
			current.Since = previous.Since
		}

		isSame := current.Verdict == previous.Verdict && current.Reason == previous.Reason
		if !isSame || current.Message != previous.Message {
			p.Verdicts = append(p.Verdicts, Verdict{Node: n, Health: current})
		}
	}

	p.declareDead(silent, counts, s.Now)
	slices.SortFunc(p.Verdicts, func(a, b Verdict) int { return strings.Compare(a.Node.Meta.Name, b.Node.Meta.Name) })

	p.findLostPods(s)

	return p
}

// reconnectCost is the time that a restarted server may need for the handshakes and watches of one node: twice what
// BenchmarkSimReconnect takes on two cores.
const reconnectCost = 30 * time.Millisecond

// assessNodes returns the health of each node, in the order of s.Nodes and with Since set to now. Each of three passes
// may override the previous ones: the node's own signals, the reachability of its pods, and the silence of most agents.
func (p *Plan) assessNodes(s State) []api.NodeHealth {
	reconnectTimeLeft := min(time.Duration(len(s.Nodes))*reconnectCost, agentDownGrace) - s.Now.Sub(s.StartedAt)
	isCutOff := !slices.ContainsFunc(s.Nodes, func(n *api.Node) bool { return s.Signals[n.Meta.Name].IsReached() })

	healths := make([]api.NodeHealth, len(s.Nodes))
	for i, n := range s.Nodes {
		h, recheck := health.Assess(n, s.Signals[n.Meta.Name], s.StartedAt, s.Now)

		// After this server starts, the agents of a large cluster need longer than health.StartupGrace to reconnect.
		// So a schedulable node keeps its stored health until all have had their turn. It also does while a server that
		// reaches no node waits for its gossip to lose them, which shows a mass failure.
		left := reconnectTimeLeft
		if isCutOff {
			left = max(left, health.StartupGrace-s.Now.Sub(s.Signals[n.Meta.Name].Since))
		}

		if h.Reason == api.ReasonAgentSilent && n.Status.Health.Schedulable() && left > 0 {
			h = n.Status.Health
			recheck = left
		}

		p.requeue(recheck)
		h.Since = s.Now
		healths[i] = h
	}

	s.markEndedMachines(healths)
	health.CheckPodNetwork(s.Nodes, healths, func(node string) bool { return len(s.PodsOf(node)) > 0 })

	// If most agents are silent while their machines answer, they cannot reach this server or are being upgraded. No
	// pod has to move then.
	if areMostAgentsSilent(s.Nodes, healths) {
		for i, h := range healths {
			if h.Verdict == api.VerdictAgentDown {
				healths[i] = describeSilentAgents(h)
			}
		}
	}

	return healths
}

// findLostPods finds the pods of nodes that are gone. Pods that depend on a run lease are lost when the
// lease has ended, even if the node may still run.
func (p *Plan) findLostPods(s State) {
	changed := map[string]api.NodeHealth{}
	for _, v := range p.Verdicts {
		changed[v.Node.Meta.Name] = v.Health
	}

	for _, n := range s.Nodes {
		current := *n
		if h, ok := changed[n.Meta.Name]; ok {
			current.Status.Health = h
		}

		graceLeft, isGone := podGrace(current.Status.Health, s.StartedAt, s.Now)
		p.requeue(graceLeft)

		reason, message := describeLoss(&current)
		for _, pod := range s.PodsOf(n.Meta.Name) {
			switch {
			case isGone && graceLeft <= 0:
				// A pinned pod cannot move, for example because its volume is on this node.
				if pin := s.describePin(pod, &current); pin != "" {
					p.keepPinnedPod(pod, &current, pin)
				} else {
					p.losePod(pod, &current, s.Leases, reason, message)
				}

			// Neither the grace period nor a mass failure saves such a pod: its own node stops it (decision 37).
			case DependsOnLease(pod) && MayBeIsolated(current.Status.Health):
				p.losePodAfterLease(pod, s.Leases, reason, message)
			case s.isStranded(pod, &current):
				p.loseStrandedPod(pod, &current, s.Now)
			}
		}
	}

	for _, pod := range s.Orphans {
		p.losePod(pod, nil, s.Leases, api.ReasonNodeDeleted, fmt.Sprintf("node %s was deleted", pod.Spec.Node))
	}
}

// describeLoss returns why the pods of a node are lost.
func describeLoss(n *api.Node) (reason api.Reason, message string) {
	switch n.Status.Health.Verdict {
	case api.VerdictDead:
		return api.ReasonNodeDead, fmt.Sprintf("node %s is dead", n.Meta.Name)
	case api.VerdictAgentDown, api.VerdictLeft:
		return api.ReasonAgentDown, fmt.Sprintf("node %s is without its agent", n.Meta.Name)
	}

	return api.ReasonNodeSilent, fmt.Sprintf("node %s does not answer", n.Meta.Name)
}

// leaseCheck is how soon a plan follows if a lease is about to end, or has not been withheld yet.
const leaseCheck = 250 * time.Millisecond

// losePodAfterLease marks a pod of a silent node as lost when the run lease has ended. The node has
// stopped the pod by then.
func (p *Plan) losePodAfterLease(pod *api.Pod, leases map[string]time.Duration, reason api.Reason, message string) {
	left, isWithheld := leases[pod.Spec.Node]
	if !isWithheld || left > 0 {
		p.requeue(max(left, leaseCheck))
		return
	}

	p.Lost = append(p.Lost, LostPod{Pod: pod, Reason: reason, Message: message + ", and its run lease has ended"})
}

// losePod marks a pod of a node that is gone as lost, or as waiting while it may still run. A nil node
// was deleted.
func (p *Plan) losePod(
	pod *api.Pod,
	node *api.Node,
	leases map[string]time.Duration,
	reason api.Reason,
	message string,
) {
	if pod.Status.Phase.HasEnded() {
		return
	}

	left, isWithheld := leases[pod.Spec.Node]
	why, isStopped := confirmStopped(pod, node, left, isWithheld)
	if isStopped {
		if why != "" {
			message += ", and " + why
		}

		p.Lost = append(p.Lost, LostPod{Pod: pod, Reason: reason, Message: message})

		return
	}

	p.markUnreachable(pod, why)

	// Such a pod stops when its run lease ends. No change announces that, so the next plan needs a timer.
	if pod.Spec.OnIsolation == api.StopIsolated {
		p.requeue(max(left, leaseCheck))
	}
}

// markUnreachable makes a pod that may still run unready, unless it is already marked.
func (p *Plan) markUnreachable(pod *api.Pod, message string) {
	if st := pod.Status; st.Reason != api.ReasonUnreachable || st.Message != message || st.Ready {
		p.Waiting = append(p.Waiting, LostPod{Pod: pod, Reason: api.ReasonUnreachable, Message: message})
	}
}
