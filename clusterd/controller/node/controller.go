// Package node decides how healthy nodes are, marks the pods of failed nodes as lost, and reports the
// progress of drains.
//
// Invariants: ComputePlan is pure. All nodes are assessed together, because a mass failure is treated
// differently from the failure of one machine. A stateful pod is marked as lost only when it has
// certainly stopped. A pod that can run nowhere else is not marked as lost while its node may come back.
package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// eventSource is api.Event.By of the events that this package records.
const eventSource = "node"

type controller struct {
	signals health.Source
	leases  Leases

	startedAt   time.Time                 // when this server became the leader, or last resumed after a freeze
	connections map[string]health.Signals // by node, without gossip and machine
	isProbing   bool                      // machines of silent nodes are being probed
	withheld    map[string]time.Duration  // last result of withholdLeases
}

// allNodes is the only object of the loop, because all nodes are assessed together.
var allNodes = api.Nodes.Ref("", "")

// probeRenewal is how often the controller renews the probes of silent machines, which expire.
const probeRenewal = health.ProbeExpiry / 3

// NewLoop returns the controller that decides how healthy nodes are. leases are the run leases of nodes. A node stops
// its pods with on_isolation = "stop" when its lease ends, and only then can they be marked as lost.
func NewLoop(signals health.Source, leases Leases) reconcile.Loop {
	c := &controller{signals: signals, leases: leases, connections: map[string]health.Signals{}}

	return reconcile.Loop{
		Name: "node",
		Watch: []reconcile.Source{
			workload.OnNodes(func(*reconcile.Snapshot, *api.Node) []api.Ref { return []api.Ref{allNodes} }),
			reconcile.On(api.Pods, func(snap *reconcile.Snapshot, p *api.Pod) []api.Ref {
				if p.Status.Phase.HasEnded() {
					return nil
				}

				return refsOfNode(snap, p.Spec.Node)
			}),
			reconcile.On(api.Volumes, func(snap *reconcile.Snapshot, v *api.Volume) []api.Ref {
				return refsOfNode(snap, v.Status.Node)
			}),
			reconcile.On(api.Apps, refsOfApp),
			reconcile.Signal(c.signals.Changes(), allNodes),
		},
		Reconcile: c.reconcile,
	}
}

// refsOfNode returns what to reconcile after a change of a pod or volume of a node: nothing, unless the node is gone or
// strands its pods. A deleted node counts as gone, because its pods must be marked as lost, too.
func refsOfNode(snap *reconcile.Snapshot, name string) []api.Ref {
	if name == "" {
		return nil
	}

	n := reconcile.Get(snap, api.Nodes, "", name)
	if n != nil && !n.Status.Health.Gone() && findStrandingProblem(n) == "" {
		return nil
	}

	return []api.Ref{allNodes}
}

// refsOfApp returns what to reconcile after a change of an app. per_node and host directories pin its pods to their
// nodes, so they wait for a node that is gone. The change may end that wait.
func refsOfApp(snap *reconcile.Snapshot, app *api.App) []api.Ref {
	if !api.Deref(app.Effective.PerNode) && len(app.Status.Rollout.HostNodes) == 0 {
		return nil
	}

	for _, pod := range reconcile.By(snap, api.Pods, "app", app.Meta.Namespace, app.Meta.Name) {
		if refs := refsOfNode(snap, pod.Spec.Node); refs != nil {
			return refs
		}
	}

	return nil
}

func (c *controller) reconcile(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	nodes := reconcile.List(r.Snapshot, api.Nodes, "")
	orphans := findOrphans(r.Snapshot)

	c.startedAt = r.ResumedAt()
	now := time.Now()

	p := ComputePlan(State{
		Nodes:     nodes,
		Pools:     reconcile.List(r.Snapshot, api.NodePools, ""),
		PodsOf:    func(node string) []*api.Pod { return reconcile.By(r.Snapshot, api.Pods, "node", "", node) },
		VolumeOf:  func(ns, name string) *api.Volume { return reconcile.Get(r.Snapshot, api.Volumes, ns, name) },
		AppOf:     func(ns, name string) *api.App { return reconcile.Get(r.Snapshot, api.Apps, ns, name) },
		Orphans:   orphans,
		Signals:   c.collectSignals(nodes, now),
		Leases:    c.withholdLeases(r.Snapshot, nodes, orphans),
		StartedAt: c.startedAt,
		Now:       now,
	})
	if c.isProbing { // set by collectSignals
		p.requeue(probeRenewal)
	}

	if p.IsEmpty() {
		return p.requeueAfter, nil
	}

	r.LogPlan(p)

	for _, v := range p.Verdicts {
		if err := writeVerdict(ctx, r, v); err != nil {
			return 0, err
		}
	}

	if err := writePods(ctx, r, p, now); err != nil {
		return 0, err
	}

	return p.requeueAfter, nil
}

// findOrphans returns the pods of nodes that do not exist any more.
func findOrphans(snap *reconcile.Snapshot) (orphans []*api.Pod) {
	for _, name := range reconcile.ListValues(snap, api.Pods, "node") {
		if snap.Nodes()[name] == nil {
			orphans = append(orphans, reconcile.By(snap, api.Pods, "node", "", name)...)
		}
	}

	return orphans
}

