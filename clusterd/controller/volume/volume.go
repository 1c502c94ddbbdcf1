// Package volume reports the state of volumes, and removes deleted ones when their data is gone.
package volume

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// A volume is held while its pods must wait, because they could get an empty volume or older data in place of its own.
// A twin is data on a node that has the volume's name, but does not belong to it. See package volumehold.

// nodeInterval is how often a restore looks whether its node has joined.
const nodeInterval = 2 * time.Second

// plan has the new status of a volume.
type plan struct {
	status          api.VolumeStatus
	finalizesVolume bool // the volume is deleted, and has no data
	events          []api.Event
	requeueAfter    time.Duration
}

// String returns the plan like a Terraform plan, for golden files and the debug log.
func (p plan) String() string {
	var b strings.Builder
	if p.finalizesVolume {
		b.WriteString("x the volume\n")
	}

	fmt.Fprintf(&b, "= %s", p.status.Phase)

	if p.status.Node != "" {
		fmt.Fprintf(&b, " on %s", p.status.Node)
	}

	if len(p.status.UsedBy) > 0 {
		fmt.Fprintf(&b, ", used by %s", strings.Join(p.status.UsedBy, ", "))
	}

	if p.status.Reason != "" {
		fmt.Fprintf(&b, " (%s)", p.status.Reason)
	}

	b.WriteByte('\n')

	for _, e := range p.events {
		fmt.Fprintf(&b, "! %s\n", e.Reason)
	}

	return b.String()
}

// computePlan returns the status of a volume. pods are those on its node. node is nil if it does not
// exist. nodes are all nodes, which may have other data with its name. The phases are:
//
//	pending → bound ⇄ lost ⇄ pending
//
// The status has room for one reason. In order of precedence, that is a missing node for a restore, a problem of the
// data, the state of the volume's node, or a move. A deleted volume reports only the last two.
func computePlan(v *api.Volume, pods []*api.Pod, node *api.Node, nodes []*api.Node) (p plan) {
	p.status = v.Status
	st := &p.status
	st.UsedBy = listUsers(v, pods)
	st.Hold = volumehold.Observe(v, node, nodes)
	st.Phase, st.Reason, st.Message = describeBinding(v, node)

	isDeleting := v.Meta.IsDeleting()
	isNodeAway := st.Phase == api.VolumeLost

	if isNodeAway {
		st.Message += describeKeptUser(st, pods)
	}

	// While the node is away, problems of the data are not reported. The exception is an unclaimed volume, which has
	// never had data while a twin or a backup may exist. It must stay held until a user chooses what it starts with.
	if !isDeleting && (!isNodeAway || v.Status.Reason == api.ReasonDataUnclaimed) {
		p.addProblem(v, nodes)
	}

	if st.Node == "" && !isDeleting && !st.IsHeld() && api.FindPendingRestore(v) != nil {
		p.bindForRestore(v.Effective.Node, nodes)
	}

	if st.Reason == "" && st.Move.Step != "" {
		st.Reason = api.ReasonVolumeMoving
		st.Message = api.DescribeMove(v)
	}

	// A deleted volume stays until its node has removed the data. That includes a dead node, which is expected back.
	// It also stays until its move is verified. Otherwise the source node would never remove its file.
	isDataGone := st.Node == "" || node == nil || st.Data.Removed
	p.finalizesVolume = isDeleting && isDataGone && st.Move.Step != api.MoveVerifying

	return p
}

// describeBinding returns the phase, reason and message that follow from the state of a volume's node.
func describeBinding(v *api.Volume, node *api.Node) (api.VolumePhase, api.Reason, string) {
	switch name := v.Status.Node; {
	case name == "" && v.Effective.Node == "":
		return api.VolumePending, api.ReasonNotMounted, "gets a node when the first pod mounts it"
	case name == "":
		return api.VolumePending, api.ReasonNotMounted,
			fmt.Sprintf("is created on node %s when the first pod mounts it", v.Effective.Node)
	case node == nil:
		return api.VolumeLost, api.ReasonNodeDeleted, fmt.Sprintf("node %s, which had the data, was deleted. "+
			"To get the data back, let the machine join again with its disk; %sto start with an empty volume, run %s",
			name, volumehold.SuggestRestore(v), api.VolumeCommand("accept-empty", v))
	case node.Status.Health.Verdict == api.VerdictDead || node.Status.Health.Verdict == api.VerdictLeft:
		reason := api.ReasonNodeDead
		if node.Status.Health.Verdict == api.VerdictLeft {
			reason = api.ReasonNodeLeft
		}

		return api.VolumeLost, reason, fmt.Sprintf("node %s, which has the data, is %s. "+
			"Bring the machine back, and the volume is available again. If it never comes back: %s"+
			"to start with an empty volume, run %s; to delete it, run clusterd delete volume %s -n %s --force",
			name, node.Status.Health.Verdict, volumehold.SuggestRestore(v), api.VolumeCommand("accept-empty", v),
			v.Meta.Name, v.Meta.Namespace)
	case v.Meta.IsDeleting() && !v.Status.Data.Removed:
		return api.VolumeBound, api.ReasonDeleting, fmt.Sprintf("waits until node %s has removed the data", name)
	}

	return api.VolumeBound, "", ""
}

