package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// addDependencies adds what is wrong with the nodes and volumes of pods, and processes that were killed in running
// containers.
func (d *diagnosis) addDependencies(pods []*api.Pod) {
	var backedUp []*api.Volume

	for _, p := range listLive(pods) {
		d.addOOMKills(p)
		d.addNode(p)

		for _, u := range p.Spec.Uses() {
			if v := d.addVolume(u.Name, p.Status.Ready); v != nil && v.Effective.Backup.IsEnabled() {
				backedUp = append(backedUp, v)
			}
		}
	}

	if len(backedUp) > 0 {
		oldest := slices.MinFunc(backedUp, func(a, b *api.Volume) int {
			return a.Status.Backup.LastGood.Time.Compare(b.Status.Backup.LastGood.Time)
		})
		d.addToSummary("Last good backup of volume %s: %s", oldest.Meta.Name, api.DescribeLastBackup(oldest))
	}
}

// include adds a finding of an object that this one depends on. severity is what it means for this one.
func (d *diagnosis) include(severity string, f api.Finding) {
	// What holds this object up is evidence of its own problem.
	if severity != api.SeverityNotice {
		f.CoveredBy = api.FindingID{}
	}

	d.add(severity, f)
}

// addVolume adds the findings of a volume that a pod mounts, and returns the volume, or nil. Those that keep pods from
// starting are activities. The others, such as a failed backup, leave the state of the workload alone.
func (d *diagnosis) addVolume(name string, isMounted bool) *api.Volume {
	ref := api.Volumes.Ref(d.object.Namespace, name)
	v := find(d.cluster, api.Volumes, ref.Namespace, name)

	switch {
	case v == nil && !isMounted:
		d.add(api.StateWaiting, newCause(ref, api.ReasonVolume, "volume "+name+" does not exist", ""))
	case v == nil:
	case v.Meta.IsDeleting() && !isMounted:
		d.add(api.StateWaiting, newCause(ref, api.ReasonVolume, "volume "+name+" is being deleted", ""))
	default:
		for _, f := range d.cluster.diagnose(v).listCauses() {
			switch {
			case f.Reason == api.ReasonDriverPending && isMounted: // no cause for a pod that serves
			case isActivity(f.Severity):
				d.include(f.Severity, f)
			default:
				d.include(api.SeverityNotice, f)
			}
		}
	}

	return v
}

// addNode adds what is wrong with the node of a pod, for a reader who may not be allowed to read nodes.
func (d *diagnosis) addNode(p *api.Pod) {
	n := d.cluster.readNode(p.Spec.Node).node
	if n == nil {
		return
	}

	name := n.Meta.Name
	health := n.Status.Health

	if n.Effective.Drain != nil {
		message := "node " + name + " is draining: each pod moves to another node when its replacement is ready"
		cause := api.Cause{Reason: api.ReasonDraining, Node: name, Message: message}
		d.addCause(api.StateProgressing, n.Ref(), cause, api.Deref(n.Status.Drain).StartedAt)
	}

	for _, failure := range n.Status.DriverFailures {
		if failure.Name == api.Deref(p.Spec.Driver).Name && p.Status.Phase == api.PhaseRunning {
			message := "driver " + failure.Name + " mounts no volumes on node " + name +
				", because NodeGetInfo fails: " + failure.Message
			cause := api.Cause{Reason: api.ReasonDriverError, Node: name, Message: message}
			d.addCause(api.SeverityNotice, n.Ref(), cause, time.Time{})
		}
	}

	cause := api.Finding{Object: n.Ref(), Reason: nodeReason(health), Node: name, Since: health.Since}
	if cause.Reason == "" {
		return
	}

	isDiskFull := func(p api.NodeProblem) bool { return p.Reason == api.ReasonDiskFull }
	message := health.Message

	switch {
	case health.Verdict == api.VerdictAgentDown: // its message is for those who can log in to the machine
		message = "its agent does not answer, so the state of its pods is unknown. " +
			"An administrator sees what to do with clusterd status"
	case cause.Reason == api.ReasonDiskFull || slices.ContainsFunc(n.Status.Problems, isDiskFull):
		// Its message names the namespaces of other teams.
		message = "its disk is full. An administrator sees what uses it with clusterd status"
	}

	cause.Message = "node " + name + ": " + message

	// The usual fix for a lost node does not apply if one of its pods is not replaced until an operator acts.
	if isPinnedBy(cause.Cause, p) {
		cause.Advice = advise(
			"Start node %s again: pods wait for it, and are not replaced. If the machine stays off: %s",
			name,
			act("node confirm-off", n.Ref()),
		)
	}

	// The pods of a node that no longer reports may still count as ready.
	switch {
	case d.cluster.findAwaitedNode(p) == "":
		d.add(api.SeverityNotice, cause)
	case d.object == p.Ref():
		d.add(api.StateWaiting, cause) // as in PodState, which lists of pods show
	default:
		d.add(api.StateFailing, cause)
	}
}

// nodeReason returns why a node cannot run pods, or "". The health of nodes that are dead or have
// left has no reason of its own.
func nodeReason(h api.NodeHealth) api.Reason {
	switch h.Verdict {
	case api.VerdictDead:
		return cmp.Or(h.Reason, api.ReasonNodeDead)
	case api.VerdictLeft:
		return cmp.Or(h.Reason, api.ReasonNodeLeft)
	}

	return h.Reason
}