// collectSignals returns the signals of all nodes. It remembers when agents disconnected, because the
// source only lists current connections. Its call of Machines also starts or renews the probes of silent machines.
func (c *controller) collectSignals(nodes []*api.Node, now time.Time) map[string]health.Signals {
	gossip := c.signals.Gossip()
	connections := c.signals.Connections()

	signals := make(map[string]health.Signals, len(nodes))
	silent := map[string]string{} // gossip addresses
	for _, n := range nodes {
		name := n.Meta.Name

		s, isKnown := c.connections[name]
		since, isConnected := connections[name]
		switch {
		case isConnected:
			s.Connected = true
			s.Since = since
		case !isKnown:
			// This leader knows nothing about the time before its start, so the silence counts from then.
			s.Since = c.startedAt
		case s.Connected:
			s.Connected = false
			s.Since = now
		}

		c.connections[name] = s

		s.Gossip = gossip[name]
		signals[name] = s
		if health.ShouldProbe(n.Status.Health.Verdict, s, c.startedAt, now) {
			silent[name] = n.Status.Gossip
		}
	}

	maps.DeleteFunc(c.connections, func(name string, _ health.Signals) bool {
		_, exists := signals[name]
		return !exists
	})

	c.isProbing = len(silent) > 0
	for name, machine := range c.signals.Machines(silent) {
		s := signals[name]
		s.Machine = machine
		signals[name] = s
	}

	return signals
}

// writeVerdict writes the health of a node, and records an event if more than the message has changed.
func writeVerdict(ctx context.Context, r *reconcile.Request, v Verdict) error {
	n := *v.Node
	n.Status.Health = v.Health

	_, err := client.Of(r.Client, api.Nodes).PutPart(ctx, &n, "health")
	if batch.IsGone(err) {
		return nil
	}

	if err != nil {
		return fmt.Errorf("write the health of %s: %w", n.Ref(), err)
	}

	previous := v.Node.Status.Health
	if v.Health.Verdict == previous.Verdict && v.Health.Reason == previous.Reason {
		return nil
	}

	r.Log.Info("node health changed",
		"ref", n.Ref(),
		"health", v.Health.Verdict,
		"reason", string(v.Health.Reason),
		"previous", previous.Verdict,
		"message", v.Health.Message)
	_ = r.Client.RecordEvent(ctx, n.Ref(), newHealthEvent(v.Health)) // the log has it

	return nil
}

// newHealthEvent returns the event of a node whose health has changed.
func newHealthEvent(h api.NodeHealth) api.Event {
	failures := []api.Verdict{api.VerdictDead, api.VerdictAgentDown, api.VerdictPartitioned, api.VerdictNotReady}

	return api.Event{
		Warning: slices.Contains(failures, h.Verdict) && h.Reason != api.ReasonMachineEnded,
		Reason:  cmp.Or(h.Reason, api.Reason(h.Verdict)),
		Message: strings.TrimSuffix(fmt.Sprintf("verdict: %s: %s", h.Verdict, h.Message), ": "),
		By:      eventSource,
	}
}

// writePods writes the status of lost and waiting pods. A node that has returned does not delay the others.
func writePods(ctx context.Context, r *reconcile.Request, p Plan, now time.Time) (err error) {
	byNode := map[string][]*api.Pod{}
	for i, l := range slices.Concat(p.Lost, p.Waiting) {
		pod := *l.Pod
		pod.Status.Ready = false
		pod.Status.Reason = l.Reason
		pod.Status.Message = l.Message

		if i < len(p.Lost) {
			pod.Status.Phase = api.PhaseLost // its agent cannot change that any more
			pod.Status.EndedAt = now
		}

		byNode[pod.Spec.Node] = append(byNode[pod.Spec.Node], &pod)
	}

	var written []*api.Pod
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		var writes []batch.Write
		for _, pod := range byNode[node] {
			writes = append(writes, batch.PutStatus(api.Pods, pod))
		}

		// The snapshot may be old. A node that has returned since must keep its pods.
		if failed := batch.Apply(ctx, r, writes, batch.RequireNodesStayAway(r.Snapshot, node)...); failed != nil {
			err = fmt.Errorf("write the status of the pods of node %s: %w", node, failed)
			continue
		}

		written = append(written, byNode[node]...)
	}

	for _, pod := range written {
		reportPod(ctx, r, pod)
	}

	return err
}

// reportPod logs a lost or waiting pod, and records an event if it is lost.
func reportPod(ctx context.Context, r *reconcile.Request, pod *api.Pod) {
	fields := []any{"ref", pod.Ref(), "node", pod.Spec.Node, "message", pod.Status.Message}
	if pod.Status.Phase != api.PhaseLost {
		r.Log.Info("pod may still run on a node that is gone", fields...)
		return
	}

	r.Log.Info("pod is lost", fields...)

	event := api.Event{Warning: true, Reason: api.ReasonPodLost, Message: pod.Status.Message, By: eventSource}
	_ = r.Client.RecordEvent(ctx, pod.Ref(), event) // the log has it
}