// bindForRestore gives a volume its declared node, because a restore need not wait for a pod. Without a declared node,
// the volume stays unbound. It also stays unbound until that node exists: a volume cannot move off a missing node, so
// a mistyped name could not be corrected.
func (p *plan) bindForRestore(declared string, nodes []*api.Node) {
	if declared == "" || slices.ContainsFunc(nodes, func(n *api.Node) bool { return n.Meta.Name == declared }) {
		p.status.Node = declared
		return
	}

	// The missing node replaces the state of the restore that addProblem has reported, so its event is dropped too.
	p.status.Phase = api.VolumeLost
	p.status.Reason = api.ReasonNodeDeleted
	p.status.Message = "cannot be restored on node " + declared + ", which does not exist. " +
		"Let that node join, or correct the volume's attribute node"
	p.events = nil
	p.requeueAfter = nodeInterval
}

// describeKeptUser returns the end of the message of a volume whose node is away. It is empty unless a pod with
// on_isolation = keep mounts the volume: giving up the data does not release the ordinal of such a pod.
func describeKeptUser(st *api.VolumeStatus, pods []*api.Pod) string {
	for _, pod := range pods {
		if pod.Spec.OnIsolation == api.KeepIsolated && slices.Contains(st.UsedBy, pod.Meta.Name) {
			return "; a stateful pod may still run there, and is replaced only after you run " +
				"clusterd node confirm-off " + st.Node
		}
	}

	return ""
}

// addProblem puts the worst problem of a volume's data into the status, with an event if it is new. A hold comes first,
// then a pending restore, then a warning.
func (p *plan) addProblem(v *api.Volume, nodes []*api.Node) {
	problem := volumehold.Find(v, nodes) // nil unless the volume is held

	switch {
	case problem == nil && p.status.Phase != api.VolumeLost && api.FindPendingRestore(v) != nil:
		problem = api.DescribeRestore(v)
		if problem.Reason == api.ReasonRestoreFailed {
			problem.Message += volumehold.SuggestWayBack(v, nodes)
		}
	case problem == nil && p.status.Phase == api.VolumeBound:
		problem = findWarning(v, nodes)
	case problem != nil && !problem.Reason.IsTemporaryHold():
		// This hold needs a user. The phase lost lets them give up the data, with accept-empty or a forced deletion. A
		// temporary hold must not allow that: it only waits for a node or the backup store to answer.
		p.status.Phase = api.VolumeLost
	}

	if problem == nil {
		return
	}

	p.status.Reason = problem.Reason
	p.status.Message = problem.Message

	if v.Status.Reason != problem.Reason {
		p.events = append(p.events, api.Event{
			Warning: problem.Reason != api.ReasonRestoring,
			Reason:  problem.Reason,
			Message: problem.Message,
			By:      "volume",
		})
	}
}

// findWarning returns what is wrong with a volume whose node has its data, or nil.
func findWarning(v *api.Volume, nodes []*api.Node) *api.Cause {
	data := v.Status.Data
	sizeProblem := api.VolumeSizeProblem(v)
	twins := volumehold.FindTwins(v, nodes)
	backupProblem := api.FindBackupProblem(v)

	switch {
	case data.Reason == api.ReasonVolumeDamaged:
		return &api.Cause{Reason: api.ReasonVolumeDamaged, Message: "has a problem: " + data.Message}
	case v.Status.Move.Step == api.MoveMismatch:
		return &api.Cause{Reason: api.ReasonMoveMismatch, Message: api.DescribeMove(v)}
	case sizeProblem != "":
		return &api.Cause{Reason: api.ReasonVolumeSize, Message: sizeProblem}
	case max(data.SpacePercent, data.InodesPercent) >= api.VolumeFullPercent:
		message := fmt.Sprintf("has used %d%% of its space and %d%% of its inodes: "+
			"raise its size, or delete files", data.SpacePercent, data.InodesPercent)

		return &api.Cause{Reason: api.ReasonVolumeFull, Message: message}
	case backupProblem != nil:
		return backupProblem
	case len(twins) > 1:
		// A command for one of them could delete the only copy of the newest writes.
		message := fmt.Sprintf("has the same name as %d orphaned volumes, which clusterd get volumes lists. "+
			"To use one of them instead, run %s --id ID", len(twins), api.VolumeCommand("adopt", v))

		return &api.Cause{Reason: api.ReasonVolumeTwin, Message: message}
	case len(twins) == 1:
		message := fmt.Sprintf("has the same name as an orphaned volume on node %s. To use that data instead, "+
			"run %s; to delete it, run clusterd volume delete-orphan %s %s",
			twins[0].Node, api.VolumeCommand("adopt", v), twins[0].Node, twins[0].ID)

		return &api.Cause{Reason: api.ReasonVolumeTwin, Message: message}
	case data.HasProblem():
		return &api.Cause{Reason: api.ReasonNodeError, Message: "has a problem on its node: " + data.Message}
	}

	return nil
}

