package volumes

import (
	"cmp"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// A move copies the file of a volume from a source node to a target in rounds. The last round, the step "switching",
// runs without pods. The source seals its file, so that it cannot be mounted, and the commit then makes the target the
// volume's node. The source keeps the file until it has verified the copy (decision 94).

// checkMoveStatus checks a write of the status o of a volume that moves. The last round and the commit need that
// no pod has the volume. The commit also needs the source's report that the copy is complete.
// If the write ends the move, it clears the fields of the move in o.Status.
func checkMoveStatus(t *admission.Txn, old, o *state.Object, part string) error {
	// The node and the step change only in a write of the main status, not in one of a part such as "copy".
	if part != "" {
		return nil
	}

	previous := state.View[*api.Volume](old)

	next, err := state.Parse[*api.Volume](o)
	if err != nil {
		return err
	}

	from := previous.Status
	to := next.Status

	if from.Move.Step == "" && to.Move.Step == "" {
		return nil
	}

	isCommit := to.Node != from.Node
	if isCommit && !canCommit(from, to.Node) {
		return state.Conflict(api.Conflict, old.Ref(), "cannot get node %s, which has no complete copy", to.Node)
	}

	isSwitch := to.Move.Step == api.MoveSwitching && from.Move.Step != api.MoveSwitching
	if isCommit || isSwitch {
		// Binding a pod with the volume writes the same guard key, so no pod can be bound concurrently with this check.
		t.WriteGuard(volumeGuard(old.Meta.Namespace, old.Meta.Name))

		if pod := findVolumeUser(t, previous, anyUser); pod != "" {
			return state.Conflict(api.Precondition, old.Ref(), "is still used by pod %s", pod)
		}
	}

	if to.Move.Step == "" {
		o.Status, err = clearMove(o.Status)
	}

	return err
}

// canCommit reports whether node may become the node of a volume: the source has sealed its file, so that no pod can
// write to it after the last round (decision 94).
func canCommit(st api.VolumeStatus, node string) bool {
	isComplete := st.Move.Step == api.MoveSwitching && st.CurrentCopy().Phase == api.CopySealed

	// After a restore of the cluster, the volume is on hold while another node may have newer data than the source.
	return isComplete && st.Move.To == node && !volumehold.MayBeStale(st.Hold)
}

// clearMove returns the status of a volume without all that belongs to a move.
func clearMove(status []byte) (cleared []byte, err error) {
	// "copy" is the report of the source node, and "consent" is a user's acceptance of the downtime.
	for _, field := range []string{"move", "copy", "consent"} {
		if status, err = admission.SetField(status, struct{}{}, field); err != nil {
			return nil, err
		}
	}

	return status, nil
}

// admitVolumeCopy refuses a report about another attempt than the one in progress.
func admitVolumeCopy(_ *admission.Txn, v *api.Volume, status *api.VolumeStatus) error {
	if id := v.Status.Move.ID; id == "" || status.Copy.MoveID != id {
		return state.Conflict(api.Precondition, v.Ref(), "has no move with the ID %.64q", status.Copy.MoveID)
	}

	status.Copy.Percent = min(status.Copy.Percent, 100)

	return nil
}

// listMovedIDs adds to ids the files that a source node keeps until their moves are verified, so that they do not count
// as orphaned volumes. It omits a volume that is lost on its new node, so that a user can go back to the file.
func listMovedIDs(t *admission.Txn, node string, ids map[string]bool) {
	t.Snapshot().EachWhere(state.Volumes, "source", node, func(o *state.Object) bool {
		v := state.View[*api.Volume](o)
		if v.Status.Move.Step == api.MoveVerifying && v.Status.Phase != api.VolumeLost {
			ids[api.VolumeDataID(v)] = true
		}

		return true
	})
}

// holdSealedVolumes handles the first report of a node after a restore of the cluster. It marks the volumes whose data
// the node has sealed as ambiguous, so their pods wait until a user chooses the data. The cluster has forgotten how
// their moves have ended, and may not even know the targets.
func holdSealedVolumes(t *admission.Txn, node string, stored []api.StoredVolume) error {
	for _, data := range stored {
		// The names come from the node and become part of a key in the store, so they must be valid.
		if !data.Sealed || api.CheckName(data.Namespace) != nil || api.CheckName(data.Name) != nil {
			continue
		}

		old := t.Read(state.Volumes.Key(data.Namespace, data.Name))

		v := state.View[*api.Volume](old)

		// The sealed file matters only if the restored cluster takes it for the current data of the volume.
		if v == nil || v.Status.Node != node || api.VolumeDataID(v) != data.ID {
			continue
		}

		// The empty argument means that no check of the backups is required.
		if hold := volumehold.Next(v.Status.Hold, volumehold.NewerDataSuspected, ""); hold != v.Status.Hold {
			if _, err := putHold(t, old, hold); err != nil {
				return err
			}
		}
	}

	return nil
}

// warnMove adds what a change of a volume's node copies, and what it means for the pods. old may be nil.
func warnMove(p *admission.Plan, base *state.Snapshot, old *state.Object, v *api.Volume) {
	previous := state.View[*api.Volume](old)
	if previous == nil {
		return
	}

	// Only the plan that changes the node warns, not each later one while the data is still elsewhere.
	if !api.IsMisplaced(v) || v.Effective.Node == previous.Effective.Node {
		return
	}

	source := state.View[*api.Node](base.Get(state.Nodes.Key("", v.Status.Node)))
	target := state.View[*api.Node](base.Get(state.Nodes.Key("", v.Effective.Node)))

	p.Warn(api.PlanWarning{
		Reason: api.WarnVolumeMove,
		Path:   "spec.node",
		Summary: fmt.Sprintf("Copies up to %s from node %s to %s",
			previous.Effective.Size, v.Status.Node, v.Effective.Node),
		Message: fmt.Sprintf("Usage of the volume: %s. "+
			"Its pods run during the copy, and then restart on the new node. "+
			"Routes hold their requests for %.0f seconds meanwhile.%s",
			cmp.Or(v.Status.Data.DescribeUsage(), "not measured"),
			api.DefaultHold.Seconds(), describeMoveRisk(v, source, target)),
	})
}

// describeMoveRisk returns a sentence about what would delay a move, or "". The nodes may be nil.
func describeMoveRisk(v *api.Volume, source, target *api.Node) string {
	free := api.Deref(target).Status.Volumes.Free

	switch {
	case source == nil || source.Status.Health.Gone():
		return " The move waits until node " + v.Status.Node + " is back."
	case target == nil:
		return " The move waits until node " + v.Effective.Node + " has joined."
	case free != "" && free.Bytes() < api.VolumeDiskBytes(v):
		return fmt.Sprintf(" The move waits, because it needs %s, and node %s has %s free.",
			api.Size(api.VolumeDiskBytes(v)), v.Effective.Node, free)
	case source.Status.Lacks[api.CapabilityChangeTracking] != "":
		return fmt.Sprintf(" Node %s does not track writes, so the pods are down while the whole volume is compared. "+
			"If that takes long, the move waits for %s --now.", v.Status.Node, api.VolumeCommand("move", v))
	}

	return ""
}