// findAwaitedNode returns the node with a problem that keeps a pod from serving, or "".
func (c *Cluster) findAwaitedNode(p *api.Pod) string {
	node := cmp.Or(p.Spec.Node, p.Status.DataNode)
	if node == "" && p.Status.AwaitsNode {
		// The scheduler does not say which node the pod would fit, so the first one by name stands in.
		return c.readMachines().firstDown
	}

	// A node that is only not ready still reports, so its pod counts as ready or failing if it says so.
	reason := c.readNode(node).problem.Reason
	isUnaffected := reason == api.ReasonNodeNotReady && (p.Status.Ready || findFailure(p) != "")

	if reason == "" || isUnaffected {
		return ""
	}

	return node
}

// addWaitForNode adds the problem that the object waits for the first node in waitsFor, whose problem covers it.
func (d *diagnosis) addWaitForNode(reason api.Reason, effect string) {
	ofNode := d.cluster.readNode(d.waitsFor[0]).problem

	d.addMainProblem(api.Finding{
		Reason:    reason,
		RootCause: ofNode.Reason,
		Message:   effect + ": it waits for a node that " + ofNode.Message,
		CoveredBy: ofNode.ID(),
	})
}

// adviseOnStuckDrains replaces the usual advice for a drain, that no action is needed, if the app's pods on other nodes
// do not work.
func (d *diagnosis) adviseOnStuckDrains(st *api.AppStatus) {
	hasFailed := false

	for i, drain := range d.causes {
		if drain.Reason != api.ReasonDraining {
			continue
		}

		stuck := slices.IndexFunc(d.pods, func(p *api.Pod) bool {
			cause, _ := podProblem(p)
			return cause != nil && p.Spec.Node != drain.Node && isLive(p)
		})
		cancel := act("node undrain", drain.Object)

		switch {
		case stuck >= 0:
			d.causes[i].Advice = advise("Pod %s is not ready, which can hold up the drain: solve its problem. "+
				"To cancel the drain: %s", d.pods[stuck].Meta.Name, cancel)
		case st.Failures > 0 && st.FailedAt.After(drain.Since):
			// A replacement that cannot run is removed, and the next one waits for a backoff.
			d.causes[i].Advice = advise("A pod has failed since the drain began, which can hold it up: "+
				"solve that pod's problem. To cancel the drain: %s", cancel)
			hasFailed = true
		}
	}

	if hasFailed {
		d.addReplacedPod(api.SeverityNotice)
	}
}

// addWakeProblems adds the volumes that keep a sleeping app from waking. It has no pod that would show them.
func (d *diagnosis) addWakeProblems(a *api.App) {
	// An app that desires pods is waking already, and its pods show the problems.
	if !a.Status.IsSleeping() || a.Status.Desired > 0 {
		return
	}

	for _, name := range a.Effective.VolumeNames(a.Effective.Scale.MinAwake()) {
		v := d.addVolume(name, false)

		n := d.cluster.readNode(api.Deref(v).Status.Node).node
		if n == nil || v.Status.Phase == api.VolumeLost {
			continue
		}

		nodeState := "not ready"
		if n.Status.Health.Schedulable() {
			nodeState = n.Spec.Closed() // "draining" or "cordoned"
		}

		// A draining node runs the pods of a volume until that has moved (decision 94).
		if nodeState != "" && (!n.Status.Health.Schedulable() || !api.StaysForMove(n, []*api.Volume{v})) {
			message := fmt.Sprintf("volume %s is on node %s, which is %s", name, n.Meta.Name, nodeState)
			cause := api.Cause{Reason: api.ReasonVolume, Node: n.Meta.Name, Message: message}
			d.addCause(api.StateWaiting, v.Ref(), cause, time.Time{})
		}
	}

	if len(d.causes) > 0 && d.causes[0].Severity == api.StateWaiting && d.causes[0].Object.Kind == api.Volumes.Name {
		d.causes[0].Message = "app " + a.Meta.Name + " is sleeping and cannot wake: " + d.causes[0].Message
	}
}

// addOOMKills adds the running containers in which the kernel killed processes for memory, unless a cause has that.
// The container keeps running, but the work of these processes is lost.
func (d *diagnosis) addOOMKills(p *api.Pod) {
	for _, name := range listOOMKilled(p) {
		c := p.Status.Containers[name]
		isKnown := slices.ContainsFunc(d.causes, func(known api.Finding) bool {
			return known.OOM && known.Pod == p.Meta.Name && known.Container == name
		})

		if isKnown || c.State != api.ContainerRunning {
			continue
		}

		message := describeOOMKills(p, name)
		if last := api.Deref(c.Last); last.OOM && !last.At.IsZero() {
			message += ". That ended the container at " + last.At.UTC().Format(time.RFC3339) + ", and it has restarted"
		}

		d.addCause(d.rateExit(c.OOMKilledAt), p.Ref(), api.Cause{
			Reason:    api.ReasonOutOfMemory,
			OOM:       true,
			NodeOOM:   hasNoMemoryLimit(p, name),
			Pod:       p.Meta.Name,
			Node:      p.Spec.Node,
			Container: name,
			Message:   message,
		}, c.OOMKilledAt)
	}
}