// listUsers returns the names of the pods that mount a volume and have not ended.
func listUsers(v *api.Volume, pods []*api.Pod) (names []string) {
	for _, pod := range pods {
		isMounted := slices.ContainsFunc(pod.Spec.Uses(), func(u api.VolumeUse) bool { return u.Name == v.Meta.Name })

		// For a volume without a node, pods has the unscheduled ones, which mount nothing yet.
		if isMounted && pod.Spec.Node != "" && !pod.Status.Phase.HasEnded() {
			names = append(names, pod.Meta.Name)
		}
	}

	slices.Sort(names)

	return names
}

// NewLoop returns the controller of volumes.
func NewLoop() reconcile.Loop {
	return reconcile.Loop{
		Name: "volume",
		Watch: []reconcile.Source{
			reconcile.Each(api.Volumes),
			reconcile.On(api.Pods, func(_ *reconcile.Snapshot, p *api.Pod) (refs []api.Ref) {
				for _, u := range p.Spec.Uses() {
					refs = append(refs, api.Volumes.Ref(p.Meta.Namespace, u.Name))
				}

				return refs
			}),
			reconcile.On(api.Nodes, listAffected),
		},
		Reconcile: reconcileVolume,
	}
}

// listAffected returns the volumes whose status depends on a node.
func listAffected(snap *reconcile.Snapshot, n *api.Node) (refs []api.Ref) {
	for _, v := range reconcile.By(snap, api.Volumes, "node", "", n.Meta.Name) {
		refs = append(refs, api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name))
	}

	for _, stored := range n.Status.Volumes.Orphaned {
		refs = append(refs, api.Volumes.Ref(stored.Namespace, stored.Name))
	}

	// Outdated means that the cluster was restored from a snapshot, and the node has not reported all its data since.
	if !n.Status.Volumes.Outdated {
		return refs
	}

	// The node may have a twin of any volume, so those without data or with possibly stale data wait for its report.
	for _, v := range reconcile.List(snap, api.Volumes, "") {
		if !v.Status.Data.HasExisted() || volumehold.MayBeStale(v.Status.Hold) {
			refs = append(refs, api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name))
		}
	}

	return refs
}

func reconcileVolume(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	v := reconcile.Get(r.Snapshot, api.Volumes, r.Ref.Namespace, r.Ref.Name)
	if v == nil || v.Effective.Driver != nil { // package csi has those
		return 0, nil
	}

	pods := reconcile.By(r.Snapshot, api.Pods, "node", r.Ref.Namespace, v.Status.Node)
	node := reconcile.Get(r.Snapshot, api.Nodes, "", v.Status.Node)

	p := computePlan(v, pods, node, reconcile.List(r.Snapshot, api.Nodes, ""))
	r.LogPlan(p)

	// The plan may give up data because its node is deleted or confirmed off. The write must fail if that has returned.
	away := batch.RequireNodesStayAway(r.Snapshot, v.Status.Node)
	if p.finalizesVolume {
		return 0, batch.Remove(ctx, r, away...)
	}

	if reflect.DeepEqual(p.status, v.Status) {
		return p.requeueAfter, nil
	}

	o := *v
	o.Status = p.status

	if err := batch.Apply(ctx, r, []batch.Write{batch.PutStatus(api.Volumes, &o)}, away...); err != nil {
		return 0, fmt.Errorf("write the status of %s: %w", r.Ref, err)
	}

	batch.RecordEvents(ctx, r, r.Ref, p.events)

	return p.requeueAfter, nil
}
